"""A direct call of a workflow: steps and children run in place, and nothing is stored or retried.

The run is the same as in a worker. What stands in for the cluster runs each child when it is made,
and lets the next timer fire when nothing else can happen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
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
from taskq.functions.function import Ended, FunctionCall, failed
from taskq.functions.hooks.around import is_coroutine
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
from taskq.workflows.runs.endings import Ending
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.history import CHILD, CLOSE, OK, TIMER
from taskq.workflows.runs.host import Done, Host
from taskq.workflows.runs.run import Definition, Run
from taskq.workflows.runs.undo_log import Happened
from taskq.workflows.runs.waits import Waitable
from taskq.workflows.settling import child_for, due_undos, error_of_undo, failed_undos


class DirectRun(Run):
    """A run that is never suspended."""

    is_direct = True

    def __init__(self, definition: Definition, name: str, codec: Codec) -> None:
        context = TaskContext(new_task_id(), 0, "", name, 1, {})
        super().__init__(context, definition, codec, Host(self._send), None)
        context.retries_left = 0
        self._results: list[Step] = []
        self._timers: dict[str, int] = {}  # when each is due
        self._wall_ms = wall_ms(datetime.now(UTC), "now")
        self._last = 0
        self._serving: asyncio.Task[None] | None = None

    def suspend(self, waitables: Sequence[Waitable], *, has_locks: bool = False) -> None:
        """See `Run`."""
        for waitable in waitables:
            waitable.arm(self)
        if self.exchange.pending:
            self.exchange.wants_flush = True
        elif self._timers:
            name = min(self._timers, key=self._timers.__getitem__)
            self._wall_ms = max(self._wall_ms, self._timers.pop(name))
            self._add(Step(name, TIMER, 0, 0, OK, 0))
            self.exchange.wants_read = True
        else:
            waits = f"{self.context.name} waits for {waitables[0].note(self)}"
            self.fail(RuntimeError(f"{waits}, which a direct call cannot get; submit it instead"))

    def run_undos(self) -> None:
        """Runs the undos that are due, now that the function has ended."""
        with _outside():
            for child in self._undo_children():
                self._ended(child, _finished(self._call(child)))

    async def run_undos_async(self) -> None:
        """The same for a coroutine."""
        with _outside():
            for child in self._undo_children():
                ended = self._call(child)
                self._ended(
                    child, await asyncio.create_task(ended) if iscoroutine(ended) else ended
                )

    def _undo_children(self) -> Iterator[Child]:
        """Yields the children to run. Raises NoRetry at the end if one of them has failed."""
        outcomes: dict[str, Step] = {}
        for undo in due_undos(self, outcomes):
            yield child_for(self, undo)
            outcomes[undo.step_name] = self._results[-1]
        if failures := failed_undos(self, outcomes):
            raise error_of_undo(failures[0])

    def _send(self, command: PutSteps | LoadSteps, done: Done) -> None:
        if isinstance(command, LoadSteps):
            steps = [step for step in self._results if step.number > command.after]
            counts = len(self._results), 0, self._last, 0, 0, 0
            page = StepPage(steps, None, *counts, TaskState.LEASED, None, 0, 0, False, 0)
            page = page._replace(repeats_names=True)
            done(page._replace(result_size_max=CONTENT_SIZE_MAX, payload_size_max=CONTENT_SIZE_MAX))
        elif not ((conductor := conductor_for(self)) and conductor.is_asking):  # the caller blocks
            with _outside():
                for child in command.children:
                    self._ended(child, _finished(self._call(child)))
            done(self._stored(command))
        else:
            with _outside():
                self._serving = asyncio.create_task(self._serve(command, done))

    async def _serve(self, command: PutSteps, done: Done) -> None:
        try:
            for child in command.children:
                ended = self._call(child)
                self._ended(child, await ended if iscoroutine(ended) else ended)
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            done(error)
        else:
            done(self._stored(command))

    def _call(self, child: Child) -> Any:
        """How a child has ended, or a coroutine that returns that."""
        spec = child.task
        task = self.definition.find_task(spec.name)
        if task is None:
            return failed(LookupError(f"a direct call cannot run {spec.name!r}: no app has it"))
        context = TaskContext(spec.id or b"", 0, spec.queue, spec.name, 1, spec.headers)
        call = FunctionCall(task, spec.payload, spec.headers, task.rules, context)
        token = direct_child.set(context)
        try:
            args, kwargs = call.arguments()
            value = task([*args, *kwargs.values()]) if task.rules.batch else task(*args, **kwargs)
            return _awaited(call, value) if iscoroutine(value) else _returned(call, value)
        except Exception as error:  # noqa: BLE001 - it is the child's outcome
            return failed(error)
        finally:
            direct_child.reset(token)

    def _ended(self, child: Child, ended: Ended) -> None:
        outcome = OK if ended.ok else "failed"
        step = Step(child.name, CHILD, 0, 0, outcome, 0, value=ended.result, error=ended.error)
        self._add(step._replace(child_id=child.task.id, child_name=child.task.name))

    def _add(self, step: Step) -> None:
        self._last += 1
        self._results.append(step._replace(made=self._last, number=self._last))

    def _stored(self, command: PutSteps) -> StepsStored:
        for result in command.results:
            self._timers.pop(result.timer, None)
            if result.kind == CLOSE:
                for name in (result.value or b"").decode().split(SEPARATOR)[1:]:
                    self._add(Step(close_name(name), CLOSE, 0, 0, OK, 0))
        for timer in command.timers:
            self._timers[timer.name] = timer.at_wall_ms or self._wall_ms + timer.delay_ms
        numbers = [self._last + 1 + index for index in range(len(command.results))]
        self._last += len(numbers)
        return StepsStored(len(self._results), 0, self._last, 0, 0, 0, numbers)


def _returned(call: FunctionCall, value: Any) -> Ended:
    if call.rules.batch and value is not None:
        (value,) = value
        if isinstance(value, BaseException):
            return failed(value)
    return call.returned(value)


async def _awaited(call: FunctionCall, coroutine: Any) -> Ended:
    direct_child.set(call.run)  # in the asyncio task that serves the children
    try:
        return _returned(call, await coroutine)
    except Exception as error:  # noqa: BLE001 - it is the child's outcome
        return failed(error)


def _finished(ended: Any) -> Any:
    """Runs a coroutine in a thread: the caller's may have an event loop."""
    if not iscoroutine(ended):
        return ended
    with ThreadPoolExecutor(1, "taskq-child") as thread:
        return thread.submit(copy_context().run, asyncio.run, ended).result()


@contextmanager
def _outside() -> Iterator[None]:
    """The code of a child is neither that of the workflow nor that of a step."""
    tokens = current_workflow.set(None), current_step.set(None)
    try:
        yield
    finally:
        current_workflow.reset(tokens[0])
        current_step.reset(tokens[1])


def call_directly(
    new_run: Callable[[], DirectRun], function: Callable[..., Any], args: Any, kwargs: Any
) -> Any:
    """What the function returns; a coroutine if it is a coroutine function."""
    if is_coroutine(function):
        return _call_async(new_run, function, args, kwargs)
    while True:
        run = new_run()
        try:
            return drive(run, partial(function, *args, **kwargs))
        except Suspended:
            ending = run.undos.ending or Ending(Happened.RESTARTED, run.report)
        run.run_undos()
        if ending.how is not Happened.RESTARTED:
            return _outcome_of(ending)
        args, kwargs = _new_arguments(run, function, ending.outcome)


async def _call_async(
    new_run: Callable[[], DirectRun], function: Callable[..., Any], args: Any, kwargs: Any
) -> Any:
    while True:
        run = new_run()
        try:
            return await Conductor(run).drive(partial(function, *args, **kwargs))
        except Suspended:
            ending = run.undos.ending or Ending(Happened.RESTARTED, run.report)
        await run.run_undos_async()
        if ending.how is not Happened.RESTARTED:
            return _outcome_of(ending)
        args, kwargs = _new_arguments(run, function, ending.outcome)


def _outcome_of(ending: Ending) -> Any:
    if ending.how is Happened.FAILED:
        raise ending.outcome
    return ending.outcome


def _new_arguments(run: Run, function: Callable[..., Any], restart: Restart) -> tuple[Any, Any]:
    headers = {CONTENT_TYPE_HEADER: run.codec.plain.content_type}
    rules = run.definition.rules._replace(encryption=None)
    return FunctionCall(function, restart.payload, headers, rules, run.context).arguments()
