"""Serves one connection of the gateway's HTTP port, and enforces its timeouts and size limits.

    idle --first byte--> request arrives --whole--> answered --> idle
                              |                        |
                              +-- too slow: 408        +-- response not read: closed

h11 parses and writes HTTP/1.1. This module decides when to read, how much to parse at a time, and
when to give up on a client. In h11, `their_state` is the progress of the client's request, and
`our_state` is the progress of the response.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import cast
from urllib.parse import unquote

import h11
from starlette.types import ASGIApp, Scope

from cluster.config.groups import Api
from cluster.gateway.http.control import STATE_NAME, ConnectionControl
from cluster.gateway.http.exchange import Exchange
from cluster.gateway.http.problem import PROBLEM_TYPE, RETRY_AFTER_SECS, Problem
from cluster.gateway.http.timer import Timer
from taskq.limits import KIB

# How long an idle connection stays open between two requests.
KEEP_ALIVE_SECS = 75
# At the connection limit, a connection that has been idle this long is closed to admit a new one.
IDLE_SECS_MIN = 1.0
# The maximum number of lines that are parsed in one iteration of the event loop. Without this
# limit, a body with thousands of tiny chunks would delay all other clients.
LINE_COUNT_MAX = 100
# Reading pauses while more than this many bytes are buffered for the parser or the application.
WAITING_SIZE_MAX = 64 * KIB


@dataclass
class PortState:
    """The state that all connections of a port share."""

    application: ASGIApp
    api: Api
    # Returns the number of open long polls and streams. They have their own limit, so their
    # connections do not count against `api.max_connections`.
    waiting_count: Callable[[], int]
    connections: set[HttpConnection] = field(default_factory=set)
    # The connections that are between two requests, and since when; the oldest first.
    idle_since: dict[HttpConnection, float] = field(default_factory=dict)
    # One task for each request in progress.
    tasks: set[asyncio.Task[None]] = field(default_factory=set)


class HttpConnection(asyncio.Protocol, ConnectionControl):
    """Reads the requests of one client, and starts an `Exchange` for each, one at a time."""

    _transport: asyncio.Transport

    def __init__(self, port: PortState) -> None:
        self._port = port
        self._timeout_secs = port.api.request_timeout_secs
        self._loop = asyncio.get_running_loop()
        self._http = h11.Connection(h11.SERVER, port.api.header_size_max)
        # The request whose response is not complete yet.
        self._exchange: Exchange | None = None
        # The bytes that have arrived, but have not been passed to h11 yet.
        self._unparsed = bytearray()
        # How many more bytes h11 expects of a body that has a Content-Length.
        self._body_size_left = 0
        # Whether parsing continues in the next round of the event loop.
        self._is_parsing_scheduled = False
        self._is_reading = True
        # Whether the connection closes after the current response.
        self._is_stopping = False
        # This event is cleared while the transport's write buffer is full.
        self.writable = asyncio.Event()
        self.writable.set()
        self._idle_timer = Timer(self._loop)  # until the next request begins
        self._request_timer = Timer(self._loop)  # until the whole request has arrived
        self._response_timer = Timer(self._loop)  # until the client reads again

    # --- called by the transport -----------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        port = self._port
        port.connections.add(self)
        count_max = port.api.max_connections
        is_full = len(port.connections) - port.waiting_count() > count_max
        if is_full and not self._evict_idle_connection():
            text = (
                f"the port has reached its limit of {count_max} connections (api.max_connections)"
            )
            self._refuse(503, "TOO_MANY_CONNECTIONS", text)
            return
        self._start_request_timer()

    def data_received(self, data: bytes) -> None:
        self._unparsed += data
        if self._is_request_incomplete():
            self._start_request_timer()
        if not self._is_parsing_scheduled:
            self._parse()

    def pause_writing(self) -> None:
        self.writable.clear()
        self._response_timer.start(self._timeout_secs, self.cut_off)

    def resume_writing(self) -> None:
        self._response_timer.stop()
        self.writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._port.connections.discard(self)
        self._stop_idling()
        self._request_timer.stop()
        self._end_exchange()
        self.resume_writing()  # wakes an exchange that is waiting for `writable`

    # --- called by the port and the application --------------------------------------------------

    def stop(self) -> None:
        """Closes the connection as soon as no response is in progress."""
        self._is_stopping = True
        if self._exchange is None:
            self._transport.close()

    def held_up(self) -> AbstractContextManager[None]:
        """Suspends the request's timeout while the application is not reading the body."""
        return self._request_timer.suspended()

    def cut_off(self) -> None:
        self._end_exchange()
        self._transport.abort()

    # --- called by the exchange ------------------------------------------------------------------

    def write(self, event: h11.Event) -> None:
        """Sends a part of the response."""
        data = self._http.send(event)
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def finish_response(self) -> None:
        """Continues with the next request, or closes, now that the response is complete."""
        self._end_exchange()
        # h11 reaches DONE only if the connection can be reused for another request.
        if self._is_stopping or self._http.our_state is not h11.DONE:
            self._transport.close()
        if self._transport.is_closing():
            return
        if self._http.their_state is h11.DONE:
            self._begin_next_request()
        if not self._is_parsing_scheduled:
            self._parse()

    def fail_response(self) -> None:
        """Closes the connection, because the application will not complete its response."""
        if self._http.our_state is h11.SEND_RESPONSE:  # the response has not begun yet
            self._refuse(500, "INTERNAL", "the request failed; see the node's log for details")
        else:
            self._end_exchange()
            self._transport.close()

    def regulate_reading(self) -> None:
        """Pauses reading while too much data is buffered, or while a call of `_parse` is scheduled.

        At all other times the connection keeps reading, so that it notices when the client
        disconnects.
        """
        waiting_size = len(self._unparsed)
        if self._exchange is not None:
            waiting_size += self._exchange.body_size
        should_read = waiting_size <= WAITING_SIZE_MAX and not self._is_parsing_scheduled
        if should_read == self._is_reading or self._transport.is_closing():
            return
        self._is_reading = should_read
        if should_read:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    # --- parsing ---------------------------------------------------------------------------------

    def _parse(self) -> None:
        """Parses one piece of the buffered data, and schedules the next piece."""
        self._is_parsing_scheduled = False
        if self._transport.is_closing():
            return
        try:
            self._handle_events()  # the previous piece may have held several requests
            if self._unparsed and self._is_request_incomplete():
                self._http.receive_data(self._take_piece())
                self._handle_events()
        except h11.RemoteProtocolError as error:
            self._refuse_invalid(error)
            return
        if self._unparsed and self._is_request_incomplete():
            self._is_parsing_scheduled = True
            self._loop.call_soon(self._parse)
        self.regulate_reading()

    def _take_piece(self) -> bytes:
        """Removes and returns the next bytes to parse."""
        # A body of a known size is cheap to parse, so the limit on lines does not apply to it.
        size = self._body_size_left or _size_of_first_lines(self._unparsed)
        piece = bytes(self._unparsed[:size])
        del self._unparsed[:size]
        return piece

    def _handle_events(self) -> None:
        while self._is_request_incomplete():
            event = self._http.next_event()
            if isinstance(event, h11.Request):
                self._begin_exchange(event)
            elif isinstance(event, h11.Data):
                self._add_body(event.data)
            elif isinstance(event, h11.EndOfMessage):
                self._end_body()
            else:
                return

    def _begin_exchange(self, request: h11.Request) -> None:
        headers = list(request.headers)
        self._body_size_left = _announced_size(dict(headers))
        self._exchange = Exchange(
            self,
            is_head=request.method == b"HEAD",
            awaits_continue=self._http.they_are_waiting_for_100_continue,
        )
        scope = self._scope_of(request, headers)
        task = self._loop.create_task(self._exchange.run(self._port.application, scope))
        self._port.tasks.add(task)
        task.add_done_callback(self._port.tasks.discard)

    def _scope_of(self, request: h11.Request, headers: list[tuple[bytes, bytes]]) -> Scope:
        raw_path, _, query_string = request.target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": request.http_version.decode("ascii"),
            "scheme": "https" if self._transport.get_extra_info("sslcontext") else "http",
            "server": self._address("sockname"),
            "client": self._address("peername"),
            "method": request.method.decode("ascii"),
            "root_path": "",
            "path": unquote(raw_path.decode("ascii")),
            "raw_path": raw_path,
            "query_string": query_string,
            "headers": headers,
            "state": {STATE_NAME: self},
        }

    def _address(self, name: str) -> tuple[str, int] | None:
        address = self._transport.get_extra_info(name)
        return (address[0], address[1]) if address else None  # IPv6 has two more fields

    def _add_body(self, data: bytes) -> None:
        self._body_size_left = max(0, self._body_size_left - len(data))
        # If the response was completed before the whole body arrived, the rest is dropped.
        if self._exchange is not None:
            self._exchange.add_body(data)

    def _end_body(self) -> None:
        self._request_timer.stop()
        if self._exchange is None:  # the response is already complete
            self._begin_next_request()
        else:
            self._exchange.end_body()

    def _is_request_incomplete(self) -> bool:
        """Returns whether a part of the current request has yet to be parsed."""
        return self._http.their_state in (h11.IDLE, h11.SEND_BODY)

    # --- between requests ------------------------------------------------------------------------

    def _end_exchange(self) -> None:
        if self._exchange is not None:
            self._exchange.end()
            self._exchange = None

    def _begin_next_request(self) -> None:
        self._http.start_next_cycle()
        if self._has_unhandled_data():
            self._start_request_timer()
        else:
            self._port.idle_since[self] = self._loop.time()
            self._idle_timer.start(KEEP_ALIVE_SECS, self._transport.close)

    def _has_unhandled_data(self) -> bool:
        held_by_parser, _ = self._http.trailing_data
        return bool(self._unparsed or held_by_parser)

    def _start_request_timer(self) -> None:
        """Starts the timeout for receiving a request, unless it is already running."""
        self._stop_idling()
        self._request_timer.start(self._timeout_secs, self._refuse_slow)

    def _stop_idling(self) -> None:
        self._port.idle_since.pop(self, None)
        self._idle_timer.stop()

    def _evict_idle_connection(self) -> bool:
        """Closes the longest-idle connection, and returns True.

        Returns False if no connection has been idle for `IDLE_SECS_MIN`.
        """
        idle_since = self._port.idle_since
        oldest = next(iter(idle_since), None)
        if oldest is None or self._loop.time() - idle_since[oldest] < IDLE_SECS_MIN:
            return False
        del idle_since[oldest]
        oldest.stop()
        return True

    # --- refusals --------------------------------------------------------------------------------

    def _refuse_invalid(self, error: h11.RemoteProtocolError) -> None:
        if error.error_status_hint == 431:
            size_max = self._port.api.header_size_max
            text = f"the headers are larger than {size_max} bytes (api.header_size_max)"
            self._refuse(431, "INVALID_REQUEST", text)
        else:
            self._refuse(400, "INVALID_REQUEST", "invalid HTTP request")

    def _refuse_slow(self) -> None:
        """Closes a connection whose request has timed out, with a 408 if a response is due."""
        self._request_timer.stop()
        is_silent = self._http.their_state is h11.IDLE and not self._has_unhandled_data()
        is_answered = self._http.our_state is h11.DONE
        if is_silent or is_answered:
            self._transport.close()
            return
        text = f"the request did not arrive within {self._timeout_secs:g} s"
        self._refuse(408, "DEADLINE_EXCEEDED", text)

    def _refuse(self, status: int, code: str, text: str) -> None:
        """Sends an error response without involving the application, and closes the connection."""
        if self._exchange is not None and self._exchange.is_started:
            # Another response is partly sent, so an error response cannot follow.
            self.cut_off()
            return
        self._end_exchange()
        if self._transport.is_closing():
            return
        body = json.dumps(Problem(status, code, text).document()).encode()
        retry = f"Retry-After: {RETRY_AFTER_SECS}\r\n" if status == 503 else ""
        head = (
            f"HTTP/1.1 {status} {code}\r\nContent-Type: {PROBLEM_TYPE}\r\n"
            f"Content-Length: {len(body)}\r\n{retry}Connection: close\r\n\r\n"
        )
        self._transport.write(head.encode() + body)
        self._transport.close()


def _announced_size(headers: dict[bytes, bytes]) -> int:
    """Returns the size of a request's body, or 0 if the body is chunked.

    h11 has already validated the headers.
    """
    if b"transfer-encoding" in headers:
        return 0
    return int(headers.get(b"content-length", 0))


def _size_of_first_lines(data: bytearray) -> int:
    """Returns the size of the first `LINE_COUNT_MAX` lines, or of all data if it has fewer."""
    size = 0
    for _ in range(LINE_COUNT_MAX):
        line_end = data.find(b"\r\n", size)
        if line_end < 0:
            return len(data)
        size = line_end + 2
    return size
