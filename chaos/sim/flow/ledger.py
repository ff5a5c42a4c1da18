"""Tracks tasks and leases through the committed entries, and notifies the checkers."""

from itertools import filterfalse
from typing import Any

from chaos.sim.flow.due_times import QUEUE, SCHEDULES, DueTimes
from chaos.sim.flow.keys import Keys
from chaos.sim.flow.starts import Starts
from chaos.sim.flow.task import Known
from chaos.sim.flow.total_timeouts import TotalTimeouts
from chaos.sim.world import World
from chaos.workflows.programs import INTERRUPTED_PREFIX
from taskq.commands import (
    CancelTask,
    ClaimTask,
    GetStats,
    ListTasks,
    QueryStatus,
    RedriveDead,
    RunAgain,
    TaskResult,
)
from taskq.errors import ErrorCode, Refusal
from taskq.machine.machine import Machine
from taskq.messages.actions import Acted, Action, ActOnIds
from taskq.messages.flow import Enqueue, Enqueued, NewTask, PauseRun, RetryAfter, ReturnTasks
from taskq.messages.schedules import Fire, PutSchedule
from taskq.results import TaskState


class Ledger:
    """Follows tasks and leases through the committed entries, for the checkers.

    `machine` is that of the oracle.
    """

    def __init__(self, world: World, machine: Machine) -> None:
        self._world = world
        self._machine = machine
        self._keys = Keys(world)
        self._starts = Starts(world)
        self._due_times = DueTimes(world)
        self._total_timeouts = TotalTimeouts(world, machine)
        self._tasks: dict[bytes, Known] = {}
        self._leases: dict[int, Known] = {}  # by token
        self._runs: dict[int, Known] = {}  # by token, including the leases that have ended
        self._last_token = 0
        self._lost: set[int] = set()  # slot tokens of tasks that have lost a lease
        self.unfinished: dict[bytes, Known] = {}
        self.answers: dict[bytes, Enqueued] = {}  # by the id of the submit
        self.dead: list[bytes] = []  # some have been redriven since

    def applied(self, elapsed: int, wall: int, commands: list[Any], results: list[Any]) -> None:
        """An entry was applied; both times in ms."""
        machine = self._machine
        self._starts.end_blocks(wall)
        self._due_times.begin(elapsed, wall)
        self._lost |= {self._tasks[one.task_id].slot_token for one in machine.state.lost}
        fired = any(isinstance(command, Fire) for command in commands)
        if fired:
            self._find_runs(elapsed, wall)
        for command, result in zip(commands, results, strict=True):
            if not isinstance(result, Refusal):
                self._accepted(command, result, elapsed, wall)
        self._total_timeouts.check(list(self.unfinished.values()), elapsed)
        for task_id in list(filter(machine.is_final, self.unfinished)):
            view = machine.ask(QueryStatus(task_id))
            state = view.state
            if view.reason.startswith(INTERRUPTED_PREFIX):
                self._world.note("at most once, interrupted")
            self._keys.ended(self.unfinished.pop(task_id), completed=state == TaskState.COMPLETED)
            if state == TaskState.DEAD and self._tasks[task_id].queue != QUEUE:
                self.dead.append(task_id)
        self._keys.check()
        if fired:
            self._due_times.check_overlaps(self.unfinished.values())

    @property
    def is_drained(self) -> bool:
        """Whether all tasks have ended, and no schedule will make another."""
        return not self.unfinished and self._due_times.are_over(self._machine)

    def check_end(self) -> None:
        """No due time is missing, and there is no task that nobody was told of."""
        self._due_times.check_end(self._machine)
        made = self._machine.ask(GetStats()).totals["submitted"]
        if made != len(self._tasks):
            self._world.violate(f"P2: {made} tasks were made, and {len(self._tasks)} are known")

    def _accepted(self, command: Any, result: Any, now: int, wall: int) -> None:
        if isinstance(command, Enqueue):
            for fields, (_, answer) in zip(command.tasks, result.answers, strict=True):
                self._submitted(NewTask(*fields), answer, now)
        elif isinstance(command, ClaimTask):
            for task, lease in result.tasks:
                self._granted(self._tasks[task.id], lease.token, now)
        elif isinstance(command, RedriveDead):
            for task_id, (done, _) in zip(command.task_ids, result.answers, strict=True):
                if done:
                    self._redriven(task_id, now)
        elif isinstance(command, ActOnIds):
            self._acted(command, result, now)
        elif isinstance(command, CancelTask) and command.task_id in self._tasks:
            self._tasks[command.task_id].is_cancelled = True
        elif isinstance(command, PutSchedule):
            self._due_times.put(command.name, wall)
        else:
            self._starts.accepted(command, now)
            if isinstance(command, ReturnTasks):
                self._returned(command.tokens)
            elif isinstance(command, TaskResult | RetryAfter | PauseRun | RunAgain):
                self._allow_another_run(command.token)

    def _acted(self, command: ActOnIds, result: Acted, now: int) -> None:
        skipped = {one.task_id for one in result.skipped}
        for task_id in filterfalse(skipped.__contains__, command.task_ids):
            if command.action == Action.REDRIVE:
                self._redriven(task_id, now)
            elif command.action == Action.CANCEL:
                self._tasks[task_id].is_cancelled = True

    def _redriven(self, task_id: bytes, now: int) -> None:
        self._tasks[task_id].slot_token = 0
        self._total_timeouts.remove(self._tasks[task_id])
        self._tasks[task_id].may_run = True
        if task_id not in self.unfinished:
            self._tasks[task_id].since_ms = now
            self._open(self._tasks[task_id])

    def _submitted(self, new: NewTask, answer: Enqueued | Refusal, now: int) -> None:
        assert new.id is not None
        task = Known(new.id, new.queue, new.name, new.terms, now)
        if new.id in self.answers:
            if answer != self.answers[new.id]:
                self._world.violate(f"P4: {self.answers[new.id]}, and repeated {answer}")
        elif isinstance(answer, Refusal):
            if answer.code == ErrorCode.ALREADY_EXISTS:
                self._keys.met(task)
        else:
            self.answers[new.id] = answer
            if answer.joined:
                self._keys.met(task)
                if "debounce_ms" in task.terms:
                    self._tasks[answer.task_id].debounce(task, self._starts.limit_names)
            else:
                self._open(task)

    def _open(self, task: Known) -> None:
        self._tasks[task.id] = self.unfinished[task.id] = task
        self._keys.taken(task)

    def _granted(self, task: Known, token: int, now: int) -> None:
        if token <= self._last_token:
            return  # a repeated claim
        if not task.may_run:
            self._world.violate(f"at most once: task {task.id.hex()} runs again")
        task.may_run = "at_most_once" not in task.terms
        self._world.counts["at most once"] += not task.may_run and not task.has_run
        self._runs[token] = task
        # An older lease that is valid after this entry was valid at this start.
        is_valid = self._machine.is_valid
        self._leases = {older: one for older, one in self._leases.items() if is_valid(older)}
        keepers = [one for one in self.unfinished.values() if self._has_kept(one)]
        self._starts.start(task, token, list({*self._leases.values(), *keepers}), now)
        if "until_end" in task.terms:
            task.slot_token = task.slot_token or token
        self._leases[token], self._last_token, task.has_run = task, token, True

    def _allow_another_run(self, token: int) -> None:
        if token in self._runs:
            self._runs.pop(token).may_run = True

    def _has_kept(self, task: Known) -> bool:
        """Whether a task took a slot before, and has not ended in this entry."""
        return task.slot_token > 0 and task.id not in self._machine.state.ended

    def _returned(self, tokens: list[int]) -> None:
        """A first run that is returned while its lease lasts gives its slot back."""
        for token in tokens:
            self._allow_another_run(token)
        for task in self.unfinished.values():
            if task.slot_token in tokens and task.slot_token not in self._lost:
                task.slot_token = 0

    def _find_runs(self, now: int, wall: int) -> None:
        """A `Fire` does not say which tasks it made."""
        for view in self._machine.ask(ListTasks(QUEUE, limit=1000)).tasks:
            if view.task_id not in self._tasks:
                self._due_times.made(view.headers, wall)
                self._open(Known(view.task_id, QUEUE, view.name, SCHEDULES[view.name].terms, now))
