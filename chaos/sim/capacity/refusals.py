"""Checks that a submit is refused only for what its own queue or its own function holds.

A leader can refuse a submit without a log entry, so the check is made when the client gets its
answer. It adds up all that may have counted against the limits at any moment of the call.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from chaos.sim.capacity.ledger import WorkLedger
from chaos.sim.capacity.limits import DEPTH_MAX
from chaos.sim.world import World
from taskq.commands import ListQueues
from taskq.errors import Refusal
from taskq.machine.machine import Machine
from taskq.machine.schedules.memory import Schedules
from taskq.messages.flow import NewTask

# An upper bound on the bytes that a task takes besides its payload, with its attempts.
_OVERHEAD_SIZE = 1_000


@dataclass(eq=False)
class Use:
    """An upper bound on what has counted against the submits of one call."""

    queue: str
    waiting_sizes: dict[bytes | None, int]  # the tasks that count for the whole queue, by id
    retrying_sizes: dict[bytes | None, int]  # the retries of the call's function at its start
    dead_size: int  # the dead letters of the call's function at its start
    size_max: int  # the lowest `queue_bytes_threshold` during the call


class Refusals:
    """Judges the answers to submits, and the schedule `schedule`, whose queue has the same name."""

    def __init__(self, world: World, machine: Machine, ledger: WorkLedger, schedule: str) -> None:
        self._world = world
        self._machine = machine
        self._ledger = ledger
        self._schedule = schedule
        self._run_count = 0
        self._schedule_backlog = 0  # the unfinished tasks of the schedule after the last entry
        self._calls: list[Use] = []
        # Tasks that were sent, and may still be on their way through a leader's log.
        self._undecided: dict[bytes | None, NewTask] = {}
        ledger.on_waiting = self._add

    @contextmanager
    def watching(self, tasks: list[NewTask]) -> Iterator[Use]:
        """Follows the use during a call that submits tasks of one function."""
        first = tasks[0]
        use = Use(first.queue, {}, {}, 0, self._machine.settings.queue_bytes_threshold)
        self._calls.append(use)
        self._undecided.update({task.id: task for task in tasks})
        for task in self._undecided.values():
            self._add(task)
        for kept in self._ledger.kept.values():
            is_own = (kept.task.queue, kept.task.name) == (first.queue, first.name)
            if kept.died_ms is None and not kept.is_retrying:
                self._add(kept.task, only=use)
            elif is_own and kept.is_retrying:
                use.retrying_sizes[kept.task.id] = _size_of(kept.task)
            elif is_own:
                use.dead_size += _size_of(kept.task)
        try:
            yield use
        finally:
            self._calls.remove(use)

    def _add(self, task: NewTask, only: Use | None = None) -> None:
        for use in self._calls if only is None else [only]:
            if use.queue == task.queue:
                use.waiting_sizes[task.id] = _size_of(task)

    def answered(self, task: NewTask, *, is_accepted: bool) -> None:
        """Ends the doubt about a task. If it was accepted, notes what else was full."""
        del self._undecided[task.id]
        if not is_accepted:
            return
        counts = self._world.counts
        counts["accepted beside a full queue"] += self._is_full_elsewhere(task.queue)
        others = [
            kept
            for kept in self._ledger.kept.values()
            if kept.task.queue == task.queue and kept.task.name != task.name
        ]
        counts["accepted beside retries"] += sum(kept.is_retrying for kept in others) >= DEPTH_MAX
        others_dead_size = sum(_size_of(kept.task) for kept in others if kept.died_ms is not None)
        size_max = self._machine.settings.queue_bytes_threshold
        counts["accepted beside dead letters"] += others_dead_size + _size_of(task) > size_max

    def check_refusal(self, task: NewTask, use: Use, refusal: Refusal) -> None:
        """Checks a refusal for lack of room."""
        sizes = use.waiting_sizes | use.retrying_sizes
        waiting_size = sum(sizes.values())
        if len(use.waiting_sizes) > DEPTH_MAX or sum(use.waiting_sizes.values()) > use.size_max:
            self._world.counts["refused for a full queue"] += 1
        elif len(sizes) > DEPTH_MAX or waiting_size > use.size_max:
            self._world.counts["refused for retries"] += 1
        elif waiting_size + use.dead_size > use.size_max:
            self._world.counts["refused for dead letters"] += 1
        else:
            self._world.violate(
                f"own share: {task.name} was refused, although {task.queue} had at most"
                f" {len(sizes)} tasks of {waiting_size} bytes, and the function"
                f" {use.dead_size} dead bytes: {refusal.message}"
            )

    def applied(self) -> None:
        """Follows the threshold, and checks the schedule. Call it after each entry."""
        size_max = self._machine.settings.queue_bytes_threshold
        for use in self._calls:
            use.size_max = min(use.size_max, size_max)
        schedule = self._machine.state.memory(Schedules).by_name.get(self._schedule)
        if schedule is None:
            return
        new_run_count = max(schedule.runs - self._run_count, 0)
        self._run_count = schedule.runs
        # A schedule rests after a refusal, and its backlog may shrink meanwhile.
        if schedule.rests_until and self._schedule_backlog + new_run_count < DEPTH_MAX:
            self._world.violate(f"own share: a schedule with room in its queue {schedule.waits}")
        if not schedule.rests_until:
            self._schedule_backlog = self._backlogs().get(self._schedule, 0)
        else:
            self._schedule_backlog += new_run_count
        if new_run_count and self._is_full_elsewhere(self._schedule):
            self._world.counts["schedule ran beside a full queue"] += 1

    def _is_full_elsewhere(self, queue: str) -> bool:
        return any(count >= DEPTH_MAX for name, count in self._backlogs().items() if name != queue)

    def _backlogs(self) -> dict[str, int]:
        """Returns the number of unfinished tasks in each queue. All have the normal priority."""
        return {
            queue.name: queue.ready_normal + queue.scheduled + queue.retrying + queue.leased
            for queue in self._machine.ask(ListQueues()).queues
        }


def _size_of(task: NewTask) -> int:
    return len(task.payload) + _OVERHEAD_SIZE
