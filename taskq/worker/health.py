"""Serves a worker's HTTP health probes, `/livez` and `/readyz`.

The probes run on the event loop that sends the worker's heartbeats. So they fail if that loop
hangs, but not if the tasks are merely busy. Both also fail if the worker is stuck (`watchdog.py`).
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from http import HTTPStatus

from taskq.functions.target import WorkerError
from taskq.worker import supervision
from taskq.worker.executors.runtime import signals
from taskq.worker.life_cycle import LifeCycle

_log = logging.getLogger("taskq.worker")

# The timeout for receiving a request.
REQUEST_SECS = 5.0
_PORT_MAX = 65_535


class HealthPort:
    """A minimal HTTP server for the probes.

    - `address`: a port, or "host:port". An invalid address raises WorkerError.
    - `life_cycle`: knows whether the worker is alive and ready.
    """

    def __init__(self, address: str | int, life_cycle: LifeCycle) -> None:
        host, _, port = str(address).strip().rpartition(":")
        if not port.isdecimal() or int(port) > _PORT_MAX:
            raise WorkerError(f"health must be a PORT or HOST:PORT, not {address!r}.")
        self._host = host or "127.0.0.1"
        self._port = int(port)
        # For each probe, the function that returns why it fails.
        self._probes = {b"/livez": life_cycle.why_not_alive, b"/readyz": life_cycle.why_not_ready}

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Serves the probes during the `with` block. Raises WorkerError if it cannot listen.

        When the app is reloaded, a new worker replaces the old one. Both share the port, but only
        the active worker may answer. So the new worker accepts no connections until `take_over` is
        called. The old worker closes its socket when it retires, that is, stops claiming tasks.
        """
        try:
            server = await asyncio.start_server(
                self._serve,
                self._host.strip("[]"),
                self._port,
                reuse_port=signals.is_supervised and hasattr(socket, "SO_REUSEPORT"),
                start_serving=not supervision.is_replacement(),
            )
        except (OSError, UnicodeError) as error:
            text = f"health: cannot listen on {self._host}:{self._port}: {error}."
            raise WorkerError(text) from None
        self._server = server
        with closing(server):
            port = server.sockets[0].getsockname()[1]
            supervision.note_shared_port(port)
            supervision.call_at_retirement(server.close)
            _log.info("Health: http://%s:%d/readyz", self._host, port)
            yield

    async def take_over(self) -> None:
        """Starts accepting connections, unless the server has already started or closed."""
        if self._server.sockets:
            await self._server.start_serving()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # CancelledError occurs when the worker ends.
        ignored_errors = OSError, EOFError, asyncio.LimitOverrunError, asyncio.CancelledError
        with closing(writer), suppress(*ignored_errors):
            async with asyncio.timeout(REQUEST_SECS):
                request = await reader.readuntil(b"\r\n\r\n")
            method, _, rest = request.partition(b" ")
            target = rest.partition(b" ")[0]
            path = target.partition(b"?")[0]
            status, text = self._answer(path)
            # The content length includes the newline that follows the text.
            head = (
                f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: text/plain\r\n"
                f"Content-Length: {len(text) + 1}\r\nConnection: close\r\n\r\n"
            )
            body = "" if method == b"HEAD" else f"{text}\n"
            writer.write((head + body).encode())

    def _answer(self, path: bytes) -> tuple[HTTPStatus, str]:
        if path not in self._probes:
            return HTTPStatus.NOT_FOUND, "the probes are /livez and /readyz"
        reason = self._probes[path]()
        if reason:
            return HTTPStatus.SERVICE_UNAVAILABLE, reason
        return HTTPStatus.OK, "ok"
