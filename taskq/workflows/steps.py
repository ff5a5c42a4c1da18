"""What a workflow calls to do something once: `step`, `now`, `uuid`, `sleep`; `patched` and
`shield`, which say how its steps meet a deploy and a cancel; and `restart`.

`_step` is the shortest way to see what a step does. `coroutines/stepping.py` does the same for a
branch of a coroutine.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from datetime import datetime
from functools import partial
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar, cast, overload
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.submitting.keywords import documents, takes
from taskq.functions.context import state_of
from taskq.functions.hooks.django import connections_of_step
from taskq.functions.interruption import ThreadInterruption, call_within
from taskq.messages.steps import Restart, Step, StepResult
from taskq.workflows.blocking import blocking_run, exchange, send_all, wait
from taskq.workflows.coroutines.conductor import conductor_for, conductor_of
from taskq.workflows.coroutines.lookout import POLL_SECS_MAX
from taskq.workflows.coroutines.stepping import awaited_within, step_in_branch
from taskq.workflows.runs.attempts import OF_SEND, OF_WORKFLOW, Attempts, StepKeywords, StepOptions
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.history import NOTE, PATCHED, STEP
from taskq.workflows.runs.refused_sends import pass_failed_send
from taskq.workflows.runs.results import schema_of_step, step_value
from taskq.workflows.runs.run import Run, running_step, workflow_run
from taskq.workflows.runs.send_attempts import SendAttempts
from taskq.workflows.runs.values import UNSET, schema_of_type
from taskq.workflows.runs.waits import Sleep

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
    name = run.names.take(name, run.names.calls.describe(function, args, kwargs))
    if options.is_send:
        name = pass_failed_send(run, name)
    stored = run.steps.use(name, STEP, True)
    schema = schema_of_step(run, function, returns)
    # The shield of a replayed step matters only to a cancel.
    is_shielded = (stored is None or run.cancel.number > 0) and run.cancel.spares(name)
    if stored is None:
        kind = SendAttempts if options.is_send else Attempts
        attempts = kind(run, name, options, schema, is_shielded, returns is not UNSET)
        while stored is None:
            _begin(run, attempts)
            with connections_of_step(), attempts:
                attempts.check_lost_runs()
                if options.timeout:
                    call = partial(function, *args, **kwargs)
                    interruption = run.state.interruption or ThreadInterruption()
                    attempts.value = call_within(options.timeout, call, interruption)
                else:
                    attempts.value = function(*args, **kwargs)
            stored = _end(run, attempts)
    return step_value(run, stored, schema)


@_as_step
def step(name: str, function: Function, /, *args: Any, returns: Any = UNSET, **kwargs: Any) -> Any:
    """Calls `function(*args, **kwargs)` and stores its result under `name`. In later runs of the
    workflow it returns the stored result instead.

    The result is a copy, made by the function's return annotation or by the type `returns`. If the
    function raises an exception, the step is retried. Without a retry left, `step` raises
    StepFailed.

    `step.options(max_retries=, backoff=, backoff_max=, timeout=, retry_on=, give_up_on=)` returns
    the same function for steps with [options of their own](workflows-reference.md#failures).

    A name that [repeats](workflows-reference.md#repeated-names) is numbered.
    Raises TypeError if the result cannot be stored, and CancelRequested.
    """
    return _step(name, function, args, kwargs, returns, OF_WORKFLOW)


def send_step(name: str, send: Callable[..., bool], *args: Any) -> bool:
    """`step` for a function that sends a signal."""
    is_new: bool = _step(name, send, args, {}, UNSET, OF_SEND)
    return is_new


async def step_on_own_loop(
    name: str, function: Callable[[], Awaitable[Any]], options: StepOptions = OF_WORKFLOW
) -> Any:
    """`step` for a coroutine function, in a plain workflow that runs an event loop in its thread.
    That loop stands still while the cluster is asked. It differs from `_step` in the call, which is
    awaited, and in that it also notes the shield of a step that it replays."""
    run = blocking_run("step")
    name = run.names.take(name, run.names.calls.describe(function, (), {}))
    stored = run.steps.use(name, STEP, True)
    schema = schema_of_step(run, function, UNSET)
    is_shielded = run.cancel.spares(name)
    if stored is None:
        attempts = Attempts(run, name, options, schema, is_shielded)
        while stored is None:
            _begin(run, attempts)
            with connections_of_step(), attempts:
                attempts.check_lost_runs()
                attempts.value = await awaited_within(function(), options.timeout)
            stored = _end(run, attempts)
    return step_value(run, stored, schema)


def _begin(run: Run, attempts: Attempts) -> None:
    """Returns when the next attempt may begin. Raises CancelRequested and Suspended."""
    if attempts.backoff is not None:
        wait(run, attempts.backoff)
    run.prepare_step()
    exchange(run)
    if run.cancel.number:
        run.exchange.wants_read = run.exchange.is_behind
        exchange(run)
        is_spared = attempts.is_shielded or run.cancel.follows_lost_run
        run.cancel.check(attempts.name, is_shielded=is_spared)


def _end(run: Run, attempts: Attempts) -> Step | None:
    """Stores the outcome of an attempt. Returns None if another one follows."""
    exchange(run)  # after a failure, the reply tells whether a retry is left
    attempts.store()
    exchange(run)
    stored = None if attempts.backoff else attempts.stored()
    exchange(run)  # a host that `replays` has halted the run
    return stored


# --- in a coroutine -------------------------------------------------------------------------------


@_as_async_step
async def step_async(
    name: str, function: Function, /, *args: Any, returns: Any = UNSET, **kwargs: Any
) -> Any:
    """`step` for coroutines. A plain `function` runs in a thread."""
    return await step_in_branch(name, function, args, kwargs, returns, OF_WORKFLOW)


async def send_step_async(name: str, send: Callable[..., Awaitable[bool]], *args: Any) -> bool:
    """`send_step` for coroutines."""
    is_new: bool = await step_in_branch(name, send, args, {}, UNSET, OF_SEND)
    return is_new


async def cancel_requested() -> None:
    """Inside the coroutine of a step: returns once a cancel is due that the step is not shielded
    from. It asks the cluster every second."""
    running = running_step()
    assert running is not None, "it is called inside a step"
    run = running.run
    while running.attempts.is_shielded or not run.cancel.due_number:
        await real_sleep_async(POLL_SECS_MAX)
        run.exchange.wait_in_place()
        run.exchange.wants_flush = run.exchange.wants_read = True
        if conductor := conductor_for(run):
            await conductor.answers()
        else:
            send_all(run)


# --- in both --------------------------------------------------------------------------------------


def now(name: str) -> datetime:
    """The date and time in UTC, as a step: every run gets the same. Coroutines call it, too."""
    run = workflow_run("now")
    return constant(run, run.names.take(name), datetime, run.host.now, is_checked=True)


def uuid(name: str) -> UUID:
    """A random UUID, as a step: every run gets the same. Coroutines call it, too."""
    run = workflow_run("uuid")
    return constant(run, run.names.take(name), UUID, run.host.new_uuid, is_checked=True)


def constant(
    run: Run, name: str, kind: type[R], make: Callable[[], R], is_checked: bool = False
) -> R:
    """A step without effects. It is stored with the run's next command, before anything can
    depend on it."""
    stored, schema = run.steps.use(name, STEP, is_checked), schema_of_type(run.codec.plain, kind)
    if stored is not None:
        found: R = step_value(run, stored, schema, is_in_order=False)
        return found
    run.cancel.check(name, is_shielded=True)  # version 0.3.0 may have stored this place
    value = make()
    run.exchange.store(run.codec.result(name, STEP, schema.write(value)))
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


def restart(*args: Any, **kwargs: Any) -> NoReturn:
    """Ends the run, and starts the workflow anew with these arguments and without steps. It keeps
    its id, its output, and the signals that it has not read. Children that have not ended go on.
    If the app encrypts, the workflow uses its first key from then on, except for a child that was
    submitted in clear.

    Undos with `always` run first. Raises RuntimeError while any other undo is pending.
    Raises TypeError if the function does not take the arguments. If they are larger than a payload
    may be, the task becomes a dead letter with all its steps.
    """
    run = workflow_run("restart")
    if run.is_halted:
        raise Suspended
    run.cancel.check_restart()
    if run.cancel.is_raised and run.undos.log.pending:
        run.undos.check_swallowed_cancel()
        if run.undos.ending is not None:
            raise Suspended
    if pending := run.undos.log.ordinary:
        advice = "put the last step into `with taskq.commit():`, or declare it with always=True"
        raise run.final(RuntimeError(f"restart() would drop the undo {pending[0].name}; {advice}"))
    run.mailbox.check_replayed()
    try:
        payload = run.definition.payload(run.codec.plain, args, kwargs)
    except TypeError as error:
        raise run.final(error) from None
    context, read = run.context, run.mailbox.read_numbers()
    payload = run.codec.for_restart(payload, context, run.exchange.page)
    raise run.halt(Restart(state_of(context).task_id, context.token, payload, read))
