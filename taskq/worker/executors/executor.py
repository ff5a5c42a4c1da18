"""What the worker asks of an executor, which runs its functions, and what it is told.

run() --> in line --> running --> run_ended()
             |
             +--> give_back(), stop() --> run_given_back(), run_ended()
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from taskq.functions.context import Extend, TaskContext, Waits
from taskq.functions.function import Ended
from taskq.functions.interruption import CANCELLED_REASON
from taskq.functions.target import WorkerError
from taskq.results import ClaimedTask
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.output.sender import OutputSender
from taskq.workflows.runs.host import Done, Host

EXECUTORS = ("auto", "process", "thread", "coroutine")

CANCELLED = Ended(ok=False, error=CANCELLED_REASON)


def ended_in_line(reason: str) -> Ended:
    """The end of a run that is stopped before its start. `reason` is empty for a cancel."""
    return Ended(ok=False, error=reason or "cancelled before it was started")


# A task that was claimed ahead and has waited here for so long is given back: runs turned out long,
# and other workers may be free.
PREFETCH_TIMEOUT_SECS = 1.0

# The round in which a task was claimed, and the last moment for its start by `time.monotonic`,
# which all processes share. A round ends when the worker gives back all tasks that wait.
Deadline = tuple[int, float]
# Tasks with a deadline do not start behind a longer run: their limit may have closed meanwhile.
_LONG_SECS = 0.025


def ends_round(ended: Ended, secs: float) -> bool:
    """Whether a run was long, or has closed a limit."""
    return bool(ended.limit) or secs > _LONG_SECS


class StartCheck:
    """Decides right before a run whether it may still start. After a task that was late or
    `ends_round`, no other of that round does: the worker's loop would hear of it too late."""

    def __init__(self) -> None:
        self._round = self._ended_round = 0

    def allows(self, start_by: Deadline | None) -> bool:
        """Whether a task may start now."""
        if start_by is None:
            return True
        self._round, latest = start_by
        if time.monotonic() > latest:
            self.end_round()
        return self._round > self._ended_round

    def end_round(self) -> None:
        """No further task of the current round starts."""
        self._ended_round = max(self._ended_round, self._round)


class TaskRun(NamedTuple):
    """A task to run."""

    task: ClaimedTask
    # When it arrived, by the loop's clock.
    arrived: float
    # When its time is over, by the wall clock; None without a limit.
    deadline_wall: float | None
    # See `taskq/worker/metering.py`.
    start_by: Deadline | None = None
    # Whether it starts at once, although all slots are taken; see `taskq/worker/extra_slots.py`.
    is_extra: bool = False

    def is_overdue(self, now: float) -> bool:
        """Whether it has waited for too long; `now` is of the loop's clock."""
        if self.start_by is not None:
            return time.monotonic() > self.start_by[1]
        return now - self.arrived > PREFETCH_TIMEOUT_SECS

    def context(
        self,
        extend: Extend | None,
        waits: Waits | None = None,
        host: Host | None = None,
        served_queues: Sequence[str] = (),
    ) -> TaskContext:
        """What the function may ask."""
        task = self.task
        return TaskContext(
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


class Runs(Protocol):
    """Hears what became of the runs, on the worker's loop. Each ends or comes back once."""

    # Takes what they write.
    output: OutputSender
    # The queues that the worker serves.
    queues: list[str]

    def is_stopping(self) -> bool:
        """Whether it will soon give its runs back. Any thread may ask."""

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """A run has ended; it took so long."""

    def run_given_back(self, token: int) -> None:
        """A run was not started and will not be."""

    def room_made(self) -> None:
        """More may be claimed than before."""

    def executor_broke(self, error: WorkerError) -> None:
        """The executor can finish its runs, but the worker must then exit with this error."""

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """Asks the cluster for a longer lease; what it granted. Raises TaskqError."""

    def ask(self, command: Any, done: Done) -> None:
        """Sends a request of a workflow's run; `done` gets the reply or a TaskqError."""

    def ask_directly(self, command: Any) -> Any:
        """The same in the run's own thread, which it blocks. Returns the reply, or None if the
        request is left to `ask`."""


class Executor(Protocol):
    """Runs functions, a limited number at a time. Every method is called on the worker's loop."""

    # Its runs that wait for the cluster.
    blocked: BlockedRuns

    async def start(self, runs: Runs) -> None:
        """Makes ready. Raises WorkerError if the functions cannot be loaded."""

    def run(self, run: TaskRun) -> None:
        """Takes a task into its line."""

    async def add_slot(self) -> None:
        """Makes ready for one more extra run. Raises WorkerError."""

    def claimable(self) -> int:
        """How many more tasks it wants to have."""

    def has_overdue(self) -> bool:
        """Whether the first task that still waits has waited for too long."""

    def give_back(self) -> None:
        """Gives back what waits."""

    def stop(self, token: int, reason: str = "") -> None:
        """Asks a run to end, or takes it out of the line; it is told as ended in either case.

        A run that goes on gets an exception after a grace; with a `reason` at once.
        """

    def kill(self) -> None:
        """Ends all runs at once, as far as that can be done."""

    async def close(self) -> None:
        """Gives everything back. Runs that cannot be ended are left behind."""

    def child_pids(self) -> list[int]:
        """Processes whose CPU time and memory count as the worker's."""
