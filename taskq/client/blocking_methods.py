"""Makes the methods of a blocking class from those of its asyncio core, `self.core`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from taskq.client.network.channel import Channel
from taskq.client.pipeline.block import wait_for_pipeline
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout, call_stall_timeout

# Records asked for at once by listings.
PAGE_COUNT = 500

P = ParamSpec("P")
Reply = TypeVar("Reply")
Shown = TypeVar("Shown")
Core = TypeVar("Core")
Method = TypeVar("Method", bound=Callable[..., Any])


def blocking(
    method: Callable[Concatenate[Core, P], Coroutine[Any, Any, Reply]],
    stall: Callable[..., StallTimeout] = call_stall_timeout,
) -> Callable[Concatenate[Any, P], Reply]:
    """A method of a blocking class that runs `method` of its asyncio core and waits. `stall`
    gets the client's time-out, and the call's `timeout` and `wait`."""
    timeout_of = _timeout_reader(method)

    @functools.wraps(method)
    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Reply:
        waiting = (kwargs["wait"],) if "wait" in kwargs else ()
        channel = _channel_of(self.core)
        allowed = stall(channel.timeout, timeout_of(args, kwargs), *waiting)
        wait_for_pipeline(channel)
        return loop_thread().run(method(self.core, *args, **kwargs), allowed)

    return waits


def documented_as(twin: Callable[..., Any]) -> Callable[[Method], Method]:
    """Gives a blocking method that is written out the docstring of its asyncio twin."""

    def describe(method: Method) -> Method:
        method.__doc__ = twin.__doc__
        return method

    return describe


def run_for(core: Any, coroutine: Coroutine[Any, Any, Reply]) -> Reply:
    """Runs a coroutine of `core` that takes no `timeout`, and waits."""
    channel = _channel_of(core)
    try:
        wait_for_pipeline(channel)
    except BaseException:
        coroutine.close()
        raise
    return loop_thread().run(coroutine, StallTimeout(channel.timeout))


def _channel_of(core: Any) -> Channel:
    """That of an `AsyncClient`, or of the one that `core` sends through."""
    channel: Channel = getattr(core, "_client", core).channel
    return channel


def _timeout_reader(method: Callable[..., Any]) -> Callable[[Any, Any], Any]:
    """A function that finds `timeout` among the arguments of a call, without `self`."""
    parameters = inspect.signature(method).parameters.values()
    names = [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD][1:]
    if "timeout" not in names:
        return lambda _, kwargs: kwargs.get("timeout")
    position = names.index("timeout")
    return lambda args, kwargs: args[position] if position < len(args) else kwargs.get("timeout")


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
    reply_of = blocking(method)

    @functools.wraps(method)
    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Shown:
        return convert(self, reply_of(self, *args, **kwargs))

    return _returning(waits, convert.__annotations__["return"])


def iterating(
    method: Callable[Concatenate[Core, P], AsyncIterator[Reply]],
) -> Callable[Concatenate[Any, P], Iterator[Reply]]:
    """A generator of the values that `method` yields. They are fetched in pieces."""
    timeout_of = _timeout_reader(method)

    @functools.wraps(method)
    def iterates(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Reply]:
        source = method(self.core, *args, **kwargs)
        channel = _channel_of(self.core)
        allowed = call_stall_timeout(channel.timeout, timeout_of(args, kwargs))
        wait_for_pipeline(channel)
        while piece := loop_thread().run(_piece(source), allowed):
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
