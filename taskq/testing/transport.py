"""Connects a client to the broker in memory. All code is the client's own, except that it opens no
socket."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.channel import Channel

# No connection is made to it, but a client needs a url, and shows it.
URL = "taskq://in-memory"


class BrokerEnd(NamedTuple):
    """The broker's end of a connection, made by `Broker.connect`. Any thread may call it."""

    receive: Callable[[bytes], None]  # bytes of the client
    lose: Callable[[], None]  # the client has hung up


# `Broker.connect`: opens a connection.
Connect = Callable[..., BrokerEnd]


class MemoryTransport(asyncio.Transport):
    """The client's end of a connection. The broker may answer from any thread. The protocol gets
    the answer on its own loop, and never from inside `write`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, connect: Connect
    ) -> None:
        super().__init__()
        self._loop = loop
        self._protocol = protocol
        self._arrived: deque[bytes | None] = deque()  # None: the broker hangs up
        self._closing = False
        self._lost = False
        self._line = connect(self._arrive, partial(self._arrive, None), loop.call_later)
        protocol.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Hands the bytes to the broker, which has carried them out when this returns."""
        if not self._closing:
            self._line.receive(bytes(data))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if not self._closing:
            self._closing = True
            self._line.lose()
            self._loop.call_soon(self._lose)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing: there is no buffer."""

    def get_write_buffer_size(self) -> int:
        return 0

    def _arrive(self, data: bytes | None) -> None:
        self._arrived.append(data)
        if len(self._arrived) == 1 and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._hand_over)

    def _hand_over(self) -> None:
        data = b""
        ended = False
        while self._arrived:
            chunk = self._arrived.popleft()
            ended = ended or chunk is None
            data += chunk or b""
        if data and not self._closing:
            self._protocol.data_received(data)
        if ended:
            self.abort()

    def _lose(self) -> None:
        if not self._lost:
            self._lost = True
            self._protocol.connection_lost(None)


def memory_channel(connect: Connect, timeout: Duration, name: str | None) -> Channel:
    """A client's channel whose links reach one broker in memory."""

    async def reach(make: Callable[[], Any]) -> None:
        MemoryTransport(asyncio.get_running_loop(), make(), connect)

    return Channel(URL, seconds_of(timeout, "timeout"), name, None, reach=reach)
