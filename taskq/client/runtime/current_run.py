"""What a client has to know if it is used inside the run of a task.

The worker puts the run it has begun into `current_run`. It is a context variable, because the
requests themselves go on in the client's own thread.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from enum import IntEnum
from typing import NamedTuple, Protocol, TypeVar
from uuid import UUID

from taskq.client.runtime.loop_thread import blocks_a_loop
from taskq.client.runtime.real_sleep import real_sleep_async

Error = TypeVar("Error", bound=BaseException)


# A wait for a task whose time-out is at most this long is a poll. It gets no extra slot.
POLL_SECONDS_MAX = 1.0


class WaitTargetKind(IntEnum):
    """What a run can wait for in the cluster."""

    OUTCOME = 0  # the end of a task, or its answer to a signal
    UPDATE = 1  # the next output or value of a task
    CAPACITY = 2  # for a submit


class WaitTarget(NamedTuple):
    """One wait of a run."""

    kind: WaitTargetKind
    # The task that has to run for the wait to end; empty if the worker should not see to that.
    task_id: bytes = b""


def awaited_task(kind: WaitTargetKind, task_id: bytes, seconds: float) -> WaitTarget:
    """Describes a wait for a task that has a time-out of `seconds`."""
    return WaitTarget(kind, task_id if seconds > POLL_SECONDS_MAX else b"")


class WaitingRun(Protocol):
    """A run that may submit other tasks, and wait for them."""

    @property
    def id(self) -> UUID:
        """The id of its task."""

    @property
    def token(self) -> int:
        """The token of its lease."""

    @property
    def batch(self) -> Sequence[WaitingRun]:
        """The runs of its batch, with itself; empty if it is no batch."""

    @property
    def room_until(self) -> float:
        """The wall time at which half of its time limit is over."""

    @property
    def is_stuck(self) -> bool:
        """Whether all runs of its worker wait for other tasks."""

    @property
    def served_queues(self) -> Sequence[str]:
        """The queues that its worker serves."""

    @property
    def gets_extra_slot(self) -> bool:
        """Whether its worker would run a task of those queues for it, if all runs wait."""

    def wait_begins(self, *, awaited: WaitTarget) -> None:
        """The run begins to wait."""

    def wait_ends(self, *, awaited: WaitTarget) -> None:
        """That wait is over."""

    def raise_if_hopeless(self, task_id: bytes) -> None:
        """Raises NoRetry if the test broker knows that the wait for this task cannot end."""

    def holds_up(self, queue: str, terms: Mapping[str, str], *, is_last: bool) -> bool:
        """Whether a task with these terms may have to wait for the end of this run. `is_last`:
        the run has waited for room in vain."""

    def stuck_error(self, task_id: bytes, *, alone: bool) -> Exception | None:
        """What to raise in the run whose wait for a task has no end. None, after a warning, if
        there are other workers (not `alone`), which may have a slot free later."""

    def deadlock_error(self, task_id: bytes, why: str) -> Exception:
        """What to raise in the run that waits for a task in a deadlock. `why` that task waits."""


class WorkflowRun(Protocol):
    """What clients and the functions of tasks need of the run of a workflow."""

    # Whether the function was called directly, so that its children are not in a cluster.
    is_direct: bool

    @property
    def context(self) -> WaitingRun:
        """The run of its task."""

    @property
    def is_repeating(self) -> bool:
        """Whether its code is at a place that runs again at each wake."""

    @property
    def step_count(self) -> int:
        """How many steps its code has reached."""

    def final(self, error: Error) -> Error:
        """Marks an error that a retry would only repeat."""


def runs_of(run: WaitingRun) -> Sequence[WaitingRun]:
    """The run, or all runs of its batch."""
    return run.batch or (run,)


current_run: ContextVar[WaitingRun] = ContextVar("taskq_current_task")
# Set in the code of a workflow, but not inside its steps.
current_workflow: ContextVar[WorkflowRun | None] = ContextVar("taskq_current_workflow")


def room_seconds(seconds: float, retry_full: bool = False) -> float:
    """How long of its time-out a submit waits for room.

    Inside a task it does so unasked: if it failed, the retry would repeat the other submits. The
    last attempt then gets a second for its answer, and the run keeps the second half of its time
    limit to handle `QueueFull`. A blocking call in a coroutine would stop all runs of its loop.
    """
    if retry_full:
        return seconds
    if (run := current_run.get(None)) is None or blocks_a_loop.get():
        return 0.0
    return min(max(seconds - 1, seconds / 2), run.room_until - time.time())


async def pause_for_room(seconds: float) -> None:
    """Sleeps between two attempts of a submit. Inside a task, tells the worker that it waits."""
    with waiting_for(WaitTarget(WaitTargetKind.CAPACITY)):
        await real_sleep_async(seconds)


@contextmanager
def waiting_for(awaited: WaitTarget) -> Iterator[None]:
    """Inside a task, tells the worker that the run waits during the block."""
    run = current_run.get(None)
    if run is None:
        yield
        return
    run.wait_begins(awaited=awaited)
    try:
        yield
    finally:
        run.wait_ends(awaited=awaited)


def refuse_in_workflow(caller: str) -> None:
    """Raises RuntimeError in the code of a workflow, where `caller` would submit at each wake."""
    if (run := current_workflow.get(None)) is not None:
        text = f"{caller}() would submit again in each run of a workflow; use children, or a step"
        raise run.final(RuntimeError(text))
