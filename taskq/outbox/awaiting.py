"""Notices an `add` on an async connection that is not awaited, and so writes no row in time.

Python's own warning appears once for each line and is often filtered. It does not appear at all if
the program takes the coroutine for a handle, and awaits it after the commit.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import weakref
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial, update_wrapper
from types import CodeType, CoroutineType
from typing import Any, TypeVar, cast

from taskq.warning import warn_once

_log = logging.getLogger("taskq.outbox")

# A call that has not been awaited after so long is reported.
_REPORT_AFTER_SECS = 5.0

Function = TypeVar("Function", bound=Callable[..., Any])


class _Watched(Coroutine[Any, Any, Any]):
    """Stands in for a coroutine. To cancel or to close it is not to forget it."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine
        self._code, self._line = _place_of_caller()
        self._is_late = False  # the caller has gone on without it
        self._is_settled = False  # started, or reported
        with suppress(RuntimeError):  # a caller that keeps it as a handle never lets it be deleted
            own, loop = weakref.ref(self), asyncio.get_running_loop()
            loop.call_later(_REPORT_AFTER_SECS, lambda: _report(own()))
            # A task that is made of it now, as by `gather`, begins in the first of these rounds.
            loop.call_soon(loop.call_soon, lambda: _note_late(own()))

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        """For `inspect.iscoroutine`."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_coroutine"), name)

    def _settled(self) -> Coroutine[Any, Any, Any]:
        self._is_settled = True
        return self._coroutine

    def _started(self) -> Coroutine[Any, Any, Any]:
        if self._is_late and not self._is_settled:
            warn_once(
                _log,
                f"outbox.add() at {self._code.co_filename}:{self._line} was not awaited at once."
                " Its row is only written now, and is lost unless a commit follows. Write"
                " `handle = await outbox.add(...)`.",
            )
        return self._settled()

    def __await__(self) -> Generator[Any, None, Any]:
        code, line = _place_of_caller()  # an empty transaction commits without a round of the loop
        self._is_late |= code is self._code and line > self._line
        return self._started().__await__()

    def send(self, value: Any) -> Any:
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
    if call is not None and not call._is_settled:
        call._is_settled = True
        _log.error(
            "outbox.add() at %s:%d was not awaited, so its task or signal is not in the"
            " transaction. The connection is async: write `await outbox.add(...)`.",
            *(call._code.co_filename, call._line),
        )


class _Watching(partial[Any]):
    """Unlike a plain wrapper, a partial is still a coroutine function to `inspect` and `mock`."""

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return _Watched(self.func(*args, **kwargs))


def must_be_awaited(function: Function) -> Function:
    """Watches the calls of a coroutine function."""
    return cast("Function", update_wrapper(_Watching(function), function))


def _place_of_caller() -> tuple[CodeType, int]:
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame.f_code, frame.f_lineno
