"""Accepts connections on the gRPC port, and passes their bytes on to the gRPC server.

    client --TCP--> the node's listening socket --> Relay --Unix socket--> gRPC server

grpcio cannot serve a socket that the gateway has inherited from its node. If grpcio opened the port
itself, another program could take the port while the gateway restarts, or share it through
SO_REUSEPORT. The gRPC server therefore listens on an abstract Unix socket, and refuses calls that
did not come through this relay. TLS passes through unchanged.
"""

import asyncio
import secrets
import socket
from collections.abc import Callable, Iterable
from typing import cast

from cluster.exposure import is_loopback

BACKLOG = 1024
# When one side closes, the other side has this long to read the remaining bytes.
LINGER_SECS = 5.0
# How many calls of one connection may read their request at the same time.
READ_COUNT_MAX = 4
_SCHEME = "unix-abstract:"


class _Side(asyncio.Protocol):
    """One of the two sockets of a relayed connection. Its data is forwarded to the `other` side."""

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
        # `close` first sends the buffered data, which never finishes if the peer stops reading.
        transport.close()
        if transport.get_write_buffer_size():
            asyncio.get_running_loop().call_later(LINGER_SECS, transport.abort)


class RelayedConnection(_Side):
    """The client's side of a relayed connection."""

    def __init__(self, relay: Relay) -> None:
        self.address = ""  # the client's "host:port"
        # Whether protected mode refuses all calls of this client.
        self.is_refused = False
        # True once a call has presented a valid API key, or if the client needs none.
        self.is_trusted = False
        # Callbacks that receive the size of each chunk of data from the client.
        self.meters: set[Callable[[int], None]] = set()
        # A call holds this while it reads its request, which bounds the connection's memory.
        self.reading = asyncio.Semaphore(READ_COUNT_MAX)
        self._relay = relay
        self._name = ""  # the Unix address under which the gRPC server sees this connection
        # Data that arrived before the connection to the server was made. None afterwards.
        self._early: list[bytes] | None = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        peer = transport.get_extra_info("peername")
        self.is_refused = self._relay.is_protected and not is_loopback(peer)
        self.is_trusted = not (self._relay.auth_enabled or self.is_refused)
        host, port, *_ = peer or ("unknown", 0)
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._name = self._relay.add(self)
        if self._name:
            self._joining = asyncio.create_task(self._join())
        else:  # the relay has reached its connection limit
            self.close()

    async def _join(self) -> None:
        """Connects to the gRPC server, and forwards the data that has arrived in the meantime."""
        server = _Side()
        server.other = self
        try:
            await self._relay.connect(self._name, server)
        except OSError:
            self.close()
            return
        early = self._early
        self._early = None
        self.other = server
        if self.transport.is_closing():
            server.transport.abort()
        elif early:
            self.transport.resume_reading()  # reading was paused when the early data arrived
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
        is_connected_to_server = self._early is None
        if is_connected_to_server:
            super().connection_lost(exc)

    def close(self) -> None:
        """Closes the connection immediately."""
        self.transport.abort()


class Relay:
    """Accepts the connections of the gRPC port, and keeps track of them.

    The gRPC server must listen on the address `self.target`.

    A connection is untrusted until it presents a valid API key. When `count_max()` connections are
    open, a new connection replaces the oldest untrusted connection. Clients without an API key
    therefore cannot lock out the others. Nor can the clients that are refused because the port
    `is_protected`.
    """

    def __init__(
        self, count_max: Callable[[], int], *, auth_enabled: bool, is_protected: bool = False
    ) -> None:
        self._name = f"taskq-grpc-{secrets.token_hex(8)}"
        self.target = _SCHEME + self._name
        self._count_max = count_max
        self.auth_enabled = auth_enabled
        self.is_protected = is_protected
        self._connections: dict[str, RelayedConnection] = {}  # the oldest first
        self._servers: list[asyncio.Server] = []

    async def start(self, listeners: Iterable[socket.socket]) -> None:
        """Starts accepting connections on the listening sockets."""
        loop = asyncio.get_running_loop()
        for listener in listeners:
            server = await loop.create_server(
                lambda: RelayedConnection(self), sock=listener, backlog=BACKLOG
            )
            self._servers.append(server)

    def close(self) -> None:
        """Stops accepting connections.

        Open connections continue until either side closes them.
        """
        for server in self._servers:
            server.close()

    async def drain(self, secs: float) -> None:
        """Waits up to `secs` seconds until the stopped server's last bytes have been forwarded."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + secs
        while self._connections and loop.time() < deadline:  # noqa: ASYNC110  # only at shutdown
            await asyncio.sleep(0.01)

    def connection_of(self, peer: str) -> RelayedConnection | None:
        """Returns the open connection that the gRPC server knows as `peer`, or None."""
        return self._connections.get(peer.removeprefix(_SCHEME))

    def add(self, connection: RelayedConnection) -> str:
        """Registers a new connection, and returns its unique name.

        Returns an empty string if the limit is reached and all open connections are trusted.
        """
        if len(self._connections) >= self._count_max():
            untrusted = (name for name, other in self._connections.items() if not other.is_trusted)
            oldest = next(untrusted, None)
            if oldest is None:
                return ""
            self._connections.pop(oldest).close()
        name = f"taskq-{secrets.token_hex(8)}"
        self._connections[name] = connection
        return name

    def remove(self, name: str) -> None:
        """Forgets a connection that has been closed."""
        self._connections.pop(name, None)

    async def connect(self, name: str, protocol: asyncio.Protocol) -> None:
        """Connects a protocol to the gRPC server, from the address `name`. Raises OSError."""
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.setblocking(False)
            # A leading NUL makes an address abstract, which means that it has no file.
            sock.bind(f"\0{name}")
            sock.connect(f"\0{self._name}")  # a Unix socket connects at once, or not at all
        except OSError:
            sock.close()
            raise
        await asyncio.get_running_loop().create_unix_connection(lambda: protocol, sock=sock)
