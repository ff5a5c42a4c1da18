"""Provides `current_task()`, through which a function can inspect the task that it is running.

    from taskq import current_task

    def resize(path):
        task = current_task()
        for page in pages(path):
            if task.is_cancelled:
                return
            print("page", page.number, file=task)

A run occupies one of the worker's slots, under a lease that the worker keeps extending.
"""

import asyncio
import concurrent.futures
import copy
import logging
import math
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol, cast

from taskq.client.calls.moment import Duration, field_ms
from taskq.client.runtime.current_run import (
    WaitTarget,
    WaitTargetKind,
    WorkflowRun,
    current_run,
    current_workflow,
)
from taskq.commands import ExtendLease
from taskq.errors import TaskqError
from taskq.functions.encryption import Key
from taskq.functions.interruption import CANCELLED_REASON, Interruption
from taskq.functions.output import Outlet, RunOutput
from taskq.functions.rules import NoRetry
from taskq.limits import LANE_HEADER, LIMITS_HEADER
from taskq.messages.steps import KEY_HEADER
from taskq.messages.terms import limit_names

_log = logging.getLogger("taskq.worker")

# Requests a lease extension. It takes the lease's token and a duration in milliseconds (None for
# the default), and resolves to the granted duration.
Extend = Callable[[int, int | None], "concurrent.futures.Future[int]"]
# Tells the worker that a run starts or stops waiting. It takes the lease's token, True for a start
# or False for a stop, and the thing that the run waits for.
Waits = Callable[[int, bool, WaitTarget], None]

_ONLY_IN_STEPS = (
    "In a workflow, write() works only inside the function of a step, because all other code runs "
    "again whenever the workflow wakes"
)


class StepInRun(Protocol):
    """The attributes of a running workflow step that `TaskContext` needs."""

    @property
    def name(self) -> str: ...
    @property
    def run(self) -> WorkflowRun: ...
    @property
    def key(self) -> str: ...

    @property
    def idempotency_key(self) -> str: ...

    @property
    def is_cancelled(self) -> bool: ...
    @property
    def retries_left(self) -> int | None: ...


class RunHost(Protocol):
    """The process that executes a run. Its `outlet` forwards the run's output to the worker."""

    outlet: Outlet | None


class RunState:
    """The internal state of a run. It is separate from `TaskContext`, which is public."""

    __slots__ = (
        "_idempotency_key",
        "error_in_test",
        "host",
        "interruption",
        "keeps_result",
        "key",
        "key_header",
        "log_level",
        "output",
        "step_threads",
        "steps",
        "task_id",
        "uses_attempt",
    )

    def __init__(self, task_id: bytes, host: RunHost | None) -> None:
        self.task_id = task_id
        self.host = host
        # Whether the cluster stores the task's result. If not, the result is never serialized.
        self.keeps_result = True
        # The run's output stream, which is created on first use.
        self.output: RunOutput | None = None
        # The minimum level of the log records that are stored with the task. 0 stores none.
        self.log_level = 0
        # A workflow's running steps, by name. It is None for other tasks.
        self.steps: Mapping[str, StepInRun] | None = None
        # The threads in which an async workflow is running steps. None before the first.
        self.step_threads: set[threading.Thread] | None = None
        # Stops a synchronous function by raising an exception in it. None if that is impossible.
        self.interruption: Interruption | None = None
        # The key that encrypts everything the run stores. None if the task is not encrypted.
        self.key: Key | None = None
        # Whether workflow code has read `attempt` or `retries_left` outside a step.
        self.uses_attempt = False
        # The task's header `KEY_HEADER` in hex, or "". It is unrelated to encryption: a workflow
        # sets it to choose a child task's idempotency key, which is the child's id XOR this value.
        self.key_header = ""
        # The exception that has ended the run. It is kept only for an eager test broker.
        self.error_in_test: BaseException | None = None
        self._idempotency_key: uuid.UUID | None = None  # computed on first use

    @property
    def idempotency_key(self) -> uuid.UUID:
        """The task's idempotency key. The keys of its steps and children are derived from it."""
        if self._idempotency_key is None:
            self._idempotency_key = self._compute_idempotency_key()
        return self._idempotency_key

    def _compute_idempotency_key(self) -> uuid.UUID:
        with suppress(ValueError):  # The header may be missing or invalid: any client can set it.
            return uuid.UUID(int=int.from_bytes(self.task_id) ^ int(self.key_header, 16))
        return uuid.UUID(bytes=self.task_id)


current_step: ContextVar[StepInRun | None] = ContextVar("taskq_current_step")
# The context of a child task that runs inline, because its workflow was called without a worker.
direct_child: ContextVar[TaskContext] = ContextVar("taskq_direct_child")


class TaskContext:
    """Describes the running task, and lets it report output and progress. See `current_task()`.

    - `name`, `queue`, `headers`: the task's name, queue and headers.
    - `args`, `kwargs`: the arguments of the task's function.
    - `token`: the fencing token of this run. Each later run of the task has a higher token.
    - `batch`: in a batch function, one `TaskContext` for each item of the list. The other
      attributes then describe the first task.

    A run can lose its lease without noticing. To protect another system from such a run, send
    `token` with each write, and have that system reject tokens lower than the highest it has seen.
    """

    __slots__ = (
        "_attempt",
        "_deadline_wall",
        "_extend",
        "_has_starved",
        "_retries_left",
        "_state",
        "_waits",
        "_was_stuck",
        "args",
        "batch",
        "gets_extra_slot",
        "headers",
        "is_stuck",
        "is_wait_hopeless",
        "kwargs",
        "name",
        "queue",
        "room_until",
        "served_queues",
        "stop_reason",
        "token",
    )

    def __init__(
        self,
        task_id: bytes,
        token: int,
        queue: str,
        name: str,
        attempt: int,
        headers: Mapping[str, str],
        deadline_wall: float | None = None,
        extend: Extend | None = None,
        waits: Waits | None = None,
        host: RunHost | None = None,
        retries_left: int | None = None,
        served_queues: Sequence[str] = (),
    ) -> None:
        self._state = RunState(task_id, host)
        self._deadline_wall = deadline_wall
        self._extend = extend
        self._waits = waits

        # The task and its call.
        self.token = token
        self.queue = queue
        self.name = name
        self._attempt = attempt
        self._retries_left = retries_left
        # This header is internal, so hide it from the task's function.
        if KEY_HEADER in headers:
            headers = dict(headers)
            self._state.key_header = headers.pop(KEY_HEADER)
        self.headers = headers
        self.args: Sequence[Any] = ()
        self.kwargs: Mapping[str, Any] = {}
        self.batch: Sequence[TaskContext] = ()
        # The reason why the run should stop, or "" if it may continue.
        self.stop_reason = ""

        # The remaining attributes help to avoid deadlocks while the run waits for other tasks.
        # The worker sets `is_stuck` while all of its runs are waiting.
        self.is_stuck = False
        # Whether `is_stuck` has ever been set during this run.
        self._was_stuck = False
        # The queues that the worker serves.
        self.served_queues = served_queues
        # Whether the worker would open an extra slot to run the awaited task.
        self.gets_extra_slot = False
        # The test broker sets this if the current wait can never end.
        self.is_wait_hopeless = False
        # Whether a submit from this run has timed out on a full queue. Only submits of tasks that
        # share a concurrency or rate limit with this run count; see `holds_up`.
        self._has_starved = False
        # A submit to a full queue waits for capacity, but only until this Unix time. The time is
        # halfway to the deadline, so that the run can still finish.
        self.room_until = math.inf
        if deadline_wall is not None:
            self.room_until = (time.time() + deadline_wall) / 2

    def __repr__(self) -> str:
        return f"<TaskContext {self.id} {self.name or self.queue!r} attempt {self._attempt}>"

    @property
    def id(self) -> uuid.UUID:
        """The task's id. It is the same in every attempt."""
        return uuid.UUID(bytes=self._state.task_id)

    @property
    def attempt(self) -> int:
        """The number of this attempt. The first attempt is 1."""
        self._note_use_of_attempt()
        return self._attempt

    @attempt.setter
    def attempt(self, attempt: int) -> None:
        self._attempt = attempt

    @property
    def retries_left(self) -> int | None:
        """The number of retries that may follow this run, or None if the node does not say."""
        self._note_use_of_attempt()
        return self._retries_left

    @retries_left.setter
    def retries_left(self, count: int | None) -> None:
        self._retries_left = count

    def _note_use_of_attempt(self) -> None:
        if current_workflow.get(None) is not None:
            self._state.uses_attempt = True

    @property
    def is_last_try(self) -> bool:
        """Whether a failure of this run would be final, with no retry.

        Inside a workflow step, it refers to the step's retries. In an `on_failure` hook, it is also
        true after an error that is never retried, such as `NoRetry`.

        If `retries_left` is None, it is true only after an error that is never retried.
        """
        step = current_step.get(None)
        if step is not None and step.run.context is self:
            retries_left = step.retries_left
        else:
            retries_left = self.retries_left
        return retries_left == 0

    @property
    def idempotency_key(self) -> str:
        """A UUID string that identifies the work of the running task or step.

        Pass it to another system, such as a payment provider, so that a repeated request has no
        second effect.

        The key stays the same across retries, ordinary redrives and restores from a backup. For a
        workflow and its children, it changes after `restart` or a redrive from a step.

        Raises RuntimeError in workflow code outside a step.
        """
        if current_workflow.get(None) is not None:
            raise RuntimeError("idempotency_key works only inside the function of a step")
        step = current_step.get(None)
        return str(self._state.idempotency_key) if step is None else step.idempotency_key

    @property
    def step_key(self) -> str:
        """A UUID string that is unique to the running step, and the same in all its attempts.

        A redriven step gets a new key, so prefer `idempotency_key`. Outside a workflow, this is the
        task's id.

        Raises RuntimeError in workflow code outside a step.
        """
        if current_workflow.get(None) is not None:
            raise RuntimeError("step_key works only inside the function of a step")
        step = current_step.get(None)
        return str(self.id) if step is None else step.key

    @property
    def deadline(self) -> datetime | None:
        """The time at which this run times out, in UTC, or None if it has no timeout.

        The value is an estimate based on this machine's clock. The cluster enforces the timeout by
        its own clock, and does not extend the lease beyond it.
        """
        if self._deadline_wall is None:
            return None
        return datetime.fromtimestamp(self._deadline_wall, UTC)

    @property
    def is_cancelled(self) -> bool:
        """Whether the run should stop, because the task was cancelled or its lease was lost.

        An async function receives `asyncio.CancelledError` at the same time. A synchronous function
        receives `RunStopped` if it is still running after a grace period.

        In a workflow step that is not shielded from cancellation, this also becomes true when the
        workflow is cancelled or rolls back. The step is not interrupted. Raise any exception to end
        it.
        """
        if self.stop_reason:
            return True
        step = current_step.get(None)
        return step is not None and step.run.context is self and step.is_cancelled

    def cancel(self, reason: str = "cancelled") -> None:
        """Makes `is_cancelled` true. The worker may call this from any thread."""
        # `CANCELLED_REASON` does not replace an earlier reason. For example, a run that timed out
        # must count as failed, even if it is then cancelled because its lease has ended.
        if self.stop_reason and reason == CANCELLED_REASON:
            return
        self.stop_reason = reason

    def extend(self, lease: Duration | None = None) -> timedelta:
        """Extends the task's lease, and returns the duration that was granted.

        The worker extends leases automatically. Call this only if the worker will be unable to, for
        example because the machine is about to be suspended.

        - `lease`: the new duration, counted from now. It defaults to the lease's usual duration.

        Raises StaleToken if the lease is lost, another TaskqError if the request fails, and
        RuntimeError if it is called from a coroutine.
        """
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            granted_ms = self._request_extension(lease).result()
            return timedelta(milliseconds=granted_ms)
        raise RuntimeError("in a coroutine: await current_task().extend_async(...)")

    async def extend_async(self, lease: Duration | None = None) -> timedelta:
        """Extends the lease from a coroutine. The argument and result are those of `extend`."""
        granted_ms = await asyncio.wrap_future(self._request_extension(lease))
        return timedelta(milliseconds=granted_ms)

    def write(self, text: str) -> None:
        """Appends text to the task's [output](guides/output.md), which `handle.stream()` reads.

        The output is stored before the result of the task or step. If the cluster cannot keep up,
        this method blocks in a synchronous function. It never blocks a coroutine; see
        `write_async`.

        - `text`: the string to append. No newline is added.

        Raises TypeError if `text` is not a string, and RuntimeError in workflow code outside a
        step.
        """
        step = self._writing_step()
        for output in self._outputs():
            output.write(step, text)

    async def write_async(self, text: str) -> None:
        """Appends `text` like `write`, but waits if the cluster cannot keep up.

        A coroutine that uses `write` instead loses its oldest output once 16 MiB are pending.
        Readers of the output then receive a `Gap` object in place of the lost text.
        """
        step = self._writing_step()
        for output in self._outputs():
            await output.write_async(step, text)

    def flush(self) -> None:
        """Does nothing, because output is sent automatically.

        It exists so that `print(..., file=task, flush=True)` works.
        """

    def progress(self, done: float, of: float | None = None) -> None:
        """Reports the task's progress. Only the latest report is kept.

            current_task().progress(3, of=10)

        - `done`: the amount of work that is done.
        - `of`: the total amount of work, if it is known.

        Raises TypeError or ValueError if an amount is not a finite, non-negative number.
        """
        for output in self._outputs():
            output.progress(done, of)

    def _outputs(self) -> list[RunOutput]:
        """Returns the output stream of each task in this run. Only a batch has more than one."""
        if self.batch:
            return [output for member in self.batch for output in member._outputs()]
        state = self._state
        if state.output is None:
            state.output = RunOutput(self, state.host.outlet if state.host else None)
        return [state.output]

    def _writing_step(self) -> str:
        """Returns the name of the step that is calling `write`, or "" outside a workflow."""
        # `current_workflow` is set only in workflow code outside a step. `final` prevents a retry.
        run = current_workflow.get(None)
        if run is not None:
            raise run.final(RuntimeError(_ONLY_IN_STEPS))
        if self._state.steps is None:
            return ""
        step = current_step.get(None)
        if step is not None and step.run.context is self:
            if self._state.steps.get(step.name) is not step:
                raise RuntimeError(f"write() cannot be called after the step {step.name!r} ended")
            return step.name
        # The caller is a hook, or a thread that did not inherit the context variables. The output
        # can be attributed only if exactly one step is running.
        names = list(self._state.steps)
        if len(names) > 1:
            raise RuntimeError(
                "write() cannot tell which of the running steps has started this thread; start it "
                "with asyncio.to_thread, or run it in contextvars.copy_context()"
            )
        if not names:
            raise RuntimeError(_ONLY_IN_STEPS)
        return names[0]

    # The client and the worker call the following methods while the run waits. See
    # `taskq/client/runtime/current_run.py`.

    def wait_begins(self, *, for_room: bool = False, awaited: WaitTarget | None = None) -> None:
        """Tells the worker that the run has started to wait for `awaited`.

        Without `awaited`, the run waits for queue capacity if `for_room` is true, and otherwise for
        an unspecified task.
        """
        if self._waits is not None:
            self._waits(self.token, True, awaited or _unknown_target(for_room=for_room))

    def wait_ends(self, *, for_room: bool = False, awaited: WaitTarget | None = None) -> None:
        """Tells the worker that a wait has ended. Pass the same arguments as to `wait_begins`."""
        awaited = awaited or _unknown_target(for_room=for_room)
        # Waiting for another task's output (`UPDATE`) takes many polls. The end of one poll does
        # not show that the run can continue.
        if awaited.kind is not WaitTargetKind.UPDATE:
            self.is_stuck = False
        if self._waits is not None:
            self._waits(self.token, False, awaited)

    def set_stuck(
        self, stuck: bool, queues: Sequence[str], *, gets_extra_slot: bool = False
    ) -> None:
        """Records whether all of the worker's runs are waiting.

        `queues` are the queues that the worker serves. `gets_extra_slot` is true if it would open
        an extra slot for the task that this run awaits.
        """
        self.served_queues = queues
        self.gets_extra_slot = gets_extra_slot
        self.is_stuck = stuck
        if stuck:
            self._was_stuck = True

    def raise_if_hopeless(self, task_id: bytes) -> None:
        """Raises NoRetry if the test broker knows that the wait for this task cannot end."""
        if self.is_wait_hopeless:
            raise NoRetry(
                f"{self.name or 'This task'} waits for task {uuid.UUID(bytes=task_id)}, which"
                " cannot continue: the test broker's time stands still while a task runs. Make the"
                " waiting task a workflow (@app.workflow), which waits without a slot."
            )

    def holds_up(self, queue: str, terms: Mapping[str, str], *, is_last: bool) -> bool:
        """Returns whether a new task might be unable to start until this run has ended.

        If so, this run must not wait for capacity to submit that task, because it could wait
        forever.

        - `queue`: the new task's queue.
        - `terms`: the new task's options. They include its named limits and its lane, which is a
          group of tasks in the queue that may have a concurrency limit.
        - `is_last`: whether this is the final check, because the wait for capacity has timed out.
        """
        is_own_lane = queue == self.queue and terms.get("lane") == self.headers.get(LANE_HEADER)
        own_lane_concurrency = terms.get("lane_concurrency") if is_own_lane else None
        own_limits = self.headers.get(LIMITS_HEADER, "")
        new_limits = terms.get("limits", "")
        if own_lane_concurrency:
            shares_limit = True  # Both tasks count against the lane's concurrency limit.
        else:
            shares_limit = not set(limit_names(own_limits)).isdisjoint(limit_names(new_limits))
        # A shared limit may be high enough for both tasks to run. Assume that it blocks the new
        # task only once a wait has timed out.
        if shares_limit and is_last:
            self._has_starved = True
        # The new task may need this worker, whose slots have all been taken by waiting runs.
        needs_stuck_worker = self._was_stuck and queue in self.served_queues
        # The lane runs one task at a time, and this run is that task.
        needs_own_lane_slot = own_lane_concurrency == "1"
        return needs_stuck_worker or needs_own_lane_slot or (shares_limit and self._has_starved)

    def stuck_error(self, task_id: bytes, *, alone: bool) -> Exception | None:
        """Returns the error to raise when the worker has no free slot for the awaited task.

        `alone` is true if there is no other worker. Otherwise, another worker may still run the
        task, so this logs a warning and returns None.
        """
        awaited = uuid.UUID(bytes=task_id)
        problem = (
            f"{self.name or 'This task'} waits for the result of task {awaited}, which cannot "
            "start: every slot of the worker is taken by a task that waits"
        )
        advice = (
            "Start more workers or give this one more --concurrency, or make the waiting task a "
            "workflow (@app.workflow), which waits without a slot."
        )
        if alone:
            return NoRetry(f"{problem}. {advice}")
        _log.warning("%s, and no other worker has taken it so far. %s", problem, advice)
        return None

    def deadlock_error(self, task_id: bytes, why: str) -> Exception:
        """Returns the error to raise when the awaited task is deadlocked. `why` is the cause."""
        return NoRetry(
            f"{self.name or 'This task'} waits for the result of task {uuid.UUID(bytes=task_id)},"
            f" which can never end. {why} Give that task another lane, limit or unique key, or"
            " make the waiting task a workflow, which waits without a lane or limit."
        )

    def _request_extension(self, lease: Duration | None) -> concurrent.futures.Future[int]:
        lease_ms = field_ms(lease, "lease", ExtendLease)
        if self._extend is None:
            raise TaskqError("the task is not running in a worker, so it has no lease to extend")
        return self._extend(self.token, lease_ms)


def state_of(context: TaskContext) -> RunState:
    """Returns the internal state of a run, for use by the worker and the workflow engine."""
    return context._state


def restore_retry(context: TaskContext) -> None:
    """Updates `retries_left` after a workflow has stored a step's result.

    Storing a result gives the task all its retries back, but the worker learns their number only
    from the cluster's reply. Until then, it assumes that one retry is left if the task has been
    retried before.
    """
    if context._retries_left == 0 and context._attempt > 1:
        context._retries_left = 1


def with_retry_left(context: TaskContext) -> TaskContext:
    """Returns the context, or a copy of it, whose `retries_left` is not zero.

    A step can have retries left when its task has none. `on_failure` hooks then receive this
    context, so that they do not mistake the step's failure for a final one.
    """
    if context._retries_left != 0:
        return context
    retried = copy.copy(context)
    retried._retries_left = 1
    return retried


def begin_again(context: TaskContext, step: str) -> None:
    """Discards the output of a step's earlier call in this run, before the step is called again.

    An empty `step` stands for the task's own function.
    """
    for run in context.batch or (context,):
        output = run._state.output
        if output is not None:
            output.begin_again(step)


def take_back(context: TaskContext, step: str) -> None:
    """Discards all the output of a step, including its output from earlier runs."""
    for output in context._outputs():
        output.take_back(step)


def outputs_of(context: TaskContext) -> list[RunOutput]:
    """Returns the output stream of each task in a run. Only a batch has more than one."""
    return context._outputs()


def current_task() -> TaskContext:
    """Returns the `TaskContext` of the task that is calling this function.

    Use it to read details such as `current_task().attempt`, or to report output and progress.

    Raises LookupError if the caller is not running as a task.
    """
    run = current_workflow.get(None) or getattr(current_step.get(None), "run", None)
    if run is not None and run.is_direct:
        # The workflow was called as an ordinary function. Return the context of the task that made
        # that call. If there is no such task, return the workflow's own context.
        return cast("TaskContext", current_run.get(run.context))
    try:
        return cast("TaskContext", current_run.get(None) or direct_child.get())
    except LookupError:
        raise LookupError(
            "current_task() works only inside a function that a worker runs"
        ) from None


def enter(context: TaskContext) -> None:
    """Makes `context` the current task of this thread or asyncio task, at the start of a run."""
    if _log.isEnabledFor(logging.DEBUG):
        _log.debug("Task %s starts, attempt %d.", _title(context), context.attempt)
    current_run.set(context)


def _title(context: TaskContext) -> str:
    return f"{context.name} {context.id}".lstrip()


def _unknown_target(*, for_room: bool) -> WaitTarget:
    return WaitTarget(WaitTargetKind.CAPACITY if for_room else WaitTargetKind.OUTCOME)
