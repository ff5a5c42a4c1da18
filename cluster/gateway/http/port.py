"""Serves an ASGI application on the listening sockets that the gateway inherits from its node.

The server is built on the h11 parser, because existing ASGI servers lack three limits. They do not
limit how long a request takes to arrive, how long a response takes to be read, or how much data is
parsed at once. Adding these limits to such a server would mean using its private classes. taskq
would then have to pin the version of a package that users' applications also depend on.
"""

import asyncio
import socket
from functools import partial
from typing import Any

from starlette.types import ASGIApp

from cluster.gateway.http.connection import HttpConnection, PortState
from cluster.gateway.upstream.context import Context

HANDSHAKE_SECS = 10.0
BACKLOG = 1024
# How long the requests in progress may take to finish when the node stops.
FINISH_SECS = 1.0
# How long it may then take to send a 503 for each request that did not finish.
LAST_SECS = 0.5


class HttpInterface:
    """Accepts connections for `application`, with TLS if the node has certificates.

    When the certificates change, the asyncio servers are recreated on the same sockets. Open
    connections continue, and no incoming connection is lost.
    """

    def __init__(self, context: Context, application: ASGIApp) -> None:
        self._listeners = [socket.socket(fileno=number) for number in context.settings.rest]
        self._certificates = context.certificates
        self._files = context.files
        self._servers: list[asyncio.Server] = []
        self._state = PortState(
            application, context.settings.api, lambda: context.broker.waiting_count
        )

    async def start(self) -> None:
        """Starts accepting connections, and watches the certificate files for changes."""
        await self._listen()
        if self._certificates is not None:
            # Unusable files are ignored here, because the node's process already logs them.
            self._certificates.follow(self._files, self._renew)

    async def _listen(self) -> None:
        """Replaces the asyncio servers with new ones that use the current certificates."""
        loop = asyncio.get_running_loop()
        tls: dict[str, Any] = {}
        if self._certificates is not None:
            tls = {"ssl": self._certificates.server, "ssl_handshake_timeout": HANDSHAKE_SECS}
        for server in self._servers:
            server.close()
        self._servers = []
        for listener in self._listeners:
            # Closing a server closes its socket, so each server gets a duplicate of the listener.
            server = await loop.create_server(
                partial(HttpConnection, self._state), sock=listener.dup(), backlog=BACKLOG, **tls
            )
            self._servers.append(server)

    def _renew(self) -> None:
        asyncio.get_running_loop().create_task(self._listen())

    async def stop(self) -> None:
        """Closes the port and its connections.

        Requests that do not finish within `FINISH_SECS` are cancelled, and get a 503 response.
        """
        for server in self._servers:
            server.close()
        for listener in self._listeners:
            listener.close()
        for connection in list(self._state.connections):
            connection.stop()
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=FINISH_SECS)
        late = set(self._state.tasks)
        for task in late:
            task.cancel()
        if late:
            await asyncio.wait(late, timeout=LAST_SECS)
