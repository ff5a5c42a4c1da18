"""Detects a missing `await` on `outbox.add` with an async connection.

Without the `await`, the row is not written before the transaction commits, and the task is lost.
Python's own warning is not enough. It appears only once for each line, and is often filtered.

A program may also mistake the coroutine for a task's handle, and await the coroutine after the
commit. Python gives no warning at all in that case.
"""

import asyncio
import logging
import sys
import weakref
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial, update_wrapper
from types import CodeType, CoroutineType
from typing import Any, cast

from taskq.warning import warn_once

_log = logging.getLogger("taskq.outbox")

# A call is reported if it has not been awaited after this long.
_REPORT_AFTER_SECS = 5.0


class _Watched(Coroutine[Any, Any, Any]):
    """Wraps a coroutine, and logs a message if it is awaited late or never.

    Cancelling or closing the coroutine is deliberate, so that is not reported.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine
        self._code, self._line = _place_of_caller()
        # Whether the caller has continued without awaiting the coroutine.
        self._is_late = False
        # Whether the coroutine was started, closed or already reported.
        self._is_settled = False
        with suppress(RuntimeError):  # There may be no running event loop.
            loop = asyncio.get_running_loop()
            weak_self = weakref.ref(self)
            # `__del__` is not enough, because the caller may keep a reference to this object.
            loop.call_later(_REPORT_AFTER_SECS, lambda: _report(weak_self()))
            # Mark the call as late after two iterations of the loop. One would be too few, because
            # `asyncio.gather` wraps the coroutine in a task, which needs one iteration to start.
            loop.call_soon(loop.call_soon, lambda: _note_late(weak_self()))

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        """Makes `inspect.iscoroutine` accept this object."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        # `object.__getattribute__` avoids endless recursion if `_coroutine` is not set.
        return getattr(object.__getattribute__(self, "_coroutine"), name)

    def _settled(self) -> Coroutine[Any, Any, Any]:
        """Prevents further reports, and returns the wrapped coroutine."""
        self._is_settled = True
        return self._coroutine

    def _started(self) -> Coroutine[Any, Any, Any]:
        """Warns if the coroutine is being started late, and returns the wrapped coroutine."""
        if self._is_late and not self._is_settled:
            warn_once(
                _log,
                f"outbox.add() at {self._code.co_filename}:{self._line} was not awaited at once."
                " Its row is only written now, and is lost unless a commit follows. Write"
                " `handle = await outbox.add(...)`.",
            )
        return self._settled()

    def __await__(self) -> Generator[Any, None, Any]:
        # Counting loop iterations can miss a late `await`, because an empty transaction commits
        # without yielding to the loop. So an `await` on a later line than the call also counts as
        # late.
        code, line = _place_of_caller()
        if code is self._code and line > self._line:
            self._is_late = True
        return self._started().__await__()

    def send(self, value: object) -> Any:
        return self._started().send(value)

    def throw(self, *error: Any) -> Any:
        return self._settled().throw(*error)

    def close(self) -> None:
        self._settled().close()

    def __del__(self) -> None:
        _report(self)


def _note_late(call: _Watched | None) -> None:
    if call is not None:
        call._is_late = True


def _report(call: _Watched | None) -> None:
    """Logs an error if the call has still not been awaited."""
    if call is not None and not call._is_settled:
        call._is_settled = True
        _log.error(
            "outbox.add() at %s:%d was not awaited, so its task or signal is not in the"
            " transaction. The connection is async: write `await outbox.add(...)`.",
            call._code.co_filename,
            call._line,
        )


class _Watching(partial[Any]):
    """Wraps a coroutine function so that its calls return `_Watched` objects.

    It subclasses `partial` so that `inspect` and `mock` still recognize a coroutine function.
    """

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return _Watched(self.func(*args, **kwargs))


def must_be_awaited[Function: Callable[..., Any]](function: Function) -> Function:
    """Decorates a coroutine function, so that calls that are not awaited at once are logged."""
    return cast("Function", update_wrapper(_Watching(function), function))


def _place_of_caller() -> tuple[CodeType, int]:
    """Returns the code object and the line number of the nearest caller outside this package."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame.f_code, frame.f_lineno
