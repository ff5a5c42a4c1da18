"""Drives the run of a plain function, in that function's thread."""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Callable
from types import CoroutineType
from typing import Any

from taskq.client.current_run import current_workflow
from taskq.client.runtime.loop_thread import Bell
from taskq.functions.context import current_step
from taskq.functions.function import LOOK_SECS
from taskq.workflows.errors import Suspended
from taskq.workflows.run import Run
from taskq.workflows.waits import Need


def workflow_run(caller: str) -> Run:
    """The run whose code calls `caller`. Raises RuntimeError outside of such code."""
    run: Run | None = current_workflow.get(None)
    if run is not None:
        return run
    step = current_step.get(None)
    if step is None:
        place = "a function with @app.workflow, and not in threads that it starts"
        raise RuntimeError(f"{caller}() works only in {place}")
    text = f"{caller}() cannot be called inside the step {step.name!r}; call it in the workflow"
    raise step.run.final(RuntimeError(text))


def blocking_run(caller: str, instead: str = "") -> Run:
    """The same, for a `caller` that would block an event loop."""
    run: Run | None = current_workflow.get(None)
    if run is not None and run.thread_id == get_ident():
        return run
    run = workflow_run(caller)
    if run.conductor is None:
        text = f"{caller}() works only in the workflow's own thread; use children, or asyncio"
    else:
        text = f"{caller}() would block a coroutine; await {instead or f'{caller}_async(...)'}"
    raise run.final(RuntimeError(text))


def drive(run: Run, function: Callable[[], Any]) -> Any:
    """Calls the function of a workflow. Returns what it has returned, or raises what `outcome`
    raises. If that is a coroutine, it returns one that goes on with the run."""
    value, error = None, None
    token, run.thread_id = current_workflow.set(run), get_ident()
    try:
        exchange(run)
        value = function()
    except BaseException as raised:  # noqa: BLE001 - raised again, unless the run has halted
        error = raised
    finally:
        current_workflow.reset(token)
    if type(value) is CoroutineType:
        from taskq.workflows.conductor import Conductor

        return Conductor(run).drive(lambda: value)
    run.conclude(error)
    send_all(run)
    return outcome(run, value, error)


def outcome(run: Run, value: Any, error: BaseException | None) -> Any:
    """Returns or raises what the hooks around a concluded run get."""
    report = run.last_command()
    if run.failure is not None:
        raise run.failure
    if report is not None and not getattr(report, "cancelled", False):
        raise Suspended
    if error is not None:
        raise error
    return value


def exchange(run: Run) -> None:
    """Sends what the run requests. Raises Suspended if it has halted."""
    send_all(run)
    if run.is_halted:
        raise Suspended


def send_all(run: Run) -> None:
    """The same, also for a run that has halted."""
    try:
        while (command := run.exchange.request()) is not None:
            run.exchange.answered(command, _ask(run, command))
    except BaseException as error:  # noqa: BLE001 - a time limit; it is the run's failure
        run.exchange.cut_off(error)


def _ask(run: Run, command: Any) -> Any:
    replies: list[Any] = []
    bell = Bell()

    def done(reply: Any) -> None:
        replies.append(reply)
        bell.ring()

    run.host.send(command, done)
    while not replies:
        bell.wait(LOOK_SECS)
    return replies[0]


def wait(run: Run, need: Need) -> Any:
    """What a wait returns or raises. Suspends the run if it has no result yet."""
    if run.is_halted:
        raise Suspended
    need.begin(run)
    while not (number := need.number(run)):
        if run.exchange.is_behind:
            run.exchange.wants_read = True
        elif need.is_cancelled(run):
            break
        else:
            run.suspend([need])
        exchange(run)
    return need.end(run, number)
