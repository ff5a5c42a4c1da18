"""What a function may ask about the task it is running.

from taskq import current_task

def resize(path):
    task = current_task()
    for page in pages(path):
        if task.is_cancelled:
            raise Cancelled
        task.write(f"page {page.number}\\n")
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import copy
import logging
import math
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
from taskq.warning import warn_once

_log = logging.getLogger("taskq.worker")

# Asks for a longer lease: (token, milliseconds or None) to the milliseconds granted.
Extend = Callable[[int, int | None], "concurrent.futures.Future[int]"]
# Says that the run with this token begins (True) or ends a wait.
Waits = Callable[[int, bool, WaitTarget], None]

_ONLY_IN_STEPS = (
    "In a workflow, write() works only inside the function of a step, because all other code runs "
    "again whenever the workflow wakes"
)


class StepInRun(Protocol):
    """What a task's context needs of the step whose function runs now."""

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
    """What a task's context needs of the process in which it runs."""

    outlet: Outlet | None


class RunState:
    """What taskq keeps of a run, beside what `TaskContext` shows to the program."""

    __slots__ = (
        "host",
        "interruption",
        "key",
        "key_header",
        "log_level",
        "output",
        "steps",
        "task_id",
        "uses_attempt",
    )

    def __init__(self, task_id: bytes, host: RunHost | None) -> None:
        self.task_id = task_id
        self.host = host
        # Made at its first use.
        self.output: RunOutput | None = None
        # The lowest level of log records that are kept; 0: none are.
        self.log_level = 0
        # In a workflow, the steps whose functions run now.
        self.steps: Mapping[str, StepInRun] | None = None
        # What raises an exception in a plain function; None if nothing can.
        self.interruption: Interruption | None = None
        # Encrypts all that the run writes; None if the task is not encrypted.
        self.key: Key | None = None
        # Whether a workflow's code has read its attempt or its retries outside of its steps.
        self.uses_attempt = False
        # The value of a child's `KEY_HEADER`.
        self.key_header = "0"

    @property
    def idempotency_key(self) -> uuid.UUID:
        """That of the task. The keys of its steps and children are derived from it."""
        with suppress(ValueError):  # Any producer can set the header.
            return uuid.UUID(int=int.from_bytes(self.task_id) ^ int(self.key_header, 16))
        return uuid.UUID(bytes=self.task_id)


current_step: ContextVar[StepInRun | None] = ContextVar("taskq_current_step")
# A child that a direct call of a workflow runs in place.
direct_child: ContextVar[TaskContext] = ContextVar("taskq_direct_child")


class TaskContext:
    """The task that runs now. `attempt` counts from 1; `token` is the fencing token of this run.

    A write to another system that carries `token`, and is refused there once a larger one has
    been seen, stays right even if this run has lost its lease without knowing.

    `args` and `kwargs` are what the function is called with. In the run of a batch, `batch` has a
    TaskContext for each member of the function's list; the other attributes are those of the first.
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
        # Why the run should stop; empty as long as it need not.
        self.stop_reason = ""
        # Set by the worker while all its runs wait for other tasks.
        self.is_stuck = False
        self._was_stuck = False
        # The queues of the worker, and whether it would run an awaited task in an extra slot.
        self.served_queues = served_queues
        self.gets_extra_slot = False
        # Set by the test broker while nothing can end the run's wait.
        self.is_wait_hopeless = False
        self._has_starved = False
        # Its submits wait for room until this wall time, the middle of its time limit.
        self.room_until = math.inf if deadline_wall is None else (time.time() + deadline_wall) / 2
        self.token = token
        self.queue = queue
        self.name = name
        self._attempt = attempt
        self._retries_left = retries_left
        if KEY_HEADER in headers:
            headers = dict(headers)
            self._state.key_header = headers.pop(KEY_HEADER)
        self.headers = headers
        self.args: Sequence[Any] = ()
        self.kwargs: Mapping[str, Any] = {}
        self.batch: Sequence[TaskContext] = ()

    def __repr__(self) -> str:
        return f"<TaskContext {self.id} {self.name or self.queue!r} attempt {self._attempt}>"

    @property
    def id(self) -> uuid.UUID:
        """The task's id; the same in every attempt."""
        return uuid.UUID(bytes=self._state.task_id)

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        self._note_use_of_attempt()
        return self._attempt

    @attempt.setter
    def attempt(self, attempt: int) -> None:
        self._attempt = attempt

    @property
    def retries_left(self) -> int | None:
        """How many retries may follow this run. None with nodes before version 0.4.0."""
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
        """Whether no retry follows if this run fails; in a workflow, if the running step fails. In
        `on_failure`, it is also true after an error that is not retried, such as `NoRetry`.

        Nodes before version 0.4.0 do not tell the retries, so with them only such errors count.
        """
        step = current_step.get(None)
        is_own_step = step is not None and step.run.context is self
        left = step.retries_left if step and is_own_step else self.retries_left
        if left is None and self._state.host is not None:
            warn_once(_log, "is_last_try does not count retries on nodes before taskq 0.4.0.")
        return left == 0

    @property
    def idempotency_key(self) -> str:
        """A UUID as text that identifies the work of the running task or step. Pass it to another
        system, such as a payment provider, so that a repeat has no second effect.

        It survives retries, plain redrives and a restore from a backup. In a workflow and its
        children, `restart` and a redrive from a step change it. Raises RuntimeError in a workflow's
        code outside of its steps.
        """
        if current_workflow.get(None) is not None:
            raise RuntimeError("idempotency_key works only inside the function of a step")
        step = current_step.get(None)
        return str(self._state.idempotency_key) if step is None else step.idempotency_key

    @property
    def step_key(self) -> str:
        """A UUID as text that is the same in every attempt of the running step, and differs from
        that of all other steps. A step that is redriven gets a new one, so prefer
        `idempotency_key`.

        In a task that is no workflow it is the task's id. Raises RuntimeError in a workflow's code
        outside of its steps.
        """
        if current_workflow.get(None) is not None:
            raise RuntimeError("step_key works only inside the function of a step")
        step = current_step.get(None)
        return str(self.id) if step is None else step.key

    @property
    def deadline(self) -> datetime | None:
        """When the time of this run is over, by the clock of this machine in UTC; None without a
        limit. The cluster's clock decides; past it nothing extends the lease."""
        if self._deadline_wall is None:
            return None
        return datetime.fromtimestamp(self._deadline_wall, UTC)

    @property
    def is_cancelled(self) -> bool:
        """True once the run should stop: the task was cancelled, or the lease is lost. A coroutine
        gets `asyncio.CancelledError` at the same time. In any other function `RunStopped` is raised
        if it has not ended after a grace.

        In a step that is not shielded, it also becomes true when the workflow is cancelled. That
        does not interrupt the step. Raise any exception to end it.
        """
        if self.stop_reason:
            return True
        step = current_step.get(None)
        return step is not None and step.run.context is self and step.is_cancelled

    def cancel(self, reason: str = "cancelled") -> None:
        """Sets `is_cancelled`; called by the worker, from any thread."""
        # A run that has passed its time limit has failed, also if it then loses its lease.
        if not (self.stop_reason and reason == CANCELLED_REASON):
            self.stop_reason = reason

    def extend(self, lease: Duration | None = None) -> timedelta:
        """A longer lease from now on (default: its usual length); what was granted.

        The worker extends leases by itself. This is for a run that knows that the worker will not
        be able to, for instance because the machine is about to be suspended. Raises StaleToken if
        the lease is lost, and what any request raises.
        """
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return _granted(self._ask(lease).result())
        raise RuntimeError("in a coroutine: await current_task().extend_async(...)")

    async def extend_async(self, lease: Duration | None = None) -> timedelta:
        """`extend` for coroutines."""
        return _granted(await asyncio.wrap_future(self._ask(lease)))

    # --- output and progress ----------------------------------------------------------------------

    def write(self, text: str) -> None:
        """Adds a piece to the task's [output](output.md), which `handle.stream()` reads. It is
        stored before the outcome of the run, or the result of the step.

        If the cluster is behind, a plain function waits here. A coroutine does not: see
        `write_async`. Raises TypeError unless `text` is a string, and RuntimeError in a workflow's
        code outside of its steps.
        """
        step = self._writing_step()
        for output in self._outputs():
            output.write(step, text)

    async def write_async(self, text: str) -> None:
        """`write` that waits if the cluster is behind. With `write`, a coroutine that is 16 MiB
        ahead loses its oldest pieces, and readers get a `Gap`."""
        step = self._writing_step()
        for output in self._outputs():
            await output.write_async(step, text)

    def flush(self) -> None:
        """Does nothing, as pieces leave by themselves. For `print(..., file=task, flush=True)`."""

    def progress(self, done: float, of: float | None = None) -> None:
        """Says how much of the work is done, and of how much if that is known. The task keeps the
        latest values. Raises TypeError or ValueError unless they are finite numbers from 0."""
        for output in self._outputs():
            output.progress(done, of)

    def _outputs(self) -> list[RunOutput]:
        """That of the task, or those of all tasks of the batch."""
        if self.batch:
            return [output for member in self.batch for output in member._outputs()]
        state = self._state
        if state.output is None:
            state.output = RunOutput(self, state.host.outlet if state.host else None)
        return [state.output]

    def _writing_step(self) -> str:
        """The name of the caller's step; empty if the task is no workflow."""
        if (run := current_workflow.get(None)) is not None:
            raise run.final(RuntimeError(_ONLY_IN_STEPS))
        if self._state.steps is None:
            return ""
        step = current_step.get(None)
        if step is not None and step.run.context is self:
            if self._state.steps.get(step.name) is not step:
                raise RuntimeError(f"write() cannot be called after the step {step.name!r} ended")
            return step.name
        names = list(
            self._state.steps
        )  # the caller is a thread without context variables, or a hook
        if len(names) > 1:
            raise RuntimeError(
                "write() cannot tell which of the running steps has started this thread; start it "
                "with asyncio.to_thread, or run it in contextvars.copy_context()"
            )
        if not names:
            raise RuntimeError(_ONLY_IN_STEPS)
        return names[0]

    # --- waiting for other tasks; see `taskq/client/runtime/current_run.py` -----------------------

    def wait_begins(self, *, for_room: bool = False, awaited: WaitTarget | None = None) -> None:
        """The run begins to wait: for `awaited`, or else for room or for some task."""
        if self._waits is not None:
            self._waits(self.token, True, awaited or _unknown_target(for_room=for_room))

    def wait_ends(self, *, for_room: bool = False, awaited: WaitTarget | None = None) -> None:
        """That wait is over."""
        awaited = awaited or _unknown_target(for_room=for_room)
        if awaited.kind is not WaitTargetKind.UPDATE:
            self.is_stuck = False
        if self._waits is not None:
            self._waits(self.token, False, awaited)

    def set_stuck(
        self, stuck: bool, queues: Sequence[str], *, gets_extra_slot: bool = False
    ) -> None:
        """The worker, which serves these queues, says whether all its runs wait, and whether this
        wait would get a slot."""
        self.served_queues = queues
        self.gets_extra_slot = gets_extra_slot
        self.is_stuck = stuck
        self._was_stuck |= stuck

    def raise_if_hopeless(self, task_id: bytes) -> None:
        """Raises NoRetry if the test broker knows that the wait for this task cannot end."""
        if self.is_wait_hopeless:
            raise NoRetry(
                f"{self.name or 'This task'} waits for task {uuid.UUID(bytes=task_id)}, which"
                " cannot continue: the test broker's time stands still while a task runs. Make the"
                " waiting task a workflow (@app.workflow), which waits without a slot."
            )

    def holds_up(self, queue: str, terms: Mapping[str, str], *, is_last: bool) -> bool:
        """Whether a task with these terms may have to wait for the end of this run. If they share
        a limit or a wider lane, that shows only when the run has waited for room in vain."""
        is_own_lane = queue == self.queue and terms.get("lane") == self.headers.get(LANE_HEADER)
        concurrency = terms.get("lane_concurrency") if is_own_lane else None
        ours, theirs = self.headers.get(LIMITS_HEADER, ""), terms.get("limits", "")
        shares = bool(concurrency or set(limit_names(ours)) & set(limit_names(theirs)))
        self._has_starved |= shares and is_last
        is_behind_worker = self._was_stuck and queue in self.served_queues
        return is_behind_worker or concurrency == "1" or (shares and self._has_starved)

    def stuck_error(self, task_id: bytes, *, alone: bool) -> Exception | None:
        """What to raise because the awaited task finds no free slot."""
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
        """What to raise because the awaited task needs what waiting runs have."""
        return NoRetry(
            f"{self.name or 'This task'} waits for the result of task {uuid.UUID(bytes=task_id)},"
            f" which can never end. {why} Give that task another lane, limit or unique key, or"
            " make the waiting task a workflow, which waits without a lane or limit."
        )

    def _ask(self, lease: Duration | None) -> concurrent.futures.Future[int]:
        lease_ms = field_ms(lease, "lease", ExtendLease)
        if self._extend is None:
            raise TaskqError("the task is not running in a worker, so it has no lease to extend")
        return self._extend(self.token, lease_ms)


def state_of(context: TaskContext) -> RunState:
    """The state of a run, for the worker and for workflows."""
    return context._state


def give_retry_back(context: TaskContext) -> None:
    """A workflow stores a result, which gives its task the retries back. Until the cluster has
    told how many those are, one is certain if the task has been retried before."""
    if context._retries_left == 0 and context._attempt > 1:
        context._retries_left = 1


def with_retry_left(context: TaskContext) -> TaskContext:
    """The task as `on_failure` gets it for a step that is retried, even if the task is not."""
    if context._retries_left != 0:
        return context
    retried = copy.copy(context)
    retried._retries_left = 1
    return retried


def begin_again(context: TaskContext, step: str) -> None:
    """The function of a step, or with "" of the task, is called; perhaps not for the first time in
    this run."""
    for run in context.batch or (context,):
        if (output := run._state.output) is not None:
            output.begin_again(step)


def take_back(context: TaskContext, step: str) -> None:
    """What a step has written no longer counts, even if an earlier run has written it."""
    for output in context._outputs():
        output.take_back(step)


def outputs_of(context: TaskContext) -> list[RunOutput]:
    """The output of a run, or those of all tasks of its batch."""
    return context._outputs()


def _granted(lease_ms: int) -> timedelta:
    return timedelta(milliseconds=lease_ms)


def current_task() -> TaskContext:
    """The task of the caller. Raises LookupError outside a worker's function."""
    run = current_workflow.get(None) or getattr(current_step.get(None), "run", None)
    if run is not None and run.is_direct:
        return cast("TaskContext", current_run.get(run.context))
    try:
        return cast("TaskContext", current_run.get(None) or direct_child.get())
    except LookupError:
        raise LookupError(
            "current_task() works only inside a function that a worker runs"
        ) from None


def enter(context: TaskContext) -> None:
    """Makes `context` the current task of this thread or asyncio task, as its run begins."""
    if _log.isEnabledFor(logging.DEBUG):
        _log.debug("Task %s starts, attempt %d.", _title(context), context.attempt)
    current_run.set(context)


def _title(context: TaskContext) -> str:
    return f"{context.name} {context.id}".lstrip()


def _unknown_target(*, for_room: bool) -> WaitTarget:
    return WaitTarget(WaitTargetKind.CAPACITY if for_room else WaitTargetKind.OUTCOME)
