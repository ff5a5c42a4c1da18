"""Runs a workflow that is called like an ordinary function, without a cluster.

Steps and children run in the caller's process, and nothing is stored or retried. The workflow's
code is driven as in a worker, but `DirectRun` answers the requests itself. It runs each child as
soon as the child is submitted. When nothing else can happen, it fires the next timer without
waiting.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from datetime import UTC, datetime
from functools import partial
from inspect import iscoroutine
from typing import Any

from taskq.client.calls.moment import wall_ms
from taskq.client.identifier import new_task_id
from taskq.client.runtime.current_run import current_workflow
from taskq.functions.context import TaskContext, current_step, direct_child
from taskq.functions.function import Ended, FunctionCall, PayloadError, failed
from taskq.functions.hooks.around import is_coroutine
from taskq.levels import LEVEL_FLOOR
from taskq.limits import CONTENT_SIZE_MAX
from taskq.messages.steps import (
    SEPARATOR,
    Child,
    LoadSteps,
    PutSteps,
    Restart,
    Step,
    StepPage,
    StepsStored,
    close_name,
)
from taskq.results import TaskState
from taskq.typed.codec import CONTENT_TYPE_HEADER, Codec
from taskq.workflows.blocking import drive
from taskq.workflows.coroutines.conductor import Conductor, conductor_for
from taskq.workflows.runs.compensation.endings import Ending
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.host import Done, Host
from taskq.workflows.runs.records.history import CHILD, CLOSE, OK, TIMER
from taskq.workflows.runs.records.undo_log import Happened
from taskq.workflows.runs.run import Definition, Run
from taskq.workflows.runs.waiting.waits import Waitable
from taskq.workflows.settling import child_for, due_undos, error_of_undo, failed_undos


class DirectRun(Run):
    """A run that simulates its own cluster, and is never suspended."""

    is_direct = True

    def __init__(self, definition: Definition, name: str, codec: Codec) -> None:
        context = TaskContext(new_task_id(), token=0, queue="", name=name, attempt=1, headers={})
        super().__init__(context, definition, codec, Host(self._send), history=None)
        context.retries_left = 0
        # The results that the cluster itself would produce, such as those of children and timers.
        self._results: list[Step] = []
        # The due time of each timer, by name.
        self._timers: dict[str, int] = {}
        # The simulated time. It jumps forward when a timer fires.
        self._wall_ms = wall_ms(datetime.now(UTC), "now")
        # The number of the latest result. Results are numbered in order.
        self._last_number = 0
        # Keeps the asyncio task that runs children from being garbage collected.
        self._serving: asyncio.Task[None] | None = None

    def suspend(self, waitables: Sequence[Waitable], *, has_locks: bool = False) -> None:
        """Lets a waiting run make progress instead of suspending it.

        Sends the unsent steps, or else fires the next timer. If there is nothing to send or fire,
        the wait could never end, so the run fails.
        """
        for waitable in waitables:
            waitable.arm(self)
        if self.exchange.pending:
            self.exchange.wants_flush = True
        elif self._timers:
            name = min(self._timers, key=self._timers.__getitem__)
            self._wall_ms = max(self._wall_ms, self._timers.pop(name))
            self._add(name, TIMER)
            self.reader.wants_read = True
        else:
            waits = f"{self.context.name} waits for {waitables[0].note(self)}"
            self.fail(RuntimeError(f"{waits}, which a direct call cannot get; submit it instead"))

    def postpone(self, reason: str) -> None:
        """Fails the run, because nothing would try a direct call again."""
        self.fail(RuntimeError(reason))

    def run_undos(self) -> None:
        """Runs the compensation tasks that are due after the workflow's function has ended."""
        with _outside_workflow():
            for child in self._undo_children():
                self._record_outcome(child, _run_to_end(self._run_child(child)))

    async def run_undos_async(self) -> None:
        """Does the same as `run_undos` for a workflow that is a coroutine."""
        with _outside_workflow():
            for child in self._undo_children():
                ended = self._run_child(child)
                if not isinstance(ended, Ended):  # An async child has returned a coroutine.
                    ended = await asyncio.create_task(ended)
                self._record_outcome(child, ended)

    def _undo_children(self) -> Iterator[Child]:
        """Yields the compensation tasks to run. Raises NoRetry at the end if one has failed."""
        outcomes: dict[str, Step] = {}
        for undo in due_undos(self, outcomes):
            yield child_for(self, undo)
            # The caller has now run the child, and has appended its outcome to `_results`.
            outcomes[undo.step_name] = self._results[-1]
        if failures := failed_undos(self, outcomes):
            raise error_of_undo(failures[0])

    def _send(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Answers a request in place of the cluster, and passes the reply to `done`."""
        conductor = conductor_for(self)
        if isinstance(command, LoadSteps):
            done(self._page_after(command.after))
        elif conductor and conductor.requests.is_awaiting_reply:
            # An async workflow has sent the request, so its event loop can run the children.
            with _outside_workflow():
                self._serving = asyncio.create_task(self._serve(command, done))
        else:  # The caller blocks until it has the reply.
            with _outside_workflow():
                for child in command.children:
                    self._record_outcome(child, _run_to_end(self._run_child(child)))
            done(self._apply(command))

    def _page_after(self, number: int) -> StepPage:
        """Returns the reply to a read of all results after `number`."""
        steps = [step for step in self._results if step.number > number]
        return StepPage(
            steps,
            after=None,
            ended=len(self._results),
            told=0,
            last=self._last_number,
            generation=0,
            cancel=0,
            retries_left=0,
            state=TaskState.LEASED,
            parent=None,
            count=0,
            size=0,
            hidden=False,
            wall_ms=0,
            level=LEVEL_FLOOR,
            repeats_names=True,
            life=1,
            result_size_max=CONTENT_SIZE_MAX,
            payload_size_max=CONTENT_SIZE_MAX,
        )

    async def _serve(self, command: PutSteps, done: Done) -> None:
        """Runs the children of a command on the event loop, and then replies."""
        try:
            for child in command.children:
                ended = self._run_child(child)
                if not isinstance(ended, Ended):  # An async child has returned a coroutine.
                    ended = await ended
                self._record_outcome(child, ended)
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            done(error)
        else:
            done(self._apply(command))

    def _run_child(self, child: Child) -> Ended | Coroutine[Any, Any, Ended]:
        """Runs a child, and returns its `Ended`. For an async child, returns a coroutine."""
        spec = child.task
        task = self.definition.find_task(spec.name)
        if task is None:
            return failed(LookupError(f"a direct call cannot run {spec.name!r}: no app has it"))
        context = TaskContext(
            spec.id or b"",
            token=0,
            queue=spec.queue,
            name=spec.name,
            attempt=1,
            headers=spec.headers,
        )
        call = FunctionCall(task, spec.payload, spec.headers, task.rules, context)
        token = direct_child.set(context)
        try:
            args, kwargs = call.arguments()
            if task.rules.batch:  # A batch task takes a list of items.
                items = [*args, *kwargs.values()]
                value = task(items)
            else:
                value = task(*args, **kwargs)
            if iscoroutine(value):
                return _awaited(call, value, is_kept=spec.keep_result)
            return _returned(call, value, is_kept=spec.keep_result)
        except Exception as error:  # noqa: BLE001 - it is the child's outcome
            return failed(error)
        finally:
            direct_child.reset(token)

    def _record_outcome(self, child: Child, ended: Ended) -> None:
        outcome = OK if ended.ok else "failed"
        self._add(
            child.name,
            CHILD,
            outcome,
            value=ended.result,
            error=ended.error,
            child_id=child.task.id,
            child_name=child.task.name,
        )

    def _add(self, name: str, kind: str, outcome: str = OK, **fields: Any) -> None:
        """Adds a finished step with the next number. `fields` are further fields of `Step`."""
        self._last_number += 1
        number = self._last_number
        step = Step(name, kind, made=number, number=number, outcome=outcome, made_wall_ms=0)
        self._results.append(step._replace(**fields))

    def _apply(self, command: PutSteps) -> StepsStored:
        """Applies the results and timers of a command, and returns the reply."""
        for result in command.results:
            # The result of a wait cancels the timer for that wait's timeout.
            self._timers.pop(result.timer, None)
            if result.kind == CLOSE:  # A signal loop asks to receive no more signals.
                # The value holds a result number, followed by the names of the signals.
                _, *signal_names = (result.value or b"").decode().split(SEPARATOR)
                for name in signal_names:
                    self._add(close_name(name), CLOSE)
        for timer in command.timers:
            self._timers[timer.name] = timer.at_wall_ms or (self._wall_ms + timer.delay_ms)
        first_number = self._last_number + 1
        numbers = [first_number + index for index in range(len(command.results))]
        self._last_number += len(numbers)
        return StepsStored(
            ended=len(self._results),
            told=0,
            last=self._last_number,
            generation=0,
            cancel=0,
            retries_left=0,
            numbers=numbers,
        )


def _returned(call: FunctionCall, value: Any, *, is_kept: bool) -> Ended:
    """Returns the outcome of a child. A batch task has returned a list with a single item.

    Unlike a cluster, a direct call passes on a result that is not kept, if it can be read.
    """
    if call.rules.batch and value is not None:
        (value,) = value
        if isinstance(value, BaseException):
            return failed(value)
    try:
        ended = call.returned(value)
    except PayloadError:
        if is_kept:
            raise
        return Ended(ok=True)
    return ended if is_kept or not call.is_result_marked else Ended(ok=True)


async def _awaited(call: FunctionCall, coroutine: Awaitable[object], *, is_kept: bool) -> Ended:
    # This needs no reset, because it affects only the asyncio task that runs the children.
    direct_child.set(call.run)
    try:
        return _returned(call, await coroutine, is_kept=is_kept)
    except Exception as error:  # noqa: BLE001 - it is the child's outcome
        return failed(error)


def _run_to_end(ended: Ended | Coroutine[Any, Any, Ended]) -> Ended:
    """Returns the outcome of a child, running it first if it is a coroutine.

    A coroutine gets a new thread, because the caller's thread may already have an event loop.
    """
    if isinstance(ended, Ended):
        return ended
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="taskq-child") as thread:
        outcome: Ended = thread.submit(copy_context().run, asyncio.run, ended).result()
        return outcome


@contextmanager
def _outside_workflow() -> Iterator[None]:
    """Hides the current workflow and step, so that a child does not count as their code."""
    workflow_token = current_workflow.set(None)
    step_token = current_step.set(None)
    try:
        yield
    finally:
        current_workflow.reset(workflow_token)
        current_step.reset(step_token)


def call_directly(
    new_run: Callable[[], DirectRun],
    function: Callable[..., Any],
    args: Sequence[object],
    kwargs: Mapping[str, object],
) -> Any:
    """Runs a workflow to its end, including restarts and compensation, and returns its result.

    For a coroutine function, returns a coroutine that does so.
    """
    if is_coroutine(function):
        return _call_async(new_run, function, args, kwargs)
    while True:
        run = new_run()
        try:
            return drive(run, partial(function, *args, **kwargs))
        except Suspended:  # The workflow has compensation to run, or has restarted.
            ending = run.undos.ending or Ending(Happened.RESTARTED, run.report)
        run.run_undos()
        if ending.how is not Happened.RESTARTED:
            return _outcome_of(ending)
        args, kwargs = _new_arguments(run, function, ending.outcome)


async def _call_async(
    new_run: Callable[[], DirectRun],
    function: Callable[..., Any],
    args: Sequence[object],
    kwargs: Mapping[str, object],
) -> Any:
    while True:
        run = new_run()
        try:
            return await Conductor(run).drive(partial(function, *args, **kwargs))
        except Suspended:  # The workflow has compensation to run, or has restarted.
            ending = run.undos.ending or Ending(Happened.RESTARTED, run.report)
        await run.run_undos_async()
        if ending.how is not Happened.RESTARTED:
            return _outcome_of(ending)
        args, kwargs = _new_arguments(run, function, ending.outcome)


def _outcome_of(ending: Ending) -> Any:
    if ending.how is Happened.FAILED:
        raise ending.outcome
    return ending.outcome


def _new_arguments(
    run: Run, function: Callable[..., Any], restart: Restart
) -> tuple[list[object], dict[str, object]]:
    """Decodes the positional and keyword arguments that were passed to `taskq.restart`."""
    headers = {CONTENT_TYPE_HEADER: run.codec.plain.content_type}
    rules = run.definition.rules._replace(encryption=None)
    return FunctionCall(function, restart.payload, headers, rules, run.context).arguments()
