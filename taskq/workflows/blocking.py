"""Drives the run of a plain function, in that function's thread.

A plain function has one thing to do at a time. So each request blocks until its reply is there, and
a wait without a result suspends the run, unless it lingers. `Suspended` unwinds the function.
"""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Callable
from types import CoroutineType
from typing import Any

from taskq.client.runtime.current_run import current_workflow
from taskq.workflows.coroutines.conductor import Conductor
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.host import ask
from taskq.workflows.runs.linger import try_to_linger
from taskq.workflows.runs.run import Run, running_workflow, workflow_run
from taskq.workflows.runs.waits import Waitable


def blocking_run(caller: str, instead: str = "") -> Run:
    """`workflow_run` for a `caller` that would block an event loop."""
    run = running_workflow()
    if run is not None and run.thread_id == get_ident():
        return run
    run = workflow_run(caller)
    if run.conductor is None:
        text = f"{caller}() works only in the workflow's own thread; use children, or asyncio"
    else:
        text = f"{caller}() would block a coroutine; await {instead or f'{caller}_async(...)'}"
    raise run.final(RuntimeError(text))


def drive(run: Run, function: Callable[[], Any]) -> Any:
    """Calls the function of a workflow. Returns what it has returned, or raises what
    `Run.outcome` raises. If that is a coroutine, it returns one that goes on with the run."""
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
        return Conductor(run).drive(lambda: value)
    run.conclude(error)
    send_all(run)
    return run.outcome(value, error)


def exchange(run: Run) -> None:
    """Sends what the run requests. Raises Suspended if it has halted."""
    send_all(run)
    if run.is_halted:
        raise Suspended


def send_all(run: Run) -> None:
    """The same, also for a run that has halted."""
    try:
        while (command := run.exchange.request()) is not None:
            run.exchange.answered(command, ask(run.host, command))
    except BaseException as error:  # noqa: BLE001 - a time limit; it is the run's failure
        run.exchange.cut_off(error)


def wait(run: Run, waitable: Waitable) -> Any:
    """What a wait returns or raises. Suspends the run if it has no result yet."""
    if run.is_halted:
        raise Suspended
    waitable.begin(run)
    while not (number := waitable.number(run)):
        if run.exchange.is_behind:
            run.exchange.wants_read = True
        elif waitable.is_cancelled(run):
            break
        elif not try_to_linger(run, [waitable]):
            run.suspend([waitable])
        exchange(run)
    return waitable.end(run, number)
