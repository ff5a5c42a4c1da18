"""What all streams of server-sent events share: their form, their bounds and their end.

A stream holds a place among the waiting calls. It ends when its client hangs up, when its key is
revoked or gets other rights, and when the node stops.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing
from typing import Any

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KeyCheck, Rights

EVENT_STREAM = "text/event-stream"
# A comment is sent so often, so that proxies keep a quiet connection.
QUIET_SECS = 15.0
# The first line of a stream: how many milliseconds a browser waits before it connects again.
RETRY = b"retry: 1000\n"
HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}


def event_text(kind: str, data: bytes, event_id: str | None = None) -> bytes:
    """One event. `data` is JSON, which escapes the line ends of its texts."""
    where = "" if event_id is None else f"id: {event_id}\n"
    return f"event: {kind}\n{where}data: ".encode() + data + b"\n\n"


async def hung_up(receive: Receive) -> None:
    """Returns when the client has closed its connection."""
    while (await receive())["type"] != "http.disconnect":
        pass


class Streams:
    """Makes the streams of one port. `stopping` is set when the node stops."""

    def __init__(self, keys: KeyCheck, stopping: asyncio.Event) -> None:
        self._keys = keys
        self._stopping = stopping

    def response(
        self,
        events: AsyncGenerator[bytes, None],
        caller: Caller,
        rights: Rights,
        place: AbstractContextManager[None],
    ) -> Response:
        """An answer that sends `events`, each item of which ends where an event does. Sending it
        raises Unavailable if there is no `place`."""
        ends = (self._stopping.wait, lambda: self._keys.until_changed(caller, rights))
        return _EventResponse(events, place, *ends)


class _EventResponse(Response):
    media_type = EVENT_STREAM

    def __init__(
        self,
        events: AsyncGenerator[bytes, None],
        place: AbstractContextManager[None],
        *ends: Callable[[], Awaitable[object]],
    ) -> None:
        self.status_code = 200
        self.init_headers(HEADERS)
        self._events = events
        self._place = place
        self._ends = ends
        self._sending = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with self._place:
            await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
            work = [self._pass_on(send), self._keep_alive(send), hung_up(receive)]
            tasks = [asyncio.ensure_future(one) for one in (*work, *(end() for end in self._ends))]
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            for task in done:
                task.result()
            await send({"type": "http.response.body"})

    async def _pass_on(self, send: Send) -> None:
        async with aclosing(self._events):
            async for data in self._events:
                await self._send(send, data)
                del data  # it is no longer counted while the next is awaited

    async def _keep_alive(self, send: Send) -> None:
        while True:
            await asyncio.sleep(QUIET_SECS)
            await self._send(send, b":\n\n")

    async def _send(self, send: Send, data: bytes) -> None:
        async with self._sending:  # large data goes in pieces
            await send({"type": "http.response.body", "body": data, "more_body": True})


async def unless_gone(request: Request, call: Any) -> Any:
    """What the call gives, unless the client hangs up before. Then the call is cancelled."""
    answer = asyncio.ensure_future(call)
    gone = asyncio.ensure_future(hung_up(request.receive))
    try:
        await asyncio.wait({answer, gone}, return_when=asyncio.FIRST_COMPLETED)
        if gone.done():
            raise ClientDisconnect
        return answer.result()
    finally:
        for task in (answer, gone):
            task.cancel()
        await asyncio.gather(answer, gone, return_exceptions=True)
