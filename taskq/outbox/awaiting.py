"""Notices an `add` on an async connection that is never awaited, and so writes no row.

Python's own warning appears once for each line, is often filtered, and does not stop the commit.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial, update_wrapper
from types import CoroutineType
from typing import Any, TypeVar, cast

from taskq.outbox.connections import is_async, library_of, unwrapped

_log = logging.getLogger("taskq.outbox")

Function = TypeVar("Function", bound=Callable[..., Any])


@dataclass
class _Call:
    """What has become of one call. It outlives the coroutine."""

    place: str
    is_started: bool = False
    is_discarded: bool = False

    def __str__(self) -> str:
        return (
            f"outbox.add() at {self.place} was not awaited, so its task or signal is not in the"
            " transaction. The connection is async: write `await outbox.add(...)`."
        )

    def check(self) -> None:
        """Runs before a commit. A call that is still held may be meant for a later transaction."""
        if self.is_discarded:
            raise RuntimeError(str(self))
        if not self.is_started:
            _log.warning("%s", self)


class _Watched(Coroutine[Any, Any, Any]):
    """Stands in for a coroutine. To cancel or to close it is not to forget it."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], call: _Call) -> None:
        self._coroutine, self._call = coroutine, call

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        """For `inspect.iscoroutine`."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_coroutine"), name)

    def _started(self) -> Coroutine[Any, Any, Any]:
        self._call.is_started = True
        return self._coroutine

    def __await__(self) -> Generator[Any, None, Any]:
        return self._started().__await__()

    def send(self, value: Any) -> Any:
        return self._started().send(value)

    def throw(self, *error: Any) -> Any:
        return self._started().throw(*error)

    def close(self) -> None:
        self._started().close()

    def __del__(self) -> None:
        if not self._call.is_started:
            self._call.is_discarded = True
            _log.error("%s", self._call)


class _Watching(partial[Any]):
    """Unlike a plain wrapper, a partial is still a coroutine function to `inspect` and `mock`."""

    def __call__(self, /, connection: Any, *args: Any, **kwargs: Any) -> Any:
        call = _Call(_place_of_caller())
        coroutine = _Watched(self.func(connection, *args, **kwargs), call)
        with suppress(TypeError):  # the coroutine raises it
            connection = unwrapped(connection)
            if library_of(connection) == "sqlalchemy" and is_async(connection):
                from taskq.contrib.sqlalchemy import check_before_commit

                check_before_commit(connection, call.check)
        return coroutine


def must_be_awaited(function: Function) -> Function:
    """Watches the calls of a coroutine function whose first argument is a connection."""
    return cast("Function", update_wrapper(_Watching(function), function))


def _place_of_caller() -> str:
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"
