"""Exposes the in-memory test broker on a local TCP port, for programs that connect by URL."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import cast

from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.testing.transport import BrokerEnd, Connect

HOST = "127.0.0.1"


class LoopbackPort:
    """A TCP server on `port` of 127.0.0.1, or on any free port. Its address is in `url`.

    It runs on the background event loop that blocking clients share. `connect` is `Broker.connect`.
    """

    def __init__(self, connect: Connect, port: int = 0) -> None:
        self._connect = connect
        self._connections: set[_PortConnection] = set()
        self._server = loop_thread().run(self._listen(port))
        _, port = self._server.sockets[0].getsockname()
        self.url = f"taskq://{HOST}:{port}"

    async def _listen(self, port: int) -> asyncio.Server:
        loop = asyncio.get_running_loop()
        protocol_factory = partial(_PortConnection, loop, self._connect, self._connections)
        return await loop.create_server(protocol_factory, HOST, port)

    def close(self) -> None:
        """Closes the port and its connections."""
        loop_thread().run(self._close())

    async def _close(self) -> None:
        self._server.close()
        for connection in tuple(self._connections):
            connection.hang_up()
        await real_sleep_async(0)  # Transports close their sockets in the loop's next iteration.


class _PortConnection(asyncio.Protocol):
    """Relays bytes between one TCP connection and the broker."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        connect: Connect,
        open_connections: set[_PortConnection],
    ) -> None:
        self._loop = loop
        self._connect = connect
        self._open_connections = open_connections
        self._broker_end: BrokerEnd | None = None
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._open_connections.add(self)
        # The broker may reply from any thread, but the transport must be used on its own loop.
        on_loop: Callable[..., object] = self._loop.call_soon_threadsafe
        self._broker_end = self._connect(
            partial(on_loop, self._transport.write),
            partial(on_loop, self._transport.close),
            self._loop.call_later,
            ends_pauses=True,
        )

    def data_received(self, data: bytes) -> None:
        assert self._broker_end is not None
        self._broker_end.receive(data)

    def connection_lost(self, exc: Exception | None) -> None:
        assert self._broker_end is not None
        self._open_connections.discard(self)
        self._broker_end.lose()

    def hang_up(self) -> None:
        """Closes the connection. This must be called on the event loop."""
        assert self._transport is not None
        self._transport.close()
