"""The soft time limit of a run: an exception that the function may catch, and then go on.

The limit travels in a header. The cluster knows nothing of it, and older workers ignore it.
"""

from __future__ import annotations

import asyncio
import functools
import queue
import sys
import threading
import types
from collections.abc import Callable, Coroutine, Generator, Mapping
from typing import Any

from taskq.functions.interruption import Interruption
from taskq.limits import DURATION_MS_MAX

# Milliseconds; 0 takes the task's own limit away.
SOFT_TIMEOUT_HEADER = "taskq-soft-timeout-ms"


class SoftTimeout(Exception):
    """Raised inside a task's function, once, when its `soft_timeout` is over.

    The function may catch it, save its work and return a result. Otherwise the run fails as with
    any exception. A coroutine gets it at the `await` where it waits.
    """

    __module__ = "taskq"  # as people import it


class _Cancelling(SoftTimeout, asyncio.CancelledError):
    """What a coroutine gets: locks and task groups clean up only after a CancelledError."""


def soft_limit_ms(headers: Mapping[str, str], default_ms: int) -> int:
    """The limit of a run; 0 for none."""
    text = headers.get(SOFT_TIMEOUT_HEADER, "")
    return min(int(text), DURATION_MS_MAX) if text.isdecimal() else default_ms


def call_within(limit_ms: int, call: Callable[[], Any], interruption: Interruption) -> Any:
    """Calls a plain function. A call that has ended is not interrupted any more."""
    # Says that the call begins, then that it has ended. Not a Timer: its locks are Python code,
    # which the exception could leave half done.
    steps: queue.SimpleQueue[None] = queue.SimpleQueue()

    def watch() -> None:
        steps.get()
        try:
            steps.get(timeout=min(limit_ms / 1000, threading.TIMEOUT_MAX))
        except queue.Empty:
            interruption.warn(SoftTimeout, _text(limit_ms))

    watcher = threading.Thread(target=watch, name="taskq-soft-limit", daemon=True)
    watcher.start()
    try:
        steps.put(None)
        return call()
    finally:
        steps.put(None)
        watcher.join()


async def await_within(limit_ms: int, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Awaits a coroutine."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    due = False
    if sys.version_info < (3, 13):
        _mend_task_groups()

    def expire() -> None:
        nonlocal due
        due = task.cancel()

    def replace(error: BaseException) -> BaseException:
        nonlocal due
        if not (due and isinstance(error, asyncio.CancelledError)):
            return error
        due = False
        # If somebody else has cancelled as well, that counts.
        return error if task.uncancel() else _Cancelling(_text(limit_ms))

    timer = task.get_loop().call_later(limit_ms / 1000, expire)
    try:
        return await _replacing(coroutine, replace)
    except _Cancelling as error:
        raise SoftTimeout(*error.args).with_traceback(error.__traceback__) from None
    finally:
        timer.cancel()


@functools.cache
def _mend_task_groups() -> None:
    """Before Python 3.13, a TaskGroup takes a subclass of CancelledError for a failure, and wraps
    it in an ExceptionGroup, which `except SoftTimeout` misses. This changes that for ours alone."""
    leave = asyncio.TaskGroup.__aexit__

    @functools.wraps(leave)
    def leaving(group: asyncio.TaskGroup, kind: Any, error: Any, trace: Any) -> Any:
        return leave(group, asyncio.CancelledError if kind is _Cancelling else kind, error, trace)

    asyncio.TaskGroup.__aexit__ = leaving  # type: ignore[assignment]


@types.coroutine
def _replacing(
    coroutine: Coroutine[Any, Any, Any], replace: Callable[[BaseException], BaseException]
) -> Generator[Any, Any, Any]:
    """`await coroutine`, but exceptions from the event loop go through `replace`."""
    thrown: BaseException | None = None
    while True:
        try:
            awaited = coroutine.send(None) if thrown is None else coroutine.throw(thrown)
        except StopIteration as end:
            return end.value
        try:
            thrown = None
            yield awaited
        except BaseException as error:  # noqa: BLE001 - passed on to the coroutine
            thrown = replace(error)


def _text(limit_ms: int) -> str:
    return f"the soft time limit of {limit_ms / 1000:g} s was exceeded"
