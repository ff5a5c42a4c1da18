"""The HTTP port: serves an ASGI application with uvicorn, on sockets that are open already.

This is the only module that imports uvicorn. It extends classes that uvicorn does not document, so
pyproject.toml has an upper bound for its version. uvicorn's settings are not enough: they limit the
header and the time between two requests, but not how long a request may take to arrive, or an
answer to be read. uvicorn also parses all that has arrived at once, which holds the event loop for
long if a body comes in thousands of tiny chunks.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import partial
from typing import Any

import h11
import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle
from uvicorn.server import ServerState

from cluster.gateway.http.problem import PROBLEM_TYPE, RETRY_AFTER_SECS, Problem
from cluster.gateway.upstream.context import Context

# A client that keeps its connection is expected back within this time. Seconds.
KEEP_ALIVE_SECS = 75
HANDSHAKE_SECS = 10.0
# The header "Date" has seconds.
DATE_SECS = 1.0
BACKLOG = 1024
# When the node stops: for the answers under way, and then to tell the other clients so. Seconds.
FINISH_SECS, LAST_SECS = 1.0, 0.5
# At the limit, a connection that has been idle for so long gives way to a new one. Seconds.
IDLE_SECS_MIN = 1.0
# Data with more lines than these is parsed over several rounds of the loop, in pieces of this size.
LINE_COUNT_MAX = 100
PIECE_SIZE = 512
# Where the `state` of the ASGI scope has the `ConnectionControl` of its request.
STATE_NAME = "taskq.connection"


class HttpInterface:
    """Accepts connections for `application`, with TLS if the node has certificates.

    When the certificates change, the servers of the event loop are made anew on the same sockets.
    Open connections go on, and no new one is lost.
    """

    def __init__(self, context: Context, application: ASGIApp) -> None:
        api = context.settings.api
        self._listeners = [socket.socket(fileno=number) for number in context.settings.rest]
        self._certificates = context.certificates
        self._files = context.files
        self._servers: list[asyncio.Server] = []
        self._state = ServerState()
        self._dating: asyncio.TimerHandle | None = None
        # What is not HTTP is answered. A line in the log for each would fill disks.
        logging.getLogger("uvicorn.error").setLevel(logging.ERROR)
        config = uvicorn.Config(
            application,
            http=HttpConnection,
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
        limits = _ConnectionLimits(
            api.max_connections, api.request_timeout_secs, lambda: context.broker.waiting_count
        )
        self._make = partial(HttpConnection, config, self._state, limits)

    async def start(self) -> None:
        """Serves from now on."""
        self._date()
        await self._listen()
        if self._certificates is not None:
            self._certificates.follow(self._files, self._renew)  # the node logs refusals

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

    async def stop(self) -> None:
        """Closes the port and the idle connections. Requests that are not answered within
        `FINISH_SECS` are cancelled, which answers them with 503."""
        for server in self._servers:
            server.close()
        for listener in self._listeners:
            listener.close()
        for connection in list(self._state.connections):
            connection.shutdown()
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=FINISH_SECS)
        late = set(self._state.tasks)
        for task in late:
            task.cancel()
        if late:
            await asyncio.wait(late, timeout=LAST_SECS)
        if self._dating is not None:
            self._dating.cancel()


class ConnectionControl:
    """What the application may do to the connection of a request. This base does nothing."""

    @contextmanager
    def held_up(self) -> Iterator[None]:
        """The application does not read now. That does not count as the client's time."""
        yield

    def cut_off(self) -> None:
        """Closes at once, in the middle of an answer."""


class _Flow(FlowControl):
    """Reads nothing more while data waits to be parsed."""

    unparsed = memoryview(b"")

    def resume_reading(self) -> None:
        if not self.unparsed:
            super().resume_reading()


@dataclass
class _ConnectionLimits:
    """What the connections of a port share."""

    count_max: int
    # For a request to arrive, and for a client to go on reading its answer.
    timeout_secs: float
    # Calls that wait have a limit of their own, so their connections do not count.
    waiting_count: Callable[[], int]
    # Connections between two requests, and since when; the oldest first.
    idle: dict[HttpConnection, float] = field(default_factory=dict)


class HttpConnection(H11Protocol, ConnectionControl):
    """One HTTP connection: uvicorn's, with limits in time and number.

    idle --first byte--> request arrives --whole--> answered --> idle
                              |                        |
                              +-- too slow: 408        +-- answer not read: closed
    """

    def __init__(
        self, config: uvicorn.Config, state: ServerState, limits: _ConnectionLimits
    ) -> None:
        super().__init__(config, state, app_state={})
        self._limits = limits
        self._arriving: asyncio.TimerHandle | None = None
        self._unread: asyncio.TimerHandle | None = None
        self.app_state = {STATE_NAME: self}

    @contextmanager
    def held_up(self) -> Iterator[None]:
        timer = self._arriving
        if timer is None:
            yield
            return
        timer.cancel()
        left = timer.when() - self.loop.time()
        try:
            yield
        finally:
            if self._arriving is timer:
                self._arriving = self.loop.call_later(left, self._too_slow)

    def cut_off(self) -> None:
        self.cycle.disconnected = True
        self.transport.abort()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.flow = self._flow = _Flow(transport)
        count_max = self._limits.count_max
        if len(self.connections) - self._limits.waiting_count() > count_max and not self._evict():
            text = (
                f"the port has reached its limit of {count_max} connections (api.max_connections)"
            )
            self._refuse(503, "TOO_MANY_CONNECTIONS", text)
            return
        self._arriving = self.loop.call_later(self._limits.timeout_secs, self._too_slow)

    def _evict(self) -> bool:
        """Closes the connection that has been idle for longest, if there is one."""
        idle = self._limits.idle
        oldest = next(iter(idle), None)
        if oldest is None or self.loop.time() - idle[oldest] < IDLE_SECS_MIN:
            return False
        del idle[oldest]
        oldest.transport.close()
        return True

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self._has_answered() and self._arriving is None and not self.transport.is_closing():
            self._limits.idle[self] = self.loop.time()

    def data_received(self, data: bytes) -> None:
        self._limits.idle.pop(self, None)
        flow = self._flow
        if flow.unparsed:
            flow.unparsed = memoryview(bytes(flow.unparsed) + data)
            self.transport.pause_reading()
        elif self._is_in_plain_body() or data.count(b"\r\n") <= LINE_COUNT_MAX:
            self._parse(data)
        else:
            flow.unparsed = memoryview(data)
            flow.pause_reading()
            self._parse_on()

    def _is_in_plain_body(self) -> bool:
        """Whether a body is arriving that does not come in chunks."""
        is_body = self.conn.their_state is h11.SEND_BODY
        return is_body and all(name != b"transfer-encoding" for name, _ in self.headers)

    def _parse_on(self) -> None:
        flow = self._flow
        piece, flow.unparsed = flow.unparsed[:PIECE_SIZE], flow.unparsed[PIECE_SIZE:]
        self._parse(bytes(piece))
        if self.transport.is_closing():
            return
        if flow.unparsed:
            self.loop.call_soon(self._parse_on)
            return
        flow.unparsed = _Flow.unparsed
        # While a body or a further request waits for the application, uvicorn resumes later.
        is_behind = not self._awaits_request() and self.conn.trailing_data[0]
        if self._has_answered() or not (self.cycle.body or is_behind):
            flow.resume_reading()

    def _parse(self, data: bytes) -> None:
        if self.transport.is_closing():
            return
        if self._arriving is None and self._awaits_request():
            self._arriving = self.loop.call_later(self._limits.timeout_secs, self._too_slow)
        super().data_received(data)
        if not self._awaits_request():
            self._has_arrived()

    def connection_lost(self, exc: Exception | None) -> None:
        self._limits.idle.pop(self, None)
        self._has_arrived()
        self.resume_writing()
        super().connection_lost(exc)
        self.app_state = {}  # a cycle would keep the buffers until a collection

    def pause_writing(self) -> None:
        super().pause_writing()
        if self._unread is None:
            self._unread = self.loop.call_later(self._limits.timeout_secs, self.transport.abort)

    def resume_writing(self) -> None:
        if self._unread is not None:
            self._unread.cancel()
            self._unread = None
        super().resume_writing()

    def send_400_response(self, msg: str) -> None:
        """uvicorn calls it for what is not HTTP."""
        size_max = self.config.h11_max_incomplete_event_size or 0
        if len(self.conn.trailing_data[0]) > size_max:
            text = f"the headers are larger than {size_max} bytes (api.header_size_max)"
            self._refuse(431, "INVALID_REQUEST", text)
        else:
            self._refuse(400, "INVALID_REQUEST", "invalid HTTP request")

    def _awaits_request(self) -> bool:
        """Whether a part of a request has yet to arrive."""
        return self.conn.their_state in (h11.IDLE, h11.SEND_BODY)

    def _has_answered(self) -> bool:
        """Whether nothing is under way."""
        cycle: RequestResponseCycle | None = self.cycle
        return cycle is None or cycle.response_complete

    def _has_arrived(self) -> None:
        if self._arriving is not None:
            self._arriving.cancel()
            self._arriving = None

    def _too_slow(self) -> None:
        self._arriving = None
        silent = self.conn.their_state is h11.IDLE and not self.conn.trailing_data[0]
        if silent or (self._has_answered() and self.conn.their_state is h11.SEND_BODY):
            self.transport.close()  # there is nothing that could be answered
            return
        text = f"the request did not arrive within {self._limits.timeout_secs:g} s"
        self._refuse(408, "DEADLINE_EXCEEDED", text)

    def _refuse(self, status: int, code: str, text: str) -> None:
        """Answers instead of the application, and closes."""
        if not self._has_answered():
            started = self.cycle.response_started
            self.cycle.disconnected = True
            self.cycle.message_event.set()
            if started:
                self.transport.abort()
                return
        body = json.dumps(Problem(status, code, text).document()).encode()
        retry = f"Retry-After: {RETRY_AFTER_SECS}\r\n" if status == 503 else ""
        head = (
            f"HTTP/1.1 {status} {code}\r\nContent-Type: {PROBLEM_TYPE}\r\n"
            f"Content-Length: {len(body)}\r\n{retry}Connection: close\r\n\r\n"
        )
        self.transport.write(head.encode() + body)
        self.transport.close()
