"""Tells a client whether it is being used inside a running task.

A run occupies one of its worker's slots. It can submit other tasks and wait for them. If all runs
of a worker do that, no slot is left for the awaited tasks. The client therefore reports each wait
to the worker, which can then add an extra slot.

The worker stores the run in `current_run`. That is a context variable, so it is also visible to the
run's requests in the client's background thread.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from enum import IntEnum
from typing import NamedTuple, Protocol
from uuid import UUID

from taskq.client.runtime.loop_thread import blocks_a_loop
from taskq.client.runtime.real_sleep import real_sleep_async

# A wait whose timeout is at most this long is only a poll, and does not justify an extra slot.
POLL_SECONDS_MAX = 1.0


class WaitTargetKind(IntEnum):
    """The kinds of event that a run can wait for."""

    OUTCOME = 0  # The end of a task, or its answer to a signal.
    UPDATE = 1  # The next output or published value of a task.
    CAPACITY = 2  # Space in a full queue, for a submit.


class WaitTarget(NamedTuple):
    """The event that a run is waiting for."""

    kind: WaitTargetKind
    # The id of the task for which the worker may add an extra slot. b"" requests no slot.
    task_id: bytes = b""


def awaited_task(kind: WaitTargetKind, task_id: bytes, seconds: float) -> WaitTarget:
    """Returns the `WaitTarget` for a task. `seconds` is the timeout of the wait."""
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
        """All runs that are processed in one batch with this run, including itself.

        It is empty if the run is not part of a batch.
        """

    @property
    def room_until(self) -> float:
        """The Unix time at which submits stop waiting for capacity in a full queue.

        This is when half of the run's time limit has passed.
        """

    @property
    def is_stuck(self) -> bool:
        """Whether all runs of its worker wait for other tasks."""

    @property
    def served_queues(self) -> Sequence[str]:
        """The queues that its worker serves."""

    @property
    def gets_extra_slot(self) -> bool:
        """Whether its worker would add a slot for an awaited task in one of `served_queues`."""

    def wait_begins(self, *, awaited: WaitTarget) -> None:
        """Tells the worker that the run has started to wait."""

    def wait_ends(self, *, awaited: WaitTarget) -> None:
        """Tells the worker that the wait is over."""

    def raise_if_hopeless(self, task_id: bytes) -> None:
        """Raises NoRetry if the wait for this task can never end.

        Only the in-memory broker of `taskq.testing` can detect that.
        """

    def holds_up(self, queue: str, terms: Mapping[str, str], *, is_last: bool) -> bool:
        """Returns whether a new task may be unable to start until this run has ended.

        - `queue`, `terms`: the new task's queue and options.
        - `is_last`: whether this is the last attempt to submit the task to a full queue.
        """

    def stuck_error(self, task_id: bytes, *, alone: bool) -> Exception | None:
        """Returns the error to raise because no worker has a slot for the awaited task.

        `alone` means that this run's worker is the only one. If `alone` is false, another worker
        may still free a slot, so the method only logs a warning and returns None.
        """

    def deadlock_error(self, task_id: bytes, why: str) -> Exception:
        """Returns the error to raise for a deadlock. `why` says what blocks the awaited task."""


class WorkflowRun(Protocol):
    """The part of a workflow's run that clients and task functions use.

    A workflow's function runs again from the top each time the workflow resumes. Finished steps are
    not repeated, because their results are stored.
    """

    # Whether the workflow was called as a plain function. Its child tasks then run in this process.
    is_direct: bool
    # Whether the outcome of the run is decided.
    is_halted: bool
    # Whether the workflow's function has ended.
    is_concluded: bool
    # The error with which taskq has halted the run, if any.
    failure: BaseException | None

    @property
    def context(self) -> WaitingRun:
        """The run of its task."""

    @property
    def is_repeating(self) -> bool:
        """Whether the code that is running now will run again each time the workflow resumes."""

    @property
    def step_count(self) -> int:
        """How many steps its code has reached."""

    @property
    def has_running_step(self) -> bool:
        """Whether the function of one of its steps is running."""

    def final[Error: BaseException](self, error: Error) -> Error:
        """Marks an error as permanent, so that the workflow is not retried. Returns the error."""

    def fail(self, error: BaseException) -> BaseException:
        """Halts the run with an error that the workflow's code does not see."""


def runs_of(run: WaitingRun) -> Sequence[WaitingRun]:
    """Returns all runs in a run's batch, or just the run itself if it has no batch."""
    return run.batch or (run,)


current_run: ContextVar[WaitingRun] = ContextVar("taskq_current_task")
# Set in the code of a workflow, but not inside its steps.
current_workflow: ContextVar[WorkflowRun | None] = ContextVar("taskq_current_workflow")
# Set in a call that the code of a workflow has passed to a thread pool.
workflow_of_pool_call: ContextVar[WorkflowRun] = ContextVar("taskq_workflow_of_pool_call")
# Set in a thread that the code of a workflow has started.
workflow_of_thread: ContextVar[WorkflowRun] = ContextVar("taskq_workflow_of_thread")


def capacity_wait_seconds(seconds: float, retry_full: bool = False) -> float:
    """Returns how long a submit with a timeout of `seconds` may wait if its queue is full.

    `retry_full` means that the user has asked for such a wait. Inside a task, a submit waits even
    without that flag. Otherwise a full queue would fail the calling task, and that task's retry
    would repeat the submits that had already succeeded.
    """
    if retry_full:
        return seconds
    run = current_run.get(None)
    if run is None:
        return 0.0
    if blocks_a_loop.get():
        return 0.0  # A blocking wait in a coroutine would stop all other runs on its loop.
    # Reserve up to a second for the reply to the last attempt.
    within_timeout = max(seconds - 1, seconds / 2)
    # Leave the run the second half of its time limit, so that it can handle `QueueFull`.
    within_run = run.room_until - time.time()
    return min(within_timeout, within_run)


async def pause_for_capacity(seconds: float) -> None:
    """Sleeps before a submit is retried, and reports the wait to the worker if there is one."""
    with waiting_for(WaitTarget(WaitTargetKind.CAPACITY)):
        await real_sleep_async(seconds)


@contextmanager
def waiting_for(awaited: WaitTarget) -> Iterator[None]:
    """Marks the current run as waiting during the `with` block. Outside a task it does nothing."""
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
    """Raises RuntimeError in a workflow's code, unless that code is inside a step.

    `caller` names a method that would submit a duplicate task each time the workflow resumes.
    """
    run = current_workflow.get(None)
    if run is not None:
        text = f"{caller}() would submit again in each run of a workflow; use children, or a step"
        raise run.final(RuntimeError(text))
    refuse_in_thread_of_workflow(caller)


def refuse_in_thread_of_workflow(caller: str) -> None:
    """Stops a workflow that submits in another thread, outside of a step. Raises RuntimeError.

    The run itself fails, because the workflow might never look at the call's exception. If it is
    too late for that, the submit proceeds, so that no task is lost in silence.
    """
    run = workflow_of_pool_call.get(None) or _workflow_served_by_thread()
    if run is None or (run.is_halted and run.failure is None):
        return
    has_failed = run.failure is not None
    error = RuntimeError(
        f"{caller}() in a thread would submit again in each run of a workflow. Submit children in "
        "the workflow's own code, or move the thread or pool into a step. Then redrive the task."
    )
    run.fail(run.final(error))
    if has_failed or not run.is_concluded:
        raise error


def _workflow_served_by_thread() -> WorkflowRun | None:
    """Returns the run that has started this thread, as long as the run's own code is running.

    The thread may be a library's, which goes on to serve steps and other tasks.
    """
    run = workflow_of_thread.get(None)
    if run is None or run.is_concluded or run.has_running_step:
        return None
    return run
