"""Makes the methods of a blocking class from those of its asyncio core, `self.core`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from taskq.client.loop_thread import loop_thread

# Records asked for at once by listings.
PAGE_COUNT = 500

P = ParamSpec("P")
Reply = TypeVar("Reply")
Shown = TypeVar("Shown")
Core = TypeVar("Core")


def blocking(
    method: Callable[Concatenate[Core, P], Coroutine[Any, Any, Reply]],
) -> Callable[Concatenate[Any, P], Reply]:
    """A method of a blocking class that runs `method` of its asyncio core and waits."""

    @functools.wraps(method)
    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Reply:
        return loop_thread().run(method(self.core, *args, **kwargs))

    return waits


def _returning(function: Callable[P, Shown], kind: str) -> Callable[P, Shown]:
    """Sets the return type that editors and `help` show: that of the blocking method."""
    function.__annotations__ = {**function.__annotations__, "return": kind}
    signature = inspect.signature(function)
    function.__signature__ = signature.replace(return_annotation=kind)  # type: ignore[attr-defined]
    return function


def converting(
    method: Callable[Concatenate[Core, P], Coroutine[Any, Any, Reply]],
    convert: Callable[[Any, Reply], Shown],
) -> Callable[Concatenate[Any, P], Shown]:
    """Like `blocking`, but the method returns `convert(self, reply)`."""

    @functools.wraps(method)
    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Shown:
        return convert(self, loop_thread().run(method(self.core, *args, **kwargs)))

    return _returning(waits, convert.__annotations__["return"])


def iterating(
    method: Callable[Concatenate[Core, P], AsyncIterator[Reply]],
) -> Callable[Concatenate[Any, P], Iterator[Reply]]:
    """A generator of the values that `method` yields. They are fetched in pieces."""

    @functools.wraps(method)
    def iterates(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Reply]:
        source = method(self.core, *args, **kwargs)
        while piece := loop_thread().run(_piece(source)):
            yield from piece

    kind = iterates.__annotations__["return"].removeprefix("Async")
    return _returning(iterates, kind)


async def _piece(source: AsyncIterator[Reply]) -> list[Reply]:
    piece = []
    async for value in source:
        piece.append(value)
        if len(piece) == PAGE_COUNT:
            break
    return piece
