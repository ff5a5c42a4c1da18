"""What a workflow calls to do something once: `step`, `now`, `uuid`, `sleep`; and `patched` and
`shield`, which say how its steps meet a deploy and a cancel."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from datetime import datetime
from functools import partial
from typing import Any, ParamSpec, Protocol, TypeVar, cast, overload
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.keywords import documents, takes
from taskq.functions.context import current_step
from taskq.functions.hooks.around import CallOutcome, capture, is_coroutine
from taskq.functions.hooks.django import close_connections
from taskq.functions.interruption import (
    Interruption,
    SoftTimeout,
    ThreadInterruption,
    await_within,
    call_within,
)
from taskq.messages.steps import Step, StepResult
from taskq.workflows.attempts import OF_WORKFLOW, Attempts, StepKeywords, StepOptions
from taskq.workflows.blocking import blocking_run, exchange, send_all, wait, workflow_run
from taskq.workflows.branches import Stepping, current_branch
from taskq.workflows.conductor import Conductor, conductor_of
from taskq.workflows.defaults import corrected_value, result_value
from taskq.workflows.errors import step_failed
from taskq.workflows.history import NOTE, OK, PATCHED, STEP
from taskq.workflows.lookout import POLL_SECS_MAX
from taskq.workflows.run import Run
from taskq.workflows.values import UNSET, Form, form_of_result, form_of_type
from taskq.workflows.waits import Sleep, Turn

P = ParamSpec("P")
R = TypeVar("R")
Function = Callable[..., Any]


class StepFunction(Protocol):
    """The type of `step`."""

    @overload
    def __call__(
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    def __call__(
        self, name: str, function: Function, /, *args: Any, returns: type[R], **kwargs: Any
    ) -> R: ...
    @overload
    def __call__(
        self, name: str, function: Function, /, *args: Any, returns: object, **kwargs: Any
    ) -> Any: ...

    @takes(StepKeywords)
    def options(self, **options: Any) -> StepFunction: ...


class AsyncStepFunction(Protocol):
    """The type of `step_async`."""

    @overload
    async def __call__(
        self, name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def __call__(
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def __call__(
        self, name: str, function: Function, /, *args: Any, returns: type[R], **kwargs: Any
    ) -> R: ...
    @overload
    async def __call__(
        self, name: str, function: Function, /, *args: Any, returns: object, **kwargs: Any
    ) -> Any: ...

    @takes(StepKeywords)
    def options(self, **options: Any) -> AsyncStepFunction: ...


def _with_options(public: Any, call: Function, own: StepOptions = OF_WORKFLOW) -> Any:
    """Gives `step` or `step_async` the method `options`. `call` is what they call."""

    @documents(StepKeywords)
    def options(**given: Any) -> Any:
        changed = own.changed(**given)

        def step(
            name: str, function: Function, /, *args: Any, returns: Any = UNSET, **kwargs: Any
        ) -> Any:
            return call(name, function, args, kwargs, returns, changed)

        return _with_options(step, call, changed)

    public.options = options
    return public


def _as_step(public: Function) -> StepFunction:
    return cast("StepFunction", _with_options(public, _step))


def _as_async_step(public: Function) -> AsyncStepFunction:
    return cast("AsyncStepFunction", _with_options(public, step_in_branch))


# --- in a plain function --------------------------------------------------------------------------


def _step(
    name: str, function: Function, args: Any, kwargs: Any, returns: Any, options: StepOptions
) -> Any:
    run = blocking_run("step")
    stored, form = run.steps.use(name, STEP), _form(run, function, returns)
    is_shielded = (stored is None or run.cancel.number > 0) and run.cancel.spares(name)
    if stored is None:
        attempts = Attempts(run, name, options, form, is_shielded, returns is not UNSET)
        while stored is None:
            _begin(run, attempts)
            with attempts:
                if options.timeout:
                    call = partial(function, *args, **kwargs)
                    attempts.value = _within(options.timeout, call, run.context._interruption)
                else:
                    attempts.value = function(*args, **kwargs)
            stored = _end(run, attempts)
    return _result(run, stored, form)


@_as_step
def step(name: str, function: Function, /, *args: Any, returns: Any = UNSET, **kwargs: Any) -> Any:
    """Calls `function(*args, **kwargs)` and stores its result under `name`. In later runs of the
    workflow it returns the stored result instead.

    The result is a copy, made by the function's return annotation or by the type `returns`. If the
    function raises an exception, the step is retried. Without a retry left, `step` raises
    StepFailed.

    `step.options(max_retries=, backoff=, backoff_max=, timeout=, retry_on=, give_up_on=)` returns
    the same function for steps with [options of their own](workflows.md#failures).

    Raises ValueError if the run has used the name before, TypeError if the result cannot be stored,
    and CancelRequested.
    """
    return _step(name, function, args, kwargs, returns, OF_WORKFLOW)


async def step_on_own_loop(
    name: str, function: Callable[[], Awaitable[Any]], options: StepOptions = OF_WORKFLOW
) -> Any:
    """`step` for a coroutine function, in a plain workflow that runs an event loop in its thread.
    That loop stands still while the cluster is asked."""
    run = blocking_run("step")
    stored, form = run.steps.use(name, STEP), _form(run, function, UNSET)
    is_shielded = run.cancel.spares(name)
    if stored is None:
        attempts = Attempts(run, name, options, form, is_shielded)
        while stored is None:
            _begin(run, attempts)
            with attempts:
                attempts.value = await _awaited(function(), options.timeout)
            stored = _end(run, attempts)
    return _result(run, stored, form)


def _begin(run: Run, attempts: Attempts) -> None:
    if attempts.backoff is not None:
        wait(run, attempts.backoff)
    run.leave_if_draining()
    run.exchange.wants_flush = run.exchange.has_urgent
    run.exchange.wants_read = run.exchange.is_outdated
    run.exchange.announce()
    exchange(run)
    if run.cancel.number:
        run.exchange.wants_read = run.exchange.is_behind
        exchange(run)
        is_spared = attempts.is_shielded or run.cancel.follows_lost_run
        run.cancel.check(attempts.name, is_shielded=is_spared)


def _end(run: Run, attempts: Attempts) -> Step | None:
    exchange(run)
    attempts.store()
    exchange(run)
    stored = None if attempts.backoff else attempts.stored()
    exchange(run)
    return stored


def _within(limit_ms: int, call: Callable[[], Any], interruption: Interruption | None) -> Any:
    return call_within(limit_ms, call, interruption or ThreadInterruption())


# --- in a coroutine -------------------------------------------------------------------------------


async def step_in_branch(
    name: str, function: Function, args: Any, kwargs: Any, returns: Any, options: StepOptions
) -> Any:
    """`step_async` with these options."""
    conductor = conductor_of("step_async")
    run = conductor.run
    if run.is_halted:
        await conductor.check()
    stored, form = run.steps.use(name, STEP), _form(run, function, returns)
    is_shielded = run.cancel.spares(name)
    interruption = run.history.interruptions.get(name)
    if stored is not None and interruption is None:
        if run.history.interruptions:
            conductor.interruptions.pass_time(stored)
        if conductor.is_alone:
            return _result(run, stored, form)
    branch = current_branch.get()
    branch.step, branch.called_at = name, next(conductor.undoing.clock)
    try:
        if stored is None and interruption is None:
            attempts = Attempts(run, name, options, form, is_shielded, returns is not UNSET)
            stored = await _new_step(conductor, attempts, function, args, kwargs)
        else:
            branch.stepping = Stepping.BEGUN
            if stored is None or interruption is not None:
                await conductor.interruptions.repeat(name)
            await conductor.wait(Turn(name, stored.number))
    finally:
        branch.step, branch.stepping = "", Stepping.NOT_BEGUN
    return _result(run, stored, form)


@_as_async_step
async def step_async(
    name: str, function: Function, /, *args: Any, returns: Any = UNSET, **kwargs: Any
) -> Any:
    """`step` for coroutines. A plain `function` runs in a thread."""
    return await step_in_branch(name, function, args, kwargs, returns, OF_WORKFLOW)


async def _new_step(
    conductor: Conductor, attempts: Attempts, function: Function, args: Any, kwargs: Any
) -> Step:
    name = attempts.name
    try:
        while True:
            if attempts.backoff is not None:
                current_branch.get().stepping = Stepping.RESTING
                await conductor.wait(attempts.backoff)
            await conductor.begin(name, is_shielded=attempts.is_shielded)
            await _attempt(conductor, attempts, function, args, kwargs)
            await conductor.exchange()
            if attempts.backoff is None:
                stored = attempts.stored()
                await conductor.check()
                if not conductor.is_alone:
                    await conductor.wait(Turn(name, stored.number))
                return stored
    except asyncio.CancelledError:
        if not conductor.is_stopping:
            attempts.interrupt()
        raise


async def _attempt(
    conductor: Conductor, attempts: Attempts, function: Function, args: Any, kwargs: Any
) -> None:
    limit_ms, cancelled = attempts.options.timeout, None
    with conductor.working():
        with attempts:
            if is_coroutine(getattr(function, "function", function)):  # a task has one
                value = function(*args, **kwargs)
            else:
                call = partial(function, *args, **kwargs)
                call = partial(_within, limit_ms, call, None) if limit_ms else call
                outcome, cancelled = await _in_thread(conductor, attempts, call)
                if cancelled and (outcome.error or inspect.isawaitable(outcome.value)):
                    raise cancelled
                value = outcome.unwrap()
            attempts.value = await _awaited(value, limit_ms)
        if attempts.error is not None:
            await conductor.answers()
        attempts.store()
    if cancelled:  # the work is done, and no retry of the run will repeat it
        raise cancelled


async def _awaited(value: Any, limit_ms: int | None) -> Any:
    if limit_ms and inspect.isawaitable(value):
        return await await_within(limit_ms, _awaited(value, None))
    while inspect.iscoroutine(value) or asyncio.isfuture(value):
        value = await value
    return value


async def _in_thread(
    conductor: Conductor, attempts: Attempts, call: Callable[[], Any]
) -> tuple[CallOutcome, asyncio.CancelledError | None]:
    """How a call in a thread has ended, and the error if the workflow's own code has cancelled it
    meanwhile. A thread cannot be stopped, so what follows a cancel waits for it a while."""
    loop, ended, outcomes = conductor.loop, asyncio.Event(), []

    def work() -> None:
        outcomes.append(capture(call))
        capture(close_connections)
        with suppress(RuntimeError):  # the loop was closed
            loop.call_soon_threadsafe(ended.set)

    # Not of a pool: its size would limit how many steps run at a time.
    threading.Thread(None, copy_context().run, "taskq-step", (work,), daemon=True).start()
    cancelled, timer = None, None
    try:
        while not ended.is_set():
            try:
                with _without_anyio() if cancelled else nullcontext():
                    await ended.wait()
            except asyncio.CancelledError as error:
                if conductor.is_stopping or isinstance(error, SoftTimeout):
                    raise
                attempts.interrupt()
                cancelled = error
                timer = timer or loop.call_later(conductor.undoing.wait_secs(), ended.set)
    finally:
        if timer is not None:
            timer.cancel()
    if not outcomes:
        conductor.undoing.overtake(attempts.name)
    return outcomes[0] if outcomes else CallOutcome(error=cancelled), cancelled


def _without_anyio() -> AbstractContextManager[Any]:
    """A cancelled scope of anyio would cancel the caller again in each round of the loop."""
    anyio = sys.modules.get("anyio")
    return nullcontext() if anyio is None else anyio.CancelScope(shield=True)


async def cancel_requested() -> None:
    """Inside the coroutine of a step: returns once a cancel is due that the step is not shielded
    from. It asks the cluster every second."""
    running = current_step.get(None)
    assert running is not None, "it is called inside a step"
    run = running.run
    while running.attempts.is_shielded or not run.cancel.turn:
        await asyncio.sleep(POLL_SECS_MAX)
        run.exchange.wait_in_place()
        run.exchange.wants_flush = run.exchange.wants_read = True
        if run.conductor is None:
            send_all(run)
        else:
            await run.conductor.answers()


# --- in both --------------------------------------------------------------------------------------


def _form(run: Run, function: object, returns: Any) -> Form:
    if not callable(function):
        text = f"function: must be a function, not {type(function).__name__}; do not call it"
        raise run.final(TypeError(text))
    if returns is UNSET:
        return form_of_result(run.codec.plain, function)
    return form_of_type(run.codec.plain, returns)


def _result(run: Run, stored: Step, form: Form, *, is_in_turn: bool = True) -> Any:
    if is_in_turn:
        run.steps.reach(stored.number)
    if stored.outcome != OK:
        if stored.value is not None:
            return corrected_value(run, stored, form)
        error = step_failed(stored.name, stored.error_type, stored.error)
        raise run.final(error, (stored.name,))
    if stored.kind == STEP and form.shape.converts:
        return result_value(run, stored, form)
    return run.steps.value(stored, form if stored.kind == STEP else Form(form.codec))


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
        found: R = _result(run, stored, form, is_in_turn=False)
        return found
    run.cancel.check(name, is_shielded=True)  # version 0.3.0 may have stored this place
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


def patched(name: str) -> bool:
    """Whether the workflow takes a way that a deploy has added to its code. It is False in a
    workflow that had passed this place before, and True in all others. Each workflow keeps its
    first answer for a name. Coroutines call it, too."""
    run = workflow_run("patched")
    answers = run.steps.patches
    run.steps.check_name(name)
    if name not in answers:
        note = name + PATCHED
        if (stored := run.steps.use(note, NOTE, True)) is not None:
            answers[name] = stored.value == b"true"
        else:
            answers[name] = not run.steps.is_replaying
            run.exchange.store(StepResult(note, NOTE, b"true" if answers[name] else b"false"))
    return answers[name]


def shield() -> AbstractContextManager[None]:
    """`with taskq.shield():` defers a [cancel](workflows.md#cancelling) until the block has ended.
    Children that begin in it are not cancelled. Coroutines use it, too."""
    return workflow_run("shield").cancel.shielded()
