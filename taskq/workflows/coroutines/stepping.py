"""A step in a branch of a coroutine: its attempts, and its replay.

A step waits for the conductor twice: before each attempt, until all stored results are handed out,
and after the last one, until its own result is the next in order. In between, its function runs
outside of turns (`detours.py`), side by side with those of other branches.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple

from taskq.functions.hooks.around import CallOutcome, capture, is_coroutine
from taskq.functions.hooks.django import close_connections, replace_broken_connections
from taskq.functions.interruption import SoftTimeout, ThreadInterruption, await_within, call_within
from taskq.messages.steps import Step
from taskq.workflows.coroutines.branches import InOrder, Stepping, current_branch
from taskq.workflows.coroutines.conductor import Conductor, conductor_of
from taskq.workflows.coroutines.detours import Detour
from taskq.workflows.coroutines.interruptions import await_noted_timeout, repeat_interruption
from taskq.workflows.coroutines.step_threads import awaiting_threads
from taskq.workflows.coroutines.watched_threads import WatchedCall
from taskq.workflows.runs.attempts import Attempts, StepOptions
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.history import LAST, STEP, Interrupted
from taskq.workflows.runs.refused_sends import pass_failed_send
from taskq.workflows.runs.results import schema_of_step, step_value
from taskq.workflows.runs.send_attempts import SendAttempts
from taskq.workflows.runs.values import UNSET

Function = Callable[..., Any]


class _Call(NamedTuple):
    """The function of a step, with its arguments."""

    function: Function
    args: Any
    kwargs: Any


async def step_in_branch(
    name: str, function: Function, args: Any, kwargs: Any, returns: Any, options: StepOptions
) -> Any:
    """`step_async` with these options."""
    conductor = conductor_of("step_async")
    run = conductor.run
    name = run.names.take(name, run.names.calls.describe(function, args, kwargs))
    if run.is_halted:
        await conductor.check()
    if options.is_send:
        name = pass_failed_send(run, name)
    stored = run.steps.use(name, STEP, True)
    schema = schema_of_step(run, function, returns)
    is_shielded = run.cancel.spares(name)
    is_interrupted = name in run.history.interruptions
    branch = current_branch.get()
    branch.last_step = name
    if stored is not None and not is_interrupted and conductor.has_no_order:
        return step_value(run, stored, schema)
    conductor.ticks.name_timeouts(name)
    branch.step, branch.called_at = name, next(conductor.undoing.clock)
    detour = Detour(conductor, name)
    try:
        if stored is None and not is_interrupted:
            kind = SendAttempts if options.is_send else Attempts
            attempts = kind(run, name, options, schema, is_shielded, returns is not UNSET)
            call = _Call(function, args, kwargs)
            stored = await _new_step(conductor, attempts, detour, call)
        else:
            branch.stepping = Stepping.BEGUN
            wait = partial(_stored_step, conductor, name, stored)
            stored = await detour.repeat(wait, has_result=stored is not None)
    except asyncio.CancelledError as error:
        if not conductor.is_stopping:
            conductor.uncaught.interrupted(branch, error)
        raise
    finally:
        branch.step, branch.stepping = "", Stepping.NOT_BEGUN
    return step_value(run, stored, schema)


async def _stored_step(conductor: Conductor, name: str, stored: Step | None) -> Step:
    """Waits for the place at which the step has ended in an earlier run."""
    if stored is None or name in conductor.run.history.interruptions:
        await repeat_interruption(conductor, name)
    await conductor.wait(InOrder(name, stored.number))
    return stored


async def _new_step(conductor: Conductor, attempts: Attempts, detour: Detour, call: _Call) -> Step:
    name = attempts.name
    if conductor.run.history.later_timers:
        await await_noted_timeout(conductor)
    try:
        while True:
            # An earlier run may have crashed while the function was outlasting a cancellation.
            await detour.repeat(partial(_await_attempt, conductor, attempts), has_result=False)
            await _attempt(conductor, attempts, detour, call)
            await conductor.exchange()
            if attempts.backoff is None:
                stored = attempts.stored()
                await conductor.check()
                # A pending timer may wait: a result is ahead of every new tick.
                if not conductor.is_alone or conductor.turns.has_callbacks:
                    await conductor.wait(InOrder(name, stored.number))
                return stored
    except asyncio.CancelledError:
        if not conductor.is_stopping:
            attempts.interrupt(Interrupted(after=conductor.position))
            conductor.undoing.interrupted(current_branch.get())
        raise


async def _await_attempt(conductor: Conductor, attempts: Attempts) -> None:
    if attempts.backoff is not None:
        current_branch.get().stepping = Stepping.BACKING_OFF
        await conductor.wait(attempts.backoff)
    await _begin(conductor, attempts.name, is_shielded=attempts.is_shielded)


async def _begin(conductor: Conductor, name: str, *, is_shielded: bool) -> None:
    """Returns when an attempt of a step may begin. Raises CancelRequested."""
    run, cancel = conductor.run, conductor.run.cancel
    branch, is_undo = current_branch.get(), name in cancel.undos
    if cancel.follows_lost_run:
        is_shielded, branch.stepping = True, Stepping.BEGUN
    is_due = cancel.ends(name, 0, is_shielded=True)  # an earlier run has raised it here
    while True:
        if is_due or not conductor.has_no_order or conductor.undoing.lingering:
            await conductor.wait(InOrder(name, LAST, is_shielded=is_shielded))  # raises the cancel
            if is_undo or not is_shielded:
                await conductor.undoing.give_way(is_shielded=is_undo)
            if is_undo and name not in cancel.undos:  # the cancel has come, and it is a fallback
                await conductor.undoing.give_way(is_shielded=False)
        run.steps.keep_interruptions()
        run.prepare_step()
        await conductor.exchange()
        if not is_shielded and cancel.due_number:
            cancel.forget_point()  # all stored results have been handed out
        if not (is_due := not is_shielded and bool(cancel.due_number)):
            branch.stepping = Stepping.BEGUN
            return


async def _attempt(conductor: Conductor, attempts: Attempts, detour: Detour, call: _Call) -> None:
    replace_broken_connections()
    with conductor.working():
        await detour.perform(_call_function(conductor, attempts, call))
        if attempts.error is not None:
            await conductor.answers()
        attempts.store()


async def _call_function(conductor: Conductor, attempts: Attempts, call: _Call) -> None:
    """Leaves the function's value or error in `attempts`."""
    (function, args, kwargs), limit_ms = call, attempts.options.timeout
    with current_branch.get().working(), attempts, awaiting_threads(conductor):
        attempts.check_lost_runs()
        if is_coroutine(getattr(function, "function", function)):  # a task has one
            value = function(*args, **kwargs)
        else:
            work = partial(function, *args, **kwargs)
            work = partial(_within, limit_ms, work) if limit_ms else work
            value = await _in_thread(conductor, attempts, work)
        attempts.value = await awaited_within(value, limit_ms)


def _within(limit_ms: int, call: Callable[[], Any]) -> Any:
    return call_within(limit_ms, call, ThreadInterruption())  # made in the thread that it stops


async def awaited_within(value: Any, limit_ms: int | None) -> Any:
    """The result of what a step's function has returned, which may have to be awaited."""
    if limit_ms and inspect.isawaitable(value):
        return await await_within(limit_ms, awaited_within(value, None))
    while inspect.iscoroutine(value) or asyncio.isfuture(value):
        value = await value
    return value


async def _in_thread(conductor: Conductor, attempts: Attempts, call: Callable[[], Any]) -> Any:
    """Returns or raises what a call in a thread does."""
    loop = conductor.loop
    ended: asyncio.Future[CallOutcome] = loop.create_future()
    watched = WatchedCall()

    def work() -> None:
        outcome = capture(partial(watched.run, call))
        close_connections()
        with suppress(RuntimeError):  # the loop was closed
            loop.call_soon_threadsafe(ended.set_result, outcome)

    # Not of a pool: its size would limit how many steps run at a time.
    threading.Thread(None, copy_context().run, "taskq-step", (work,), daemon=True).start()
    try:
        await asyncio.wait([ended])
    except asyncio.CancelledError as error:
        if not (conductor.is_stopping or isinstance(error, SoftTimeout)):
            _linger(conductor, attempts, ended)
        raise
    return ended.result().unwrap()


def _linger(conductor: Conductor, attempts: Attempts, ended: asyncio.Future[CallOutcome]) -> None:
    """The code has cancelled a step, whose thread cannot be stopped. The code goes on at once, as
    it will in a replay. Its undo and the end of the run wait for the thread a while.
    Declared undos wait for as long as it takes (`step_threads.py`)."""
    undoing, working = conductor.undoing, ExitStack()
    working.enter_context(conductor.working())
    undoing.lingering[attempts.name] = current_branch.get()

    def end(_: object = None) -> None:
        timer.cancel()
        with working, suppress(Suspended):
            if undoing.lingering.pop(attempts.name, None) is None or conductor.is_stopping:
                return
            if not ended.done():
                undoing.overtake(attempts.name)
                return
            attempts.value, error = ended.result()
            is_done = error is None and not inspect.isawaitable(attempts.value)
            if is_done and not conductor.run.host.replays:  # a test's replay must time out again
                attempts.store()  # the work is done, and no retry of the run will repeat it

    timer = conductor.ticks.clock.call_later(undoing.wait_secs(), end)
    ended.add_done_callback(end)
