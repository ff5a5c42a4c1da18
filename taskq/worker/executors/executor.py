"""Defines the interface between a worker and its executor, which runs the tasks' functions.

The worker calls an `Executor`, and the executor reports back through `Runs`.

    run() --> waiting --> running --> run_ended()
                 |
                 +--> give_back() --> run_given_back()
                 +--> stop() -------> run_ended()
"""

import time
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from taskq.functions.context import Extend, TaskContext, Waits, state_of
from taskq.functions.failure import Stack
from taskq.functions.function import Ended
from taskq.functions.interruption import CANCELLED_REASON
from taskq.functions.target import WorkerError
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.results import ClaimedTask
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.output.sender import OutputSender
from taskq.workflows.runs.host import Done, Host

EXECUTORS = ("auto", "process", "thread", "coroutine")

CANCELLED = Ended(ok=False, error=CANCELLED_REASON)


def ended_before_start(reason: str) -> Ended:
    """Returns the outcome of a run stopped before its start. An empty `reason` means cancelled."""
    return Ended(ok=False, error=reason or "cancelled before it was started")


# A prefetched task is given back after waiting this long, because another worker may be free.
PREFETCH_TIMEOUT_SECS = 1.0

# A start deadline, as (round, latest start time). A task with a rate or concurrency limit must
# start soon, because the cluster counts it as started from the moment it is claimed.
#
# Rounds are numbered periods. A new one begins whenever the worker gives back all waiting tasks.
# The time is from `time.monotonic`, which all processes share.
Deadline = tuple[int, float]
# After a run longer than this, waiting tasks with a deadline are given back. During the run,
# someone may have paused one of their limits, which only the cluster would know.
_LONG_SECS = 0.025


def ends_round(ended: Ended, secs: float) -> bool:
    """Returns whether a run ends the current round, because it was long or has paused a limit."""
    has_paused_a_limit = bool(ended.limit)
    return has_paused_a_limit or secs > _LONG_SECS


class StartCheck:
    """Checks a task's start deadline immediately before the task runs.

    Once a task is late or the round has ended, all remaining tasks of that round are rejected. The
    check runs where the tasks run, because they start without involving the worker's event loop.
    """

    def __init__(self) -> None:
        self._round = 0  # the round of the most recently checked task
        self._ended_round = 0  # the latest round that has ended

    def allows(self, start_by: Deadline | None) -> bool:
        """Returns whether a task with this deadline may start now."""
        if start_by is None:
            return True
        self._round, latest = start_by
        if time.monotonic() > latest:
            self.end_round()
        return self._round > self._ended_round

    def end_round(self) -> None:
        """Prevents all remaining tasks of the current round from starting."""
        self._ended_round = max(self._ended_round, self._round)


class TaskRun(NamedTuple):
    """A task to run."""

    task: ClaimedTask
    # When the worker received the task, by the event loop's clock.
    arrived: float
    # When the task's time limit expires, by the wall clock. None means no limit.
    deadline_wall: float | None
    # The start deadline, if the task has one.
    start_by: Deadline | None = None
    # Whether the task starts at once although all slots are busy (`taskq/worker/extra_slots.py`).
    is_extra: bool = False

    def is_overdue(self, now: float) -> bool:
        """Returns whether the task has waited too long. `now` is the event loop's time."""
        if self.start_by is not None:
            _, latest = self.start_by
            return time.monotonic() > latest
        return now - self.arrived > PREFETCH_TIMEOUT_SECS

    def context(
        self,
        extend: Extend | None,
        waits: Waits | None = None,
        host: Host | None = None,
        served_queues: Sequence[str] = (),
    ) -> TaskContext:
        """Creates the object that `current_task()` returns during this run."""
        task = self.task
        context = TaskContext(
            task_id=task.task_id,
            token=task.token,
            queue=task.queue,
            name=task.name,
            attempt=task.attempt,
            headers=task.headers,
            deadline_wall=self.deadline_wall,
            extend=extend,
            waits=waits,
            host=host,
            retries_left=task.retries_left,
            served_queues=served_queues,
        )
        state_of(context).keeps_result = task.keep_result is not False
        return context


class Runs(Protocol):
    """The worker, as seen by its executor. Call it on the worker's loop, unless noted otherwise.

    Each run is reported exactly once, with either `run_ended` or `run_given_back`.
    """

    # Sends the output that the runs write.
    output: OutputSender
    # The queues that the worker serves.
    queues: list[str]

    def is_stopping(self) -> bool:
        """Returns whether the worker is shutting down. Any thread may call this."""

    def run_stopping(self, tokens: list[int], reason: str) -> None:
        """Reports that a started run was told to stop. A batch has several `tokens`."""

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """Reports the outcome of a run that took `secs` seconds."""

    def run_given_back(self, token: int) -> None:
        """Reports that a run has not started, and never will."""

    def room_made(self) -> None:
        """Reports that the executor has capacity for more tasks."""

    def executor_broke(self, error: WorkerError) -> None:
        """Reports a fatal error. The worker lets the runs finish, and then raises the error."""

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """Extends a run's lease, and returns the granted milliseconds. Raises TaskqError."""

    def ask(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Sends a workflow's request, and calls `done` with the reply or a TaskqError."""

    def ask_directly(self, command: PutSteps | LoadSteps) -> object:
        """Sends a workflow's request from the run's own thread, and blocks until it is answered.

        Returns the reply, or None if the caller must use `ask` instead.
        """


class Executor(Protocol):
    """Runs functions, a limited number at a time. Every method is called on the worker's loop."""

    # Tracks the runs that are waiting for other tasks or for queue capacity.
    blocked: BlockedRuns

    async def start(self, runs: Runs) -> None:
        """Prepares to run tasks. Raises WorkerError if the functions cannot be loaded."""

    def run(self, run: TaskRun) -> None:
        """Queues a task, which starts as soon as a slot is free."""

    async def add_slot(self) -> None:
        """Prepares to run one more task beyond the concurrency. Raises WorkerError."""

    def claimable(self) -> int:
        """Returns how many more tasks the worker should claim."""

    def has_overdue(self) -> bool:
        """Returns whether the first waiting task has waited too long."""

    def give_back(self) -> None:
        """Gives back all tasks that have not started."""

    def stop(self, token: int, reason: str = "") -> None:
        """Stops a running or waiting task. In both cases, `Runs.run_ended` is called.

        A running function is interrupted with an exception after a grace period. If a `reason` is
        given, it is interrupted at once.
        """

    def stacks(self, token: int) -> list[Stack]:
        """Returns where a run that was told to stop hangs, as far as that is known."""

    def kill_programs(self, token: int) -> None:
        """Kills the subprocesses of an interrupted run, if the executor can tell them apart."""

    def kill(self) -> None:
        """Interrupts all runs immediately, as far as that is possible."""

    async def close(self) -> None:
        """Frees all resources. Runs that cannot be stopped are abandoned."""

    def child_pids(self) -> list[int]:
        """Returns the ids of the processes whose CPU time and memory count as the worker's."""
