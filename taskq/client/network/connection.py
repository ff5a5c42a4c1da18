"""One connection to one node: pipelined requests, coalesced writes, flow control, pings.

    connecting --HelloReply--> open --drain()--> draining --see `drain`--> closed
         \\______________________ lost (error, silence, end) ______________/

It takes unsent calls while the socket accepts bytes and the node accepts requests. It
knows nothing of other connections or of repeats: `Link` gets unanswered calls back.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Protocol, cast

from taskq.client.calls.call import Call, Unsent
from taskq.client.calls.joining import join, split
from taskq.client.calls.refusals import NOT_KNOWN, not_known
from taskq.client.network.address import Address
from taskq.client.network.tls import TLS_ALERT, UNHEARD, WANTS_TLS, TlsRefused, failure
from taskq.commands import Ping, Withdraw
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    InvalidRequest,
    OutcomeUnknown,
    ProtocolError,
    Refusal,
    TaskqError,
    as_exception,
)
from taskq.limits import DURATION_MS_MAX, KIB
from taskq.protocol.codec import NO_REQUEST, Push, Reply
from taskq.protocol.connection import ClientConnection
from taskq.protocol.foreign import MET_HTTP, MET_REDIS, REDIS_REFUSALS
from taskq.results import HelloReply, PingReply

# Frames are joined into writes of this size. Above the high-water mark no call is encoded: calls
# that wait for a slow node stay small objects, without a second copy of their payloads.
WRITE_SIZE = 128 * KIB
HIGH_WATER_SIZE = 256 * KIB
# So many calls are written at once. Then the node works on them while the program makes the next.
EARLY_COUNT = 64
# The client's own limit, beside the node's `requests_in_flight_max`.
IN_FLIGHT_MAX = 10_000
# Ticks in one idle time-out. An idle connection gets a ping every 3 ticks. An unanswered request is
# followed by a ping after 2 ticks. After 4 ticks without a byte the node counts as dead: the whole
# idle time-out is as long as the default deadline, and would leave no time to ask another node.
TICKS = 12
# For requests that a node answers at once. After PROBE_SECONDS without a byte the client sends a
# ping. After SUSPECT_SECONDS it asks other nodes for the leader: a leader whose machine hangs
# closes no connection.
PROBE_SECONDS = 0.3
SUSPECT_SECONDS = 0.6
# How often the connection is checked while there are such requests, and for LIVELY_SECONDS after.
LOOK_SECONDS = 0.15
LIVELY_SECONDS = 1.0
# A connection that the link has left keeps its waiting calls this long, for answers on their way.
HAND_OVER_SECONDS = 0.5
# A ping waits behind a request of this size, and buffers on the way hide how far that has come.
# So the node may be silent for as long as the request takes at SLOWEST_RATE, in bytes per second.
LARGE_SIZE = 256 * KIB
SLOWEST_RATE = 32 * KIB

# Raised for fields that no frame can carry.
_UNPACKABLE = (ProtocolError, TypeError, ValueError, OverflowError)


class ConnectionOwner(Protocol):
    """Gets the events of a connection."""

    def lost(self, connection: Connection, calls: list[Call], error: TaskqError) -> None: ...
    def refused(self, connection: Connection, call: Call, refusal: Refusal) -> None: ...
    def pushed(self, command: Any) -> None: ...
    def leader_seen(self, connection: Connection, leader: str) -> None: ...
    def announced(self, connection: Connection, hello: HelloReply) -> None: ...
    def suspected(self, connection: Connection) -> None: ...
    def overflowed(self, connection: Connection) -> None: ...


class Connection(asyncio.Protocol):
    """The client's shell around `ClientConnection`. With `is_overflow` it takes only reads that
    may wait, and closes when it has none."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        unsent: Unsent,
        owner: ConnectionOwner,
        client: str,
        key: str | None,
        *,
        is_overflow: bool = False,
    ) -> None:
        self.is_overflow = is_overflow
        self.opened: asyncio.Future[HelloReply] = loop.create_future()
        self.hello: HelloReply | None = None
        self.address: Address | None = None  # the address that was dialled; set by `Dialer`
        self.place: Address | None = None  # its IP address and port
        self.productive = False  # true after the first answer to a call
        self._loop = loop
        self._unsent = unsent
        self._owner = owner
        self._client = client
        self._key = key
        self._wire = ClientConnection()
        self._transport: asyncio.Transport | None = None
        self._in_flight: dict[int, list[Call]] = {}  # the calls of each request; a ping has none
        self._in_flight_max = 1
        self._parked = 0  # requests in flight that the node may hold back
        self._large_sizes: dict[int, int] = {}  # the bytes of each large request in flight
        self._withdrawals: list[bytes] = []  # frames that are not written yet
        self._can_withdraw = True  # false once the node has said that it lacks the message
        self._paused = False
        self._draining = False
        self._hands_over = False  # whether it is draining, and no longer keeps waiting calls
        self._ended = False
        self._pump_handle: asyncio.Handle | None = None
        self._tick_handle: asyncio.TimerHandle | None = None
        self._hand_over_handle: asyncio.TimerHandle | None = None
        self._received = self._awaiting_since = self._urgent_since = self._pinged = 0.0
        self._tick_at = 0.0
        self._buffered = 0

    # --- for the owner -----------------------------------------------------------------------

    @property
    def usable(self) -> bool:
        return self.hello is not None and not self._draining and not self._ended

    @property
    def has_waiting_calls(self) -> bool:
        """Whether a claim or read is in flight that the node may hold back."""
        return self._parked > 0

    @property
    def carries_large_value(self) -> bool:
        """Whether a request that is sent now, or its answer, may have to wait behind a large
        one."""
        return bool(self._large_sizes) or self._wire.arriving_size >= LARGE_SIZE

    @property
    def may_be_uploading(self) -> bool:
        """Whether a large request can explain the node's silence."""
        return self._quiet_seconds(self._loop.time()) < self._upload_seconds()

    def wake(self) -> None:
        """Called when a call is unsent. The calls of one round of the loop go into one write,
        unless they are many."""
        if not self.usable:
            return
        if self._pump_handle is None:
            self._pump_handle = self._loop.call_soon(self._pump)
        elif len(self._unsent.calls) == EARLY_COUNT:
            self._pump_handle.cancel()
            self._pump()

    def drain(self) -> None:
        """Sends nothing more, and closes when every call is answered.

        Waiting calls get only a moment for that, and then go back to the owner. The node may be
        cut off from the leader, and would hold them until their deadlines.
        """
        if not self._draining and not self._ended:
            self._hand_over_handle = self._loop.call_later(HAND_OVER_SECONDS, self._hand_over)
        self._draining = True
        self._end_if_drained()

    def ping(self) -> None:
        """Asks whether the node is there, and who leads, unless a ping is under way."""
        if not self._ended and all(self._in_flight.values()) and self._transport:
            self._pinged = self._loop.time()
            request_id, frame = self._wire.request(Ping())
            self._enter(request_id, [])
            self._transport.write(frame)

    def withdraw(self, call: Call) -> None:
        """Asks the node to end the wait of a call that is in flight here."""
        if not self._can_withdraw or call.request_id not in self._in_flight:
            return
        request_id, frame = self._wire.request(Withdraw(call.request_id))
        self._enter(request_id, [])
        self._withdrawals.append(frame)
        if call.changes_state:
            self._write_withdrawals()  # until then the claim may take a task
        elif len(self._withdrawals) == 1:
            self._loop.call_soon(self._write_withdrawals)

    def send_reads(self) -> None:
        """Sends the unsent reads that may wait, as far as it has places for them."""
        self._send(self._unsent.reads, self._in_flight_max // 2)

    def abort(self, error: TaskqError) -> None:
        """Closes at once; unanswered calls go back to the owner."""
        if self._ended:
            return
        self._ended = True
        for handle in (self._pump_handle, self._tick_handle, self._hand_over_handle):
            if handle is not None:
                handle.cancel()
        if self._transport is not None:
            self._transport.abort()
        calls = [call for some in self._in_flight.values() for call in some]
        self._in_flight.clear()
        self._large_sizes.clear()
        if not self.opened.done():
            self.opened.set_exception(error)
            self.opened.exception()  # retrieved here, in case no caller waits for it any more
        self._owner.lost(self, [call for call in calls if not call.future.done()], error)

    # --- from the loop -----------------------------------------------------------------------

    def connection_made(self, base: asyncio.BaseTransport) -> None:
        # uvloop's transports are no subclasses of asyncio's: told to the type checker only.
        transport = self._transport = cast("asyncio.Transport", base)
        if self._ended:
            transport.abort()
            return
        transport.set_write_buffer_limits(high=HIGH_WATER_SIZE)
        self._received = self._awaiting_since = self._loop.time()
        transport.write(self._wire.greet(self._client, self._key))

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, OSError) and self.hello is None and self.address is not None:
            self.abort(failure(exc, self.address.host))  # TLS 1.3: a node may refuse us this late
            return
        closed = f"closed by the node{self._unheard()}"
        self.abort(ConnectionFailed(f"connection lost: {exc or closed}"))

    def _unheard(self) -> str:
        """A hint for a TLS connection that the node closed before its first answer. With TLS 1.3
        most nodes close it without an alert if they require a client certificate."""
        transport = self._transport
        if self.hello is not None or not (transport and transport.get_extra_info("ssl_object")):
            return ""
        return UNHEARD

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self.wake()

    def data_received(self, data: bytes) -> None:
        self._received = self._loop.time()
        if self.hello is None and data.startswith(TLS_ALERT):
            self.abort(TlsRefused(WANTS_TLS))
            return
        if self.hello is None and data.startswith((b"HTTP/", *REDIS_REFUSALS)):
            self.abort(ConnectionFailed(MET_HTTP if data.startswith(b"HTTP/") else MET_REDIS))
            return
        try:
            for event in self._wire.receive(data):
                if self._ended:
                    return
                if type(event) is Push:
                    self._owner.pushed(event.command)
                else:
                    assert isinstance(event, Reply)
                    self._answered(event)
        except ProtocolError as error:
            self.abort(error)
            return
        if self._unsent:
            self.wake()
        if self._draining:
            self._end_if_drained()

    # --- answers -----------------------------------------------------------------------------

    def _answered(self, reply: Reply) -> None:
        request_id, value = reply
        if self.hello is None:
            self._greeted(value)
            return
        if request_id == NO_REQUEST:
            self._on_notice(value)
            return
        calls = self._in_flight.get(request_id)
        if calls is None:
            raise ProtocolError(f"a reply to request {request_id}, which is not pending")
        # If this raises, `abort` gives the calls back to the owner.
        answers = split(calls, value) if calls else []
        del self._in_flight[request_id]
        if self._large_sizes:
            self._large_sizes.pop(request_id, None)
        if not calls and type(value) is PingReply:
            self._owner.leader_seen(self, value.leader)
        elif not calls and type(value) is Refusal and value.code == ErrorCode.UNKNOWN_MESSAGE.value:
            self._can_withdraw = False
        for position, call in enumerate(calls):
            self._settle(call, answers[position])

    def _settle(self, call: Call, value: Any) -> None:
        shape = type(value)
        self._parked -= call.parks
        call.connection = None
        self.productive = True
        if call.future.done():
            if call.late is not None and shape is not Refusal:
                self._loop.call_soon(call.late, value)
        elif shape is Refusal:
            self._owner.refused(self, call, value)
        else:
            call.succeed(value)

    def _on_notice(self, value: Any) -> None:
        """Handles a message without a request: the node closes the connection, or names the new
        leader."""
        if isinstance(value, Refusal):
            calls = [call for some in self._in_flight.values() for call in some]
            shapes = not_known(value, [call.command for call in calls])
            for call in calls:
                if type(call.command) in shapes:
                    call.refuse(NOT_KNOWN)
            self.abort(as_exception(value))
        elif isinstance(value, HelloReply):
            self.hello = value
            self._owner.announced(self, value)
        else:
            raise ProtocolError("a reply without a request")

    def _greeted(self, value: Any) -> None:
        if isinstance(value, Refusal):
            self.abort(as_exception(value))
            return
        if not isinstance(value, HelloReply):
            raise ProtocolError("the first reply must be the reply to Hello")
        self.hello = value
        # One place is kept for the ping: a node without a leader holds all other requests back.
        self._in_flight_max = max(2, min(IN_FLIGHT_MAX, value.requests_in_flight_max - 1))
        self._pinged = self._loop.time()
        self._tick_seconds = max(value.idle_timeout_ms, 1_000) / 1000 / TICKS
        self._tick_in(self._tick_seconds)
        if not self.opened.done():
            self.opened.set_result(value)

    # --- sending -----------------------------------------------------------------------------

    def _pump(self) -> None:
        self._pump_handle = None
        unsent = self._unsent
        # Reads that wait take at most half of the places, and with claims three quarters. So reads
        # never hold up a claim, and neither holds up a submit or a heartbeat.
        if not self.is_overflow:
            self._send(unsent.calls, self._in_flight_max)
            if unsent.claims:
                self._send(unsent.claims, self._in_flight_max * 3 // 4)
        if unsent.reads:
            self.send_reads()
            if unsent.reads and self._parked >= self._in_flight_max // 2:
                self._owner.overflowed(self)

    def _send(self, calls: deque[Call], parked_max: int) -> None:
        while calls and not self._paused and not self._ended:
            chunks = self._encode(calls, parked_max)
            if not chunks:
                break
            assert self._transport is not None
            self._transport.write(b"".join(chunks) if len(chunks) > 1 else chunks[0])

    def _write_withdrawals(self) -> None:
        if self._withdrawals and not self._ended and self._transport is not None:
            self._transport.write(b"".join(self._withdrawals))
        self._withdrawals.clear()

    def _encode(self, calls: deque[Call], parked_max: int) -> list[bytes]:
        """Frames of the next calls, up to the size of one write and the node's limit."""
        chunks: list[bytes] = []
        size = 0
        now = self._loop.time()
        in_flight = self._in_flight
        assert self.hello is not None
        cluster_id = self.hello.cluster_id
        while calls and size < WRITE_SIZE and len(in_flight) < self._in_flight_max:
            if self._parked >= parked_max:
                break
            frame = self._encode_joined(calls, now, cluster_id) or self._encode_one(
                calls.popleft(), now, cluster_id
            )
            if frame:
                chunks.append(frame)
                size += len(frame)
        return chunks

    def _encode_one(self, call: Call, now: float, cluster_id: str) -> bytes:
        """The frame of a call; empty if the call has ended, or ends here."""
        if call.future.done():
            return b""
        try:
            return self._request(call.next_attempt(now, cluster_id), [call], now)
        except OutcomeUnknown as error:
            call.fail(error)
        except _UNPACKABLE as error:
            call.fail(_cannot_be_sent(call, error))
        return b""

    def _encode_joined(self, waiting: deque[Call], now: float, cluster_id: str) -> bytes:
        """The frame of the first calls together; empty if the first one has to go alone."""
        joined = join(waiting)
        if joined is None:
            return b""
        batch, calls = joined
        for call in calls:
            call.next_attempt(now, cluster_id)
        try:
            return self._request(batch, calls, now)
        except _UNPACKABLE:
            waiting.extendleft(reversed(calls))  # as repeats they go alone, and only one fails
            return b""

    def _request(self, command: Any, calls: list[Call], now: float) -> bytes:
        wait_ms = max(1, min(int((calls[0].deadline - now) * 1000), DURATION_MS_MAX))
        request_id, frame = self._wire.request(command, wait_ms)
        self._enter(request_id, calls)
        if len(frame) >= LARGE_SIZE:
            self._large_sizes[request_id] = len(frame)
        return frame

    def _enter(self, request_id: int, calls: list[Call]) -> None:
        parks = bool(calls) and calls[0].parks
        if not self._in_flight:
            self._awaiting_since = self._loop.time()
        if not parks and len(self._in_flight) == self._parked and self.hello is not None:
            self._urgent_since = now = self._loop.time()
            if self._tick_at - now > LOOK_SECONDS:
                self._tick_in(LOOK_SECONDS)
        self._parked += parks
        self._in_flight[request_id] = calls
        for call in calls:
            call.connection, call.request_id = self, request_id

    # --- life --------------------------------------------------------------------------------

    def _tick(self) -> None:
        assert self._transport is not None
        now = self._loop.time()
        buffered = self._transport.get_write_buffer_size()
        if buffered < self._buffered:  # the node is reading a large frame
            self._received = now
        self._buffered = buffered
        quiet = self._quiet_seconds(now)
        if quiet >= 4 * self._tick_seconds and not self.may_be_uploading:
            self.abort(ConnectionFailed(f"the node was silent for {quiet:.1f} s"))
            return
        urgent = len(self._in_flight) > self._parked
        unanswered = now - max(self._received, self._urgent_since) if urgent else 0.0
        idle = now - self._pinged >= 3 * self._tick_seconds
        if unanswered >= PROBE_SECONDS or quiet >= 2 * self._tick_seconds or idle:
            self.ping()
        if unanswered >= SUSPECT_SECONDS:
            self._owner.suspected(self)
            if self._ended:
                return
        lively = urgent or now - self._urgent_since < LIVELY_SECONDS
        self._tick_in(min(LOOK_SECONDS, self._tick_seconds) if lively else self._tick_seconds)
        if self.is_overflow:
            self._end_if_drained()

    def _quiet_seconds(self, now: float) -> float:
        """How long the node has been silent although it owes answers."""
        if not self._in_flight:
            return 0.0
        return now - max(self._received, self._awaiting_since)

    def _upload_seconds(self) -> float:
        """How long the large requests that somebody still waits for may take on a slow link."""
        size = 0
        for request_id, request_size in self._large_sizes.items():
            if not all(call.future.done() for call in self._in_flight[request_id]):
                size += request_size
        return size / SLOWEST_RATE

    def _tick_in(self, seconds: float) -> None:
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        self._tick_at = self._loop.time() + seconds
        self._tick_handle = self._loop.call_later(seconds, self._tick)

    def _hand_over(self) -> None:
        self._hands_over = True
        self._end_if_drained()

    def _end_if_drained(self) -> None:
        # A large reply that has begun to arrive is not asked for a second time.
        keeps_waiting_calls = not self._hands_over or self._wire.arriving_size >= LARGE_SIZE
        for calls in self._in_flight.values():
            for call in calls:
                if not call.future.done() and (keeps_waiting_calls or not call.parks):
                    return
        self.abort(ConnectionFailed("closed"))


def _cannot_be_sent(call: Call, error: Exception) -> InvalidRequest:
    """The caller's error if its fields do not fit a frame."""
    code = ErrorCode.INVALID_REQUEST
    if isinstance(error, ProtocolError):
        code = ErrorCode.PAYLOAD_TOO_LARGE
    return InvalidRequest(code.value, f"{call.row.name}: {error}")
