"""Accepts connections on the gRPC port, and passes their bytes on to the gRPC server.

    client --TCP--> the node's listening socket --> Relay --Unix socket--> gRPC server

The library cannot serve an inherited socket. If it opened the port itself, another program could
take the port while the gateway restarts, or share it through SO_REUSEPORT. So it listens on an
abstract Unix socket instead, and refuses calls that did not come through here. TLS passes through
unchanged.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Callable, Iterable
from typing import cast

BACKLOG = 1024
# How long the last bytes may wait for a side that does not read them. Seconds.
LINGER_SECS = 5.0
READ_COUNT_MAX = 4
_SCHEME = "unix-abstract:"


class _Side(asyncio.Protocol):
    """One socket of a connection. It writes what it receives to the other one."""

    transport: asyncio.Transport
    other: _Side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        transport = self.other.transport
        transport.close()
        if transport.get_write_buffer_size():
            asyncio.get_running_loop().call_later(LINGER_SECS, transport.abort)


class RelayedConnection(_Side):
    """A client's connection.

    `address`: the client's "host:port". `is_trusted`: a call on it had a valid API key, or the node
    needs none. Each of `meters` is called with the size of everything that the client sends.
    A call holds `reading` while it reads its message, which bounds the memory of a connection.
    """

    def __init__(self, relay: Relay, *, is_trusted: bool) -> None:
        self.address = ""
        self.is_trusted = is_trusted
        self.meters: set[Callable[[int], None]] = set()
        self.reading = asyncio.Semaphore(READ_COUNT_MAX)
        self._relay = relay
        self._name = ""
        self._early: list[bytes] | None = []  # received before the server was reached

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        host, port, *_ = transport.get_extra_info("peername") or ("unknown", 0)
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._name = self._relay.add(self)
        if self._name:
            self._joining = asyncio.create_task(self._join())
        else:
            self.close()

    async def _join(self) -> None:
        server = _Side()
        server.other = self
        try:
            await self._relay.connect(self._name, server)
        except OSError:
            self.close()
            return
        early, self._early, self.other = self._early, None, server
        if self.transport.is_closing():
            server.transport.abort()
        elif early:
            self.transport.resume_reading()
            self.data_received(b"".join(early))

    def data_received(self, data: bytes) -> None:
        if self._early is not None:
            self._early.append(data)
            self.transport.pause_reading()
            return
        for meter in tuple(self.meters):
            meter(len(data))
        super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._relay.remove(self._name)
        if self._early is None:
            super().connection_lost(exc)

    def close(self) -> None:
        """Hangs up at once."""
        self.transport.abort()


class Relay:
    """The open connections of the port. The gRPC server must listen on the address `target`.

    At `count_max()` connections, a new one replaces the oldest that is not trusted. So clients
    without a key cannot keep the others out.
    """

    def __init__(self, count_max: Callable[[], int], *, auth_enabled: bool) -> None:
        self._name = f"taskq-grpc-{secrets.token_hex(8)}"
        self.target = _SCHEME + self._name
        self._count_max = count_max
        self._auth_enabled = auth_enabled
        self._connections: dict[str, RelayedConnection] = {}  # the oldest first
        self._servers: list[asyncio.Server] = []

    async def start(self, listeners: Iterable[socket.socket]) -> None:
        """Accepts connections from now on."""
        loop = asyncio.get_running_loop()
        for listener in listeners:
            server = await loop.create_server(
                lambda: RelayedConnection(self, is_trusted=not self._auth_enabled),
                sock=listener,
                backlog=BACKLOG,
            )
            self._servers.append(server)

    def close(self) -> None:
        """Accepts no more connections. Open ones go on until either side ends them."""
        for server in self._servers:
            server.close()

    async def drain(self, secs: float) -> None:
        """Waits until the stopped server's last bytes have been passed on, at most so long."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + secs
        while self._connections and loop.time() < deadline:  # noqa: ASYNC110  # once, at the end
            await asyncio.sleep(0.01)

    def connection_of(self, peer: str) -> RelayedConnection | None:
        """The connection that the gRPC server knows as `peer`; None if it is not an open one."""
        return self._connections.get(peer.removeprefix(_SCHEME))

    def add(self, connection: RelayedConnection) -> str:
        """Counts a new connection. Returns its name, which is empty if there is no room."""
        if len(self._connections) >= self._count_max():
            strangers = (name for name, one in self._connections.items() if not one.is_trusted)
            if (oldest := next(strangers, None)) is None:
                return ""
            self._connections.pop(oldest).close()
        name = f"taskq-{secrets.token_hex(8)}"
        self._connections[name] = connection
        return name

    def remove(self, name: str) -> None:
        """A connection has ended."""
        self._connections.pop(name, None)

    async def connect(self, name: str, protocol: asyncio.Protocol) -> None:
        """Connects a protocol to the gRPC server, from the address `name`. Raises OSError."""
        end = socket.socket(socket.AF_UNIX)
        try:
            end.setblocking(False)
            end.bind(f"\0{name}")
            end.connect(f"\0{self._name}")  # a Unix socket connects at once, or not at all
        except OSError:
            end.close()
            raise
        await asyncio.get_running_loop().create_unix_connection(lambda: protocol, sock=end)
