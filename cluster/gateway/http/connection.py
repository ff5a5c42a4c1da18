"""One HTTP connection: uvicorn's, with limits in time and number.

    idle --first byte--> request arrives --whole--> answered --> idle
                              |                        |
                              +-- too slow: 408        +-- answer not read: closed

uvicorn bounds the header and the time between two requests. It does not bound how long a request
may take to arrive, or an answer to be read. It also parses all that has arrived at once, which
takes long if a body comes in thousands of tiny chunks.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import h11
from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from cluster.gateway.http.problem import PROBLEM_TYPE, problem_of

RETRY_AFTER_SECS = 1
# At the limit, a connection that has been idle for so long gives way to a new one. Seconds.
IDLE_SECS_MIN = 1.0
# Data with more lines than these is parsed over several rounds of the loop, in pieces of this size.
LINE_COUNT_MAX = 100
PIECE_SIZE = 512
# Where the `state` of the ASGI scope has the `Line` of its request.
STATE_NAME = "taskq.line"


class Line:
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


class HttpConnection(H11Protocol, Line):
    """See the module. The attributes of the class are set by the port before the first connection.
    Calls that wait have a bound of their own, so their connections do not count."""

    count_max = 1000
    timeout_secs = 30.0
    waiting_count: Callable[[], int]
    idle: dict[HttpConnection, float]  # between two requests, since when; the oldest first

    def __init__(self, *given: Any, **named: Any) -> None:
        super().__init__(*given, **named)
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
        if len(self.connections) - self.waiting_count() > self.count_max and not self._evict():
            text = (
                f"the port has reached its limit of {self.count_max} connections"
                " (api.max_connections)"
            )
            self._refuse(503, "TOO_MANY_CONNECTIONS", text)
            return
        self._arriving = self.loop.call_later(self.timeout_secs, self._too_slow)

    def _evict(self) -> bool:
        """Closes the connection that has been idle for longest, if there is one."""
        oldest = next(iter(self.idle), None)
        if oldest is None or self.loop.time() - self.idle[oldest] < IDLE_SECS_MIN:
            return False
        del self.idle[oldest]
        oldest.transport.close()
        return True

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self._has_answered() and self._arriving is None and not self.transport.is_closing():
            self.idle[self] = self.loop.time()

    def data_received(self, data: bytes) -> None:
        self.idle.pop(self, None)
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
            self._arriving = self.loop.call_later(self.timeout_secs, self._too_slow)
        super().data_received(data)
        if not self._awaits_request():
            self._has_arrived()

    def connection_lost(self, exc: Exception | None) -> None:
        self.idle.pop(self, None)
        self._has_arrived()
        self.resume_writing()
        super().connection_lost(exc)
        self.app_state = {}  # a cycle would keep the buffers until a collection

    def pause_writing(self) -> None:
        super().pause_writing()
        if self._unread is None:
            self._unread = self.loop.call_later(self.timeout_secs, self.transport.abort)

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
        text = f"the request did not arrive within {self.timeout_secs:g} s"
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
        body = json.dumps(problem_of(status, code, text)).encode()
        retry = f"Retry-After: {RETRY_AFTER_SECS}\r\n" if status == 503 else ""
        head = (
            f"HTTP/1.1 {status} {code}\r\nContent-Type: {PROBLEM_TYPE}\r\n"
            f"Content-Length: {len(body)}\r\n{retry}Connection: close\r\n\r\n"
        )
        self.transport.write(head.encode() + body)
        self.transport.close()
