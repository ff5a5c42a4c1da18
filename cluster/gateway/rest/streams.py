"""Sends streams of server-sent events, for queue events and for the output of tasks.

The gateway has a limited number of slots for long polls and streams, and each stream occupies one
slot. A stream ends early when its client disconnects, when its API key is revoked or gets different
rights, or when the node stops.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KeyCheck, Rights

EVENT_STREAM = "text/event-stream"
# How often an empty comment line is sent, so that proxies do not close a quiet connection.
QUIET_SECS = 15.0
# The first line of a stream. It tells a browser how many milliseconds to wait before reconnecting.
RETRY = b"retry: 1000\n"
HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}


def event_text(kind: str, data: bytes, event_id: str | None = None) -> bytes:
    """Encodes one server-sent event.

    `data` must not contain line breaks, which holds for compact JSON.
    """
    id_line = "" if event_id is None else f"id: {event_id}\n"
    return f"event: {kind}\n{id_line}data: ".encode() + data + b"\n\n"


async def wait_for_disconnect(receive: Receive) -> None:
    """Waits until the client has closed its connection."""
    while (await receive())["type"] != "http.disconnect":
        pass


class Streams:
    """Creates the streaming responses of one port.

    `stopping` is set when the node stops.
    """

    def __init__(self, keys: KeyCheck, stopping: asyncio.Event) -> None:
        self._keys = keys
        self._stopping = stopping

    def response(
        self,
        events: AsyncGenerator[bytes],
        caller: Caller,
        rights: Rights,
        slot: AbstractContextManager[None],
    ) -> Response:
        """Returns a response that streams `events`.

        Each item of `events` must consist of whole events. `slot` is entered for the duration of
        the stream, and raises Unavailable if no slot is free.
        """
        end_conditions = (self._stopping.wait, lambda: self._keys.until_changed(caller, rights))
        return _EventResponse(events, slot, *end_conditions)


class _EventResponse(Response):
    """Streams events until they run out, or until the client disconnects.

    `end_conditions` are async functions. The stream also ends as soon as one of them returns.
    """

    media_type = EVENT_STREAM

    def __init__(
        self,
        events: AsyncGenerator[bytes],
        slot: AbstractContextManager[None],
        *end_conditions: Callable[[], Awaitable[object]],
    ) -> None:
        self.status_code = 200
        self.init_headers(HEADERS)
        self._events = events
        self._slot = slot
        self._end_conditions = end_conditions
        self._sending = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with self._slot:
            await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
            work: list[Awaitable[object]] = [
                self._send_events(send),
                self._keep_alive(send),
                wait_for_disconnect(receive),
            ]
            work += [wait_for_end() for wait_for_end in self._end_conditions]
            tasks = [asyncio.ensure_future(awaitable) for awaitable in work]
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            for task in done:
                task.result()  # raises the task's exception, if any
            await send({"type": "http.response.body"})

    async def _send_events(self, send: Send) -> None:
        async with aclosing(self._events):
            async for data in self._events:
                await self._send(send, data)
                del data  # free the memory while waiting for the next event

    async def _keep_alive(self, send: Send) -> None:
        while True:
            await asyncio.sleep(QUIET_SECS)
            await self._send(send, b":\n\n")

    async def _send(self, send: Send, data: bytes) -> None:
        # Large data is sent in pieces, and a keep-alive comment must not get between them.
        async with self._sending:
            await send({"type": "http.response.body", "body": data, "more_body": True})


async def cancel_on_disconnect[Result](request: Request, call: Awaitable[Result]) -> Result:
    """Awaits `call`, and returns its result.

    If the client disconnects first, cancels the call and raises ClientDisconnect.
    """
    result = asyncio.ensure_future(call)
    disconnected = asyncio.ensure_future(wait_for_disconnect(request.receive))
    try:
        await asyncio.wait({result, disconnected}, return_when=asyncio.FIRST_COMPLETED)
        if disconnected.done():
            raise ClientDisconnect
        return result.result()
    finally:
        for task in (result, disconnected):
            task.cancel()
        await asyncio.gather(result, disconnected, return_exceptions=True)
