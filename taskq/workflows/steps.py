"""What a workflow calls to do something once: `step`, `now`, `uuid`, and `sleep`."""

from __future__ import annotations

import asyncio
import inspect
import os
import time
from collections.abc import Awaitable, Callable
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Any, ParamSpec, TypeVar, overload
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.current_run import current_workflow
from taskq.functions.context import RunningStep, current_step
from taskq.functions.hooks.around import in_thread, is_coroutine
from taskq.functions.hooks.django import close_connections
from taskq.functions.soft_limit import SoftTimeout
from taskq.messages.steps import VALUE_SIZE_MAX, Step, StepResult
from taskq.telemetry.points import stepping
from taskq.typed.shape import Mismatch
from taskq.workflows.blocking import blocking_run, exchange, wait, workflow_run
from taskq.workflows.conductor import conductor_of
from taskq.workflows.errors import step_failed, stored_text
from taskq.workflows.history import OK, STEP, UNTYPED_STEP
from taskq.workflows.run import Phase, Run
from taskq.workflows.values import (
    UNSET,
    Form,
    form_of_result,
    form_of_type,
    is_misannotated,
    problem_of,
)
from taskq.workflows.waits import Sleep, Turn

P = ParamSpec("P")
R = TypeVar("R")


@overload
def step(name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
@overload
def step(
    name: str, function: Callable[..., Any], /, *args: Any, returns: type[R], **kwargs: Any
) -> R: ...
@overload
def step(
    name: str, function: Callable[..., Any], /, *args: Any, returns: object, **kwargs: Any
) -> Any: ...


def step(
    name: str, function: Callable[..., Any], /, *args: Any, returns: Any = UNSET, **kwargs: Any
) -> Any:
    """Calls `function(*args, **kwargs)` and stores its result under `name`. In later runs of the
    workflow it returns the stored result instead.

    The result is a copy, made by the function's return annotation or by the type `returns`. If the
    function raises an exception, the run fails and is retried. Without a retry left, `step` raises
    StepFailed.

    Raises ValueError if the run has used the name before, TypeError if the result cannot be stored,
    and CancelRequested.
    """
    run = blocking_run("step")
    stored = run.steps.use(name, STEP)
    form = _form(run, function, returns)
    if stored is not None:
        return _result(run, stored, form)
    _begin(run, name)
    with _Attempt(run, name, form, returns) as attempt:
        attempt.value = function(*args, **kwargs)
    return _end(run, attempt, form)


async def step_on_own_loop(name: str, function: Callable[[], Awaitable[Any]]) -> Any:
    """`step` for a coroutine function, in a plain workflow that runs an event loop in its thread.
    That loop stands still while the cluster is asked."""
    run = blocking_run("step")
    stored = run.steps.use(name, STEP)
    form = _form(run, function, UNSET)
    if stored is not None:
        return _result(run, stored, form)
    _begin(run, name)
    with _Attempt(run, name, form, UNSET) as attempt:
        attempt.value = await function()
    return _end(run, attempt, form)


def _begin(run: Run, name: str) -> None:
    run.leave_if_draining()
    run.exchange.wants_flush = run.exchange.has_urgent
    exchange(run)
    run.cancel.check(name)


def _end(run: Run, attempt: _Attempt, form: Form) -> Any:
    exchange(run)
    attempt.store()
    exchange(run)
    stored = attempt.stored()
    exchange(run)
    return _result(run, stored, form)


@overload
async def step_async(
    name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
) -> R: ...
@overload
async def step_async(
    name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> R: ...
@overload
async def step_async(
    name: str, function: Callable[..., Any], /, *args: Any, returns: type[R], **kwargs: Any
) -> R: ...
@overload
async def step_async(
    name: str, function: Callable[..., Any], /, *args: Any, returns: object, **kwargs: Any
) -> Any: ...


async def step_async(
    name: str, function: Callable[..., Any], /, *args: Any, returns: Any = UNSET, **kwargs: Any
) -> Any:
    """`step` for coroutines. A plain `function` runs in a thread."""
    conductor = conductor_of("step_async")
    run = conductor.run
    if run.is_halted:
        await conductor.check()
    stored = run.steps.use(name, STEP)
    form = _form(run, function, returns)
    if stored is None:
        if not conductor.is_alone:
            await conductor.wait(Turn(name, Turn.LAST))
        run.leave_if_draining()
        run.exchange.wants_flush = run.exchange.wants_flush or run.exchange.has_urgent
        await conductor.exchange()
        run.cancel.check(name, is_in_turn=True)
        with conductor.working():
            with _Attempt(run, name, form, returns) as attempt:
                attempt.value = await _call(function, args, kwargs)
            if attempt.error is not None:
                await conductor.answers()
            attempt.store()
        await conductor.exchange()
        stored = attempt.stored()
        await conductor.check()
    if not conductor.is_alone:
        await conductor.wait(Turn(name, stored.number))
    return _result(run, stored, form)


async def _call(function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    if is_coroutine(getattr(function, "function", function)):  # a task has one
        value = function(*args, **kwargs)
    else:
        value = await in_thread(partial(_with_own_connections, function, args, kwargs))
    while inspect.iscoroutine(value) or asyncio.isfuture(value):
        value = await value
    return value


def _with_own_connections(function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    try:
        return function(*args, **kwargs)
    finally:
        close_connections()


def _form(run: Run, function: object, returns: Any) -> Form:
    if not callable(function):
        text = f"function: must be a function, not {type(function).__name__}; do not call it"
        raise run.final(TypeError(text))
    if returns is UNSET:
        return form_of_result(run.codec.plain, function)
    return form_of_type(run.codec.plain, returns)


def _result(run: Run, stored: Step, form: Form) -> Any:
    if stored.outcome != OK:
        error = step_failed(stored.name, stored.error_type, stored.error)
        raise run.final(error, (stored.name,))
    return run.steps.value(stored, form if stored.kind == STEP else Form(form.codec))


class _Attempt:
    """One call of a step's function. As a context manager it keeps the function's exception."""

    def __init__(self, run: Run, name: str, form: Form, returns: Any) -> None:
        self._run, self._name, self._form = run, name, form
        self._is_strict = returns is not UNSET
        self.value: Any = None
        self.error: BaseException | None = None

    def __enter__(self) -> _Attempt:
        run = self._run
        running = RunningStep(self._name, run.history.generation, run)
        run.steps.running[self._name] = running
        if run.context._output is not None:
            run.context._begin_again(self._name)
        self._tokens = current_workflow.set(None), current_step.set(running)
        self._observed = stepping(run.context, self._name).__enter__()
        self._began, self._process = time.monotonic(), os.getpid()
        return self

    def __exit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> bool:
        self._duration_ms = round((time.monotonic() - self._began) * 1000)
        del self._run.steps.running[self._name]
        self._observed.__exit__(None, error, None)
        current_workflow.reset(self._tokens[0])
        current_step.reset(self._tokens[1])
        if error is None or not self._is_own(error):
            return False
        self.error, run = error, self._run
        if run.wants_retry(error):
            # A result that is stored gives the task its retries back.
            run.exchange.wants_flush = True
            run.exchange.wants_read = run.exchange.wants_read or run.exchange.retries_left is None
        return True

    def _is_own(self, error: BaseException) -> bool:
        """Whether the function has failed. Other exceptions stop the run, or a forked process."""
        if isinstance(error, asyncio.CancelledError) and self._run.conductor is not None:
            task = asyncio.current_task()
            return task is not None and not task.cancelling()
        if isinstance(error, SystemExit):
            return os.getpid() == self._process and not self._run.is_direct
        return isinstance(error, Exception)

    def store(self) -> None:
        """Makes the result pending, or fails the run so that the step is retried."""
        run, error = self._run, self.error
        if error is not None and run.will_retry(error):
            if run.phase is not Phase.CONCLUDED:  # else the function has ended without this step
                if (note := f"(in the step {self._name!r})") not in getattr(error, "__notes__", ()):
                    error.add_note(note)
                run.fail(error)
            return
        result = self._success() if error is None else self._failure(error)
        self._result = result._replace(duration_ms=self._duration_ms)
        run.exchange.store(self._result)
        run.exchange.wants_flush = True

    def _failure(self, error: BaseException) -> StepResult:
        return StepResult(self._name, STEP, None, _type_name(error), stored_text(error))

    def _success(self) -> StepResult:
        if inspect.iscoroutine(self.value):
            self.value.close()
            text = f"step {self._name!r}: a coroutine needs step_async in an async workflow"
            raise self._run.final(TypeError(text))
        try:
            kind, packed = self._write()
        except (Mismatch, ValueError, TypeError) as error:
            text = (
                f"step {self._name!r}: its result{problem_of(error)}. Annotate what the function "
                "returns, pass the type as returns=..., or return plain data such as an id"
            )
            raise self._run.final(TypeError(text)) from None
        result = self._run.codec.result(self._name, kind, packed)
        if (size := len(result.value or b"")) > VALUE_SIZE_MAX:
            text = f"the result has {size:,} bytes, and a step may have {VALUE_SIZE_MAX:,}"
            return StepResult(self._name, STEP, None, "ValueError", text)
        return result

    def _write(self) -> tuple[str, bytes]:
        try:
            return STEP, self._form.write(self.value)
        except Mismatch as mismatch:
            if self._form.shape.converts and (packed := self._form.write_misfit(self.value)):
                return STEP, packed
            if self._is_strict or not is_misannotated(self._form, mismatch):
                raise
        return UNTYPED_STEP, Form(self._form.codec).write(self.value)  # the work is done

    def stored(self) -> Step:
        """The step as a later run will read it."""
        run = self._run
        if run.host.replays:
            run.start_again()
        name, kind, value, error_type, error, *_ = self._result
        number, outcome = run.exchange.numbers[name], "failed" if error_type else OK
        return Step(name, kind, number, number, outcome, 0, 0, value, 0, error_type, error)


def _type_name(error: BaseException) -> str:
    """A coroutine gets a private subclass of SoftTimeout."""
    return (SoftTimeout if isinstance(error, SoftTimeout) else type(error)).__name__[:200]


def now(name: str) -> datetime:
    """The date and time in UTC, as a step: every run gets the same. Coroutines call it, too."""
    run = workflow_run("now")
    return constant(run, name, datetime, run.host.now)


def uuid(name: str) -> UUID:
    """A random UUID, as a step: every run gets the same. Coroutines call it, too."""
    run = workflow_run("uuid")
    return constant(run, name, UUID, run.host.new_uuid)


def constant(run: Run, name: str, kind: type[R], make: Callable[[], R]) -> R:
    """A step without effects. It is stored with the run's next command, before anything can
    depend on it."""
    stored, form = run.steps.use(name, STEP), form_of_type(run.codec.plain, kind)
    if stored is not None:
        found: R = _result(run, stored, form)
        return found
    run.cancel.check(name)
    value = make()
    run.exchange.store(run.codec.result(name, STEP, form.write(value)))
    return value


def sleep(name: str, duration: Duration | datetime) -> None:
    """Suspends the workflow for seconds or a timedelta, or until a date with a time zone. It holds
    no worker meanwhile. Raises CancelRequested."""
    run = blocking_run("sleep")
    wait(run, Sleep(run, name, duration))


async def sleep_async(name: str, duration: Duration | datetime) -> None:
    """`sleep` for coroutines."""
    conductor = conductor_of("sleep_async")
    await conductor.check()
    await conductor.wait(Sleep(conductor.run, name, duration))
