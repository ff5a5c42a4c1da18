"""Connects a client to the in-memory test broker without a socket.

Only the asyncio transport is replaced. The rest of the client is the same code as in production.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.channel import Channel

# A client needs a URL to display. Nothing ever connects to this address.
URL = "taskq://in-memory"


class BrokerEnd(NamedTuple):
    """The broker's end of a connection, as returned by `Broker.connect`. It is thread-safe."""

    # Passes bytes from the client to the broker.
    receive: Callable[[bytes], None]
    # Tells the broker that the client has disconnected.
    lose: Callable[[], None]


# The type of `Broker.connect`.
Connect = Callable[..., BrokerEnd]


class MemoryTransport(asyncio.Transport):
    """The client's end of an in-memory connection.

    The broker may reply from any thread. Replies are delivered to the protocol on its own event
    loop, and never from inside `write`.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, connect: Connect
    ) -> None:
        super().__init__()
        self._loop = loop
        self._protocol = protocol
        # The undelivered data from the broker. An item of None means that the broker has hung up.
        self._arrived: deque[bytes | None] = deque()
        self._closing = False
        self._lost = False
        self._broker_end = connect(self._arrive, partial(self._arrive, None), loop.call_later)
        protocol.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Passes the bytes to the broker, which processes them before this method returns."""
        if not self._closing:
            self._broker_end.receive(bytes(data))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if not self._closing:
            self._closing = True
            self._broker_end.lose()
            self._loop.call_soon(self._lose)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing: there is no buffer."""

    def get_write_buffer_size(self) -> int:
        return 0

    def _arrive(self, data: bytes | None) -> None:
        """Queues data from the broker, and schedules its delivery. Any thread may call this."""
        self._arrived.append(data)
        # If the queue already had items, their delivery is scheduled and will include this item.
        if len(self._arrived) == 1 and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._hand_over)

    def _hand_over(self) -> None:
        """Delivers all the queued data to the protocol."""
        data = b""
        ended = False
        while self._arrived:
            chunk = self._arrived.popleft()
            if chunk is None:
                ended = True
            else:
                data += chunk
        if data and not self._closing:
            self._protocol.data_received(data)
        if ended:
            self.abort()

    def _lose(self) -> None:
        if not self._lost:
            self._lost = True
            self._protocol.connection_lost(None)


def memory_channel(connect: Connect, timeout: Duration, name: str | None) -> Channel:
    """Returns a client channel that opens its connections with `connect` instead of TCP."""

    async def reach(protocol_factory: Callable[[], Any]) -> None:
        MemoryTransport(asyncio.get_running_loop(), protocol_factory(), connect)

    return Channel(URL, seconds_of(timeout, "timeout"), name, None, reach=reach)
