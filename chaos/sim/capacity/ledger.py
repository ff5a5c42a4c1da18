"""Checks that work which has not succeeded is kept, and can be redriven, whatever the load."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from chaos.sim.capacity.limits import DEAD_RETENTION_MS
from chaos.sim.world import World
from taskq.commands import DeleteDead, QueryStatus, RedriveDead
from taskq.errors import Refusal
from taskq.machine.machine import Machine
from taskq.messages.flow import Enqueue, NewTask
from taskq.results import TaskState


@dataclass
class Kept:
    """A committed task that has neither succeeded nor been deleted."""

    task: NewTask
    died_ms: int | None = None  # the cluster time at which it became a dead letter
    was_redriven: bool = False
    is_retrying: bool = False


class WorkLedger:
    """Follows the tasks through the committed entries. `machine` is that of the oracle."""

    def __init__(self, world: World, machine: Machine) -> None:
        self._world = world
        self._machine = machine
        self.kept: dict[bytes, Kept] = {}
        self.payloads: dict[bytes, bytes] = {}  # of every task that was ever committed
        # Called with each task that begins to wait because of a submit, a redrive or a retry.
        self.on_waiting: Callable[[NewTask], None] = lambda task: None

    @property
    def dead_ids(self) -> list[bytes]:
        """The ids of the dead letters, in the order of their submits."""
        return [task_id for task_id, kept in self.kept.items() if kept.died_ms is not None]

    def applied(self, elapsed: int, commands: list[Any], results: list[Any]) -> None:
        """Checks the state after an entry with the cluster time `elapsed`."""
        for command, result in zip(commands, results, strict=True):
            if not isinstance(result, Refusal):
                self._accepted(command, result, elapsed)
        for task_id in list(self.kept):
            self._check(task_id, elapsed)

    def _accepted(self, command: Any, result: Any, now: int) -> None:
        if isinstance(command, Enqueue):
            for fields, (is_accepted, _) in zip(command.tasks, result.answers, strict=True):
                if is_accepted:
                    self._submitted(NewTask(*fields))
        elif isinstance(command, RedriveDead):
            for task_id, (is_done, answer) in zip(command.task_ids, result.answers, strict=True):
                if is_done:
                    self._redriven(self.kept[task_id])
                elif self._must_be_dead_letter(task_id, now):
                    self._world.violate(f"kept work: {task_id.hex()} was not redriven: {answer}")
        elif isinstance(command, DeleteDead):
            for task_id, (is_done, _) in zip(command.task_ids, result.answers, strict=True):
                if is_done:
                    del self.kept[task_id]

    def _submitted(self, task: NewTask) -> None:
        assert task.id is not None
        if task.id not in self.payloads:
            self.payloads[task.id] = task.payload
            self.kept[task.id] = Kept(task)
            self.on_waiting(task)

    def _redriven(self, kept: Kept) -> None:
        kept.died_ms = None
        kept.was_redriven = True
        self.on_waiting(kept.task)

    def _must_be_dead_letter(self, task_id: bytes, now: int) -> bool:
        kept = self.kept.get(task_id)
        if kept is None or kept.died_ms is None:
            return False
        return now < kept.died_ms + DEAD_RETENTION_MS

    def _check(self, task_id: bytes, now: int) -> None:
        kept = self.kept[task_id]
        view = self._machine.ask(QueryStatus(task_id))
        if isinstance(view, Refusal):
            if kept.died_ms is None or self._must_be_dead_letter(task_id, now):
                self._world.violate(f"kept work: {task_id.hex()} is gone, and has not succeeded")
            self._world.counts["dead letters kept for their retention"] += 1
            del self.kept[task_id]
        elif view.state == TaskState.COMPLETED:
            self._world.counts["dead letters redriven and completed"] += kept.was_redriven
            del self.kept[task_id]
        elif view.state in (TaskState.CANCELLED, TaskState.EXPIRED):
            self._world.violate(f"kept work: {task_id.hex()} was discarded: {view.reason}")
        elif view.state == TaskState.DEAD and kept.died_ms is None:
            kept.died_ms = now
        if not isinstance(view, Refusal):
            self._follow_retry(kept, is_retrying=view.state == TaskState.RETRYING)

    def _follow_retry(self, kept: Kept, *, is_retrying: bool) -> None:
        if kept.is_retrying and not is_retrying:
            self.on_waiting(kept.task)
        kept.is_retrying = is_retrying
