"""The base class of the async client, and the adapters that make its methods blocking.

Every client operation is written once, as a coroutine. The coroutine runs in the caller's thread,
so the program's callbacks run there too, and warnings point to the calling line. Only the network
requests must run on the event loop that owns the connection. For a blocking `Client`, that loop is
in a background thread. `on_loop` runs requests on the loop, in a way that depends on the caller:

    caller                          example              `on_loop`
    a coroutine on that loop        AsyncClient.status   awaits the request directly
    a coroutine on another loop     Task.submit_async    awaits the background thread
    a plain function                Client.status        blocks on the background thread

In the last case the coroutine never suspends. `finish` can therefore run it to its end without an
event loop, and `blocking` uses that to build the methods of `Client`.

A `Core` records which kind of caller it serves. The original object serves coroutines on the
connection's loop. `for_caller` makes shallow copies for the other two kinds of callers.

Client coroutines must follow one rule: await only `call`, `pages`, `on_loop`, and other coroutines
that follow this rule. Put code that needs asyncio, such as `send` or `asyncio.gather`, into a
function, and pass that function to `on_loop`.
"""

import asyncio
import functools
import inspect
import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from enum import Enum, auto
from types import FunctionType, GenericAlias
from typing import Any, Concatenate, get_args

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.channel import Channel
from taskq.client.pipeline import current_pipeline
from taskq.client.runtime import eager
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import ProtocolError
from taskq.primitives.signatures import set_signature, signature_of

# Sends a request, and returns its reply.
type Send = Callable[[Any], Awaitable[Any]]

# The number of records that a listing requests per page.
PAGE_COUNT = 500


class Caller(Enum):
    """Where the code that uses a core runs."""

    OWN_LOOP = auto()  # In a coroutine on the loop that owns the connection.
    OTHER_LOOP = auto()  # In a coroutine on another loop.
    THREAD = auto()  # In a plain function, which may block.


class Core:
    """Sends requests through a channel. `AsyncClient` adds a method for each request."""

    channel: Channel
    _caller = Caller.OWN_LOOP
    _original: Any = None  # In a copy from `for_caller`, the object that was copied.

    async def call(self, command: Any, timeout: Duration | None = None) -> Any:
        """Sends any command of the protocol, and returns the reply."""
        return await request(self, command, timeout)

    def send(
        self, command: Any, timeout: Duration | None = None, **options: Any
    ) -> asyncio.Future[Any]:
        """Sends a command, and immediately returns a future for the reply.

        This allows many requests to be in progress at once. `options` go to `Channel.send`.
        """
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        return self.channel.send(command, seconds, **options)

    def pages(self, command: Any, limit: int | None = None) -> AsyncIterator[list[Any]]:
        """Iterates over the pages of a listing command, and stops after `limit` records."""
        return _Pages(self, command, math.inf if limit is None else limit)


class _Pages(AsyncIterator[list[Any]]):
    """Fetches a listing page by page.

    This is not an async generator, because asyncio closes those when their event loop ends. An
    iteration may outlive the caller's loop.
    """

    def __init__(self, core: Core, command: Any, limit: float) -> None:
        self._core = core
        self._command = command  # The request for the next page.
        self._remaining = limit  # How many more records to return. It may be infinite.

    async def __anext__(self) -> list[Any]:
        if self._remaining <= 0:
            raise StopAsyncIteration
        count = int(min(self._remaining, PAGE_COUNT))
        records, after = await self._core.call(self._command._replace(limit=count))
        page: list[Any] = records[: int(min(self._remaining, len(records)))]
        if after is None:
            self._remaining = 0
        else:
            self._remaining -= len(records)
        if self._remaining > 0:
            self._command = next_page(self._command, after)
        return page

    async def aclose(self) -> None:
        """Stops the iteration, like the `aclose` of an async generator."""
        self._remaining = 0


class ClientPart:
    """The base class for a group of related operations, such as `client.maps`."""

    def __init__(self, client: Core) -> None:
        self._client = client


def next_page[Value](command: Value, after: object) -> Value:
    """Returns a copy of a listing command that continues at the cursor `after`."""
    listing: Any = command
    if after == listing.after:
        raise ProtocolError("a listing returned the same cursor twice")
    return listing._replace(after=after)  # type: ignore[no-any-return]


# --- from the caller to the loop ------------------------------------------------------------------


def for_caller[Owner](core: Owner, caller: Caller) -> Owner:
    """Adapts a `Core` or a `ClientPart` to a kind of caller.

    `Caller.OWN_LOOP` gets the original core. Other callers get a copy that shares its channel.
    """
    if isinstance(core, ClientPart):
        return _copy(core, _client=for_caller(core._client, caller))
    source: Any = core  # The same object, with a looser type.
    if source._caller is caller:
        return core
    original: Owner = source._original or core
    if caller is Caller.OWN_LOOP:
        return original

    async def call(command: object, timeout: Duration | None = None) -> Any:
        """Replaces `call` in the copy, and runs the original's `call` on the connection's loop.

        A user may have overridden `call` with code that needs asyncio.
        """
        adapted = for_caller(source, caller)
        seconds = timeout_seconds(adapted, timeout)
        return await on_loop(adapted, lambda loop_core: loop_core.call(command, timeout), seconds)

    return _copy(original, _caller=caller, _original=original, call=call)


def _copy[Value](value: Value, **changes: object) -> Value:
    """Returns a shallow copy of an object, with some attributes replaced."""
    duplicate = object.__new__(type(value))  # `copy.copy` would fail while Python shuts down.
    vars(duplicate).update(vars(value), **changes)
    return duplicate


def blocks(core: Core) -> bool:
    """Returns whether the caller is a plain function, whose thread may block."""
    return core._caller is Caller.THREAD


def timeout_seconds(core: Core, timeout: Duration | None) -> float:
    """Returns `timeout` in seconds, or the client's default timeout if it is None.

    Raises TypeError or ValueError if it is invalid.
    """
    return core.channel.timeout if timeout is None else seconds_of(timeout, "timeout")


async def request(
    core: Core, command: object, timeout: Duration | None = None, **options: Any
) -> Any:
    """Sends a command like `Core.call`, and passes the keyword arguments to `Channel.send`."""
    if eager.is_on():
        again = functools.partial(request, core, command, timeout, **options)
        return await eager.run_after(core.channel, again, blocks(core))
    if core._caller is Caller.OWN_LOOP:
        return await core.send(command, timeout, **options)
    # The node may hold a long poll for `wait` seconds, in addition to the timeout.
    seconds = timeout_seconds(core, timeout) + options.get("wait", 0.0)
    return await on_loop(
        core, lambda loop_core: loop_core.send(command, timeout, **options), seconds
    )


async def on_loop[C: "Core", Value](
    core: C, work: Callable[[C], Awaitable[Value]], seconds: float
) -> Value:
    """Runs `work(core)` on the loop that owns the connection, and returns its result.

    If the caller is inside `with client.pipeline():`, its pending submits are sent first.

    `seconds` is the timeout of the requests that `work` sends. Those requests time out by
    themselves, unless the loop has stopped responding. This function uses `seconds` only to give
    up on such a stalled loop.
    """
    if eager.is_on():
        again = functools.partial(on_loop, core, work, seconds)
        reply: Value = await eager.run_after(core.channel, again, blocks(core))
        return reply
    if core._caller is Caller.OWN_LOOP:
        return await work(core)

    async def run() -> Value:
        return await work(for_caller(core, Caller.OWN_LOOP))

    await after_pipeline(core)
    return await switch(core, run(), StallTimeout(seconds))


async def after_pipeline(core: Core, deadline: float | None = None) -> None:
    """Waits for the pending submits of the caller's pipeline, so that no request overtakes them.

    Raises TimeoutError when `time.monotonic()` reaches `deadline`.
    """
    if core._caller is Caller.OWN_LOOP:
        return
    pipeline = current_pipeline(core.channel)
    if pipeline is None:
        return
    wait = pipeline.wait_for(pipeline.is_done, deadline)
    if wait is not None:
        coroutine, stall = wait
        await switch(core, coroutine, stall)


async def switch[Value](
    core: Core, coroutine: Coroutine[Any, Any, Value], stall: StallTimeout
) -> Value:
    """Runs a coroutine on the loop that owns the connection, without waiting for a pipeline."""
    if core._caller is Caller.OWN_LOOP:
        return await coroutine
    if blocks(core):
        return loop_thread().run(coroutine, stall)
    return await loop_thread().run_async(coroutine, stall)


# --- blocking wrappers ----------------------------------------------------------------------------


def finish[Value](awaitable: Awaitable[Value]) -> Value:
    """Runs a coroutine to its end without an event loop, and returns its result.

    The coroutine must never suspend, so it must use a core for `Caller.THREAD`.
    """
    try:
        awaitable.__await__().send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("a coroutine of the blocking face has used asyncio outside of on_loop")


def thread_core(wrapper: Any) -> Any:
    """Returns the `core` of a blocking object such as `Client`, adapted to blocking calls."""
    return for_caller(wrapper.core, Caller.THREAD)


def blocking[Owner, **P, Value](
    method: Callable[Concatenate[Owner, P], Coroutine[Any, Any, Value]],
) -> Callable[Concatenate[Any, P], Value]:
    """Turns an async method into a blocking method for a class that has a `core` attribute."""

    def wrapper(self: object, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        return finish(method(thread_core(self), *args, **kwargs))

    return described_as(method, wrapper)


def iterating[Owner, **P, Value](
    method: Callable[Concatenate[Owner, P], AsyncIterator[Value]],
) -> Callable[Concatenate[Any, P], Iterator[Value]]:
    """Turns an async generator method into a blocking generator method, like `blocking`."""

    def wrapper(self: object, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Value]:
        values = method(thread_core(self), *args, **kwargs)
        # If an event loop runs in this thread, asyncio's hooks would register `values` at the first
        # `anext`, and would close `values` when the loop ends. A blocking iterator may outlive that
        # loop, so the hooks are turned off for the first `anext`.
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

    (yielded,) = get_args(signature_of(method).return_annotation)
    return described_as(method, wrapper, GenericAlias(Iterator, yielded))


def described_as[Value](method: Any, function: Value, returns: object = None) -> Value:
    """Gives a blocking function the name, docstring, signature and source of `method`."""
    wrapper: Any = functools.update_wrapper(function, method)  # type: ignore[arg-type]
    signature = signature_of(method)
    if returns is not None:
        signature = signature.replace(return_annotation=returns)
    set_signature(wrapper, signature)
    # `update_wrapper` has set `__wrapped__` to `method`, which would make `unittest.mock` treat the
    # blocking method as async. The attribute must stay, for `get_type_hints` and `getsource`. So
    # point it at a plain function that has the globals and source location of `method`.
    source = inspect.unwrap(method).__code__
    code = wrapper.__code__.replace(
        co_filename=source.co_filename, co_firstlineno=source.co_firstlineno
    )
    wrapper.__wrapped__ = FunctionType(code, method.__globals__, closure=wrapper.__closure__)
    return function
