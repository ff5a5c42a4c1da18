"""The core of all clients, and how callers outside its event loop use it.

Every operation is written once, as a coroutine. Its code runs where it was called, so it may call
the program's callbacks and warn at the program's line. Only its requests need the event loop that
owns the connection, and `on_loop` takes them there:

    the caller is                   for example         `on_loop`
    a coroutine on that loop        AsyncClient.status  awaits
    a coroutine on another loop     Task.submit_async   awaits the shared loop's thread
    a plain function                Client.status       blocks for the shared loop's thread

For a plain function, `on_loop` blocks instead of suspending, so the coroutine runs to its end in
one step, without an event loop. `blocking` makes a method that does that.

A core knows its kind of caller. For the last two kinds, `for_caller` makes a shallow copy, whose
`call` passes the original's `call` to `on_loop`.

There is one rule for such coroutines: await only `call`, `pages`, `on_loop`, and other coroutines
that keep this rule. Code that needs asyncio itself, such as `send` or `asyncio.gather`, goes into
the coroutine that `on_loop` takes.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from enum import Enum, auto
from types import FunctionType
from typing import Any, Concatenate, ParamSpec, TypeVar

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.channel import Channel
from taskq.client.pipeline import current_pipeline
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ProtocolError

# Records that a listing asks for at once.
PAGE_COUNT = 500

P = ParamSpec("P")
Value = TypeVar("Value")
Shown = TypeVar("Shown")
Owner = TypeVar("Owner")
C = TypeVar("C", bound="Core")


class Caller(Enum):
    """Where the code that uses a core runs."""

    OWN_LOOP = auto()
    OTHER_LOOP = auto()
    THREAD = auto()


class Core:
    """Sends requests through a channel. `AsyncClient` adds a method for each request."""

    channel: Channel
    _caller = Caller.OWN_LOOP
    _original: Any = None  # set in the copies that `for_caller` makes

    async def call(self, command: Any, timeout: Duration | None = None) -> Any:
        """Sends any command of the registry and returns its reply. The other methods use it."""
        return await request(self, command, timeout)

    def send(
        self, command: Any, timeout: Duration | None = None, **how: Any
    ) -> asyncio.Future[Any]:
        """Like `call`, but returns the future at once, so that many requests can be under way.

        `how`: see `Channel.send`.
        """
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        return self.channel.send(command, seconds, **how)

    def pages(self, command: Any, limit: int | None = None) -> AsyncIterator[list[Any]]:
        """The pages of a listing command as the node sends them, at most `limit` records."""
        return _Pages(self, command, math.inf if limit is None else limit)


class _Pages(AsyncIterator[list[Any]]):
    """Not a generator, because an event loop would adopt that; see `iterating`."""

    def __init__(self, core: Core, command: Any, rest: float) -> None:
        self._core, self._command, self._rest = core, command, rest

    async def __anext__(self) -> list[Any]:
        if self._rest <= 0:
            raise StopAsyncIteration
        count = int(min(self._rest, PAGE_COUNT))
        records, after = await self._core.call(self._command._replace(limit=count))
        page: list[Any] = records[: int(min(self._rest, len(records)))]
        self._rest = 0 if after is None else self._rest - len(records)
        if self._rest > 0:
            self._command = next_page(self._command, after)
        return page

    async def aclose(self) -> None:
        """Ends the listing, as that of a generator would."""
        self._rest = 0


class ClientPart:
    """The operations on one subject, such as `client.maps`."""

    def __init__(self, client: Core) -> None:
        self._client = client


def next_page(command: Value, after: Any) -> Value:
    """The request for the page behind a cursor."""
    same: Any = command
    if after == same.after:
        raise ProtocolError("a listing returned the same cursor twice")
    return same._replace(after=after)  # type: ignore[no-any-return]


# --- from the caller to the loop ------------------------------------------------------------------


def for_caller(core: Owner, caller: Caller) -> Owner:
    """A `Core` or a `ClientPart` for this caller: the original on its own loop, and elsewhere a
    copy that shares the channel."""
    if isinstance(core, ClientPart):
        return _copy(core, _client=for_caller(core._client, caller))
    given: Any = core
    if given._caller is caller:
        return core
    original: Owner = given._original or core
    if caller is Caller.OWN_LOOP:
        return original

    async def call(command: Any, timeout: Duration | None = None) -> Any:
        """A program may have wrapped `call` in code that needs asyncio, so it runs on the loop."""
        outside = for_caller(given, caller)
        seconds = deadline_of(outside, timeout)
        return await on_loop(outside, lambda own: own.call(command, timeout), seconds)

    return _copy(original, _caller=caller, _original=original, call=call)


def _copy(value: Value, **changes: Any) -> Value:
    made = object.__new__(type(value))  # `copy` fails while Python shuts down
    vars(made).update(vars(value), **changes)
    return made


def blocks(core: Core) -> bool:
    """Whether the caller is a plain function, whose thread may wait."""
    return core._caller is Caller.THREAD


def deadline_of(core: Core, timeout: Duration | None) -> float:
    """The seconds that a request may take. Raises TypeError or ValueError."""
    return core.channel.timeout if timeout is None else seconds_of(timeout, "timeout")


async def request(core: Core, command: Any, timeout: Duration | None = None, **how: Any) -> Any:
    """`Core.call` with the further arguments of `Channel.send`."""
    if core._caller is Caller.OWN_LOOP:
        return await core.send(command, timeout, **how)
    seconds = deadline_of(core, timeout) + how.get("wait", 0.0)
    return await on_loop(core, lambda own: own.send(command, timeout, **how), seconds)


async def on_loop(core: C, work: Callable[[C], Awaitable[Value]], deadline: float) -> Value:
    """Awaits `work(core)` on the loop that owns the connection, after the submits of the caller's
    pipeline. `deadline` is that of the work's requests. The loop keeps it; the caller needs it only
    to give up if that loop has stalled."""
    if core._caller is Caller.OWN_LOOP:
        return await work(core)

    async def run() -> Value:
        return await work(for_caller(core, Caller.OWN_LOOP))

    await after_pipeline(core)
    return await switch(core, run(), StallTimeout(deadline))


async def after_pipeline(core: Core, deadline: float | None = None) -> None:
    """Waits for the submits of the caller's pipeline, which no other request may overtake. Raises
    TimeoutError at the `deadline`, a time of `time.monotonic`."""
    pipeline = None if core._caller is Caller.OWN_LOOP else current_pipeline(core.channel)
    if pipeline is not None and (wait := pipeline.wait_for(pipeline.is_done, deadline)):
        await switch(core, *wait)


async def switch(core: Core, coroutine: Coroutine[Any, Any, Value], stall: StallTimeout) -> Value:
    """Runs a coroutine on the loop that owns the connection, without waiting for a pipeline."""
    if core._caller is Caller.OWN_LOOP:
        return await coroutine
    if blocks(core):
        return loop_thread().run(coroutine, stall)
    return await loop_thread().run_async(coroutine, stall)


# --- the blocking face ----------------------------------------------------------------------------


def finish(awaitable: Awaitable[Value]) -> Value:
    """The result of a coroutine whose core is for `Caller.THREAD`."""
    try:
        awaitable.__await__().send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("a coroutine of the blocking face has used asyncio outside of on_loop")


def thread_core(face: Any) -> Any:
    """The `core` of a blocking object, for a call in this thread."""
    return for_caller(face.core, Caller.THREAD)


def through_call(client: Any) -> Any:
    """Like `thread_core`, but requests pass `Client.call`, where a subclass can watch them. It is
    for the methods that were released that way: a subclass may use the others inside `call`."""

    async def call(command: Any, timeout: Duration | None = None) -> Any:
        return client.call(command, timeout)

    return _copy(thread_core(client), call=call)


def blocking(
    method: Callable[Concatenate[Owner, P], Coroutine[Any, Any, Value]],
    core_of: Callable[[Any], Any] = thread_core,
) -> Callable[Concatenate[Any, P], Value]:
    """The blocking form of a coroutine function, as a method of an object with a `core`."""

    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        return finish(method(core_of(self), *args, **kwargs))

    return described_as(method, waits)


def converting(
    method: Callable[Concatenate[Owner, P], Coroutine[Any, Any, Value]],
    convert: Callable[[Any, Value], Shown],
) -> Callable[Concatenate[Any, P], Shown]:
    """Like `blocking`, but the method returns `convert(self, value)`."""

    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Shown:
        return convert(self, finish(method(thread_core(self), *args, **kwargs)))

    return described_as(method, waits, convert.__annotations__["return"])


def iterating(
    method: Callable[Concatenate[Owner, P], AsyncIterator[Value]],
    core_of: Callable[[Any], Any] = thread_core,
) -> Callable[Concatenate[Any, P], Iterator[Value]]:
    """Like `blocking`, for a method that yields values."""

    def iterates(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Value]:
        values = method(core_of(self), *args, **kwargs)
        # An event loop that runs in this thread adopts an async generator at its first `anext`, and
        # closes it when the loop ends. A blocking iterator may outlive that loop.
        hooks = sys.get_asyncgen_hooks()
        try:
            sys.set_asyncgen_hooks(None, None)
            first = anext(values)
        finally:
            sys.set_asyncgen_hooks(*hooks)
        with suppress(StopAsyncIteration):
            yield finish(first)
            while True:
                yield finish(anext(values))

    return described_as(method, iterates, method.__annotations__["return"].removeprefix("Async"))


def described_as(method: Any, function: Value, returns: str = "") -> Value:
    """Gives a blocking function the name, docstring, signature and source of `method`."""
    made: Any = functools.update_wrapper(function, method)  # type: ignore[arg-type]
    returns = returns or method.__annotations__["return"]
    made.__annotations__ = {**method.__annotations__, "return": returns}
    made.__signature__ = inspect.signature(method).replace(return_annotation=returns)
    # `get_type_hints` and `getsource` look at what is wrapped, but `mock` would take a wrapped
    # coroutine function for a sign that the method is async. So a plain function stands in for it.
    source = inspect.unwrap(method).__code__
    code = made.__code__.replace(
        co_filename=source.co_filename, co_firstlineno=source.co_firstlineno
    )
    made.__wrapped__ = FunctionType(code, method.__globals__, closure=made.__closure__)
    return function
