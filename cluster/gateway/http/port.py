"""Serves an application on sockets that are open already, with TLS if the node has certificates.

When the certificates change, the servers of the event loop are made anew on the same sockets. Open
connections go on, and no new one is lost.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from email.utils import formatdate
from functools import partial
from typing import Any, cast

import structlog
import uvicorn
from uvicorn.server import ServerState

from cluster.certificates.port_certificates import PortCertificates, PortFiles
from cluster.config.groups import Api
from cluster.gateway.http.connection import HttpConnection
from cluster.watched_files import WatchedFiles

log = structlog.get_logger(__name__)

# A client that keeps its connection is expected back within this time. Seconds.
KEEP_ALIVE_SECS = 75
HANDSHAKE_SECS = 10.0
# The header "Date" has seconds.
DATE_SECS = 1.0
BACKLOG = 1024
# How long it may take to tell clients that the node stops.
LAST_SECS = 0.5


def certificates_of(api: Api) -> PortCertificates | None:
    """What the ports of the gateway show; None if they speak in the clear.

    Raises CertificatesRefused."""
    if not (api.enable_tls and api.cert_file and api.key_file):
        return None
    files = PortFiles("api", api.cert_file, api.key_file, api.client_ca_file, "client_ca_file")
    return PortCertificates(files, dials=False)


class HttpPort:
    """See the module. `application` speaks ASGI."""

    def __init__(
        self,
        application: Any,
        api: Api,
        listeners: list[socket.socket],
        certificates: PortCertificates | None,
        waiting_count: Callable[[], int] = lambda: 0,
    ) -> None:
        self._listeners = listeners
        self._certificates = certificates
        self._servers: list[asyncio.Server] = []
        self._state = ServerState()
        self._dating: asyncio.TimerHandle | None = None
        # What is not HTTP is answered. A line in the log for each would fill disks.
        logging.getLogger("uvicorn.error").setLevel(logging.ERROR)
        kind = type(
            "Connection",
            (HttpConnection,),
            {
                "count_max": api.max_connections,
                "timeout_secs": api.request_timeout_secs,
                "waiting_count": staticmethod(waiting_count),
                "idle": {},
            },
        )
        config = uvicorn.Config(
            application,
            http=cast("type[asyncio.Protocol]", kind),
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            server_header=False,
            timeout_keep_alive=KEEP_ALIVE_SECS,
            h11_max_incomplete_event_size=api.header_size_max,
        )
        config.load()
        self._make = partial(kind, config=config, server_state=self._state, app_state={})

    async def start(self, files: WatchedFiles) -> None:
        """Serves from now on; `files` tells of new certificates."""
        self._date()
        await self._listen()
        if self._certificates is not None:
            self._certificates.follow(files, self._renew)  # the node logs refusals

    async def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        tls: dict[str, Any] = {}
        if self._certificates is not None:
            tls = {"ssl": self._certificates.server, "ssl_handshake_timeout": HANDSHAKE_SECS}
        old, self._servers = self._servers, []
        # The sockets are copies, because a server closes its own.
        for server in old:
            server.close()
        for listener in self._listeners:
            server = await loop.create_server(
                self._make, sock=listener.dup(), backlog=BACKLOG, **tls
            )
            self._servers.append(server)

    def _renew(self) -> None:
        asyncio.get_running_loop().create_task(self._listen())

    def _date(self) -> None:
        self._state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
        self._dating = asyncio.get_running_loop().call_later(DATE_SECS, self._date)

    def close(self) -> None:
        """Takes no more connections, and ends those that ask for nothing."""
        for server in self._servers:
            server.close()
        for listener in self._listeners:
            listener.close()
        for connection in list(self._state.connections):
            connection.shutdown()

    async def finish(self, secs: float) -> None:
        """Waits for the answers that are under way, at most so long. The rest are told so."""
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=secs)
        late = set(self._state.tasks)
        for task in late:
            task.cancel()
        if late:
            await asyncio.wait(late, timeout=LAST_SECS)
        if self._dating is not None:
            self._dating.cancel()
