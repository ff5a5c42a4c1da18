"""One connection of a client or worker: bytes in, requests to the dispatcher, answers out.

    NEW --Hello--> OPEN --> CLOSED
     +----Hello--> refused (no valid key, or the node is full) --> CLOSED

The hot path makes no task, future, timer or closure for a request. The tag of a request is the
pair (arrival in loop time, request). Answers are collected and written once per round of the loop.

`Quota` bounds what one connection may hold, and `Account` counts it. At the limit the session
starts no more requests, keeps those that have arrived in a backlog, and stops reading.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping, MutableSet
from typing import TYPE_CHECKING, Any, ClassVar, cast

from cluster.server.access import audit
from cluster.server.access.access import Grant
from cluster.server.access.scope import with_scope
from cluster.server.connections.tls_port import read_more
from cluster.server.requests.account import Account
from cluster.server.requests.intake import answer_deferred, take, take_backlog
from cluster.server.requests.quota import LARGE_REQUEST_SIZE, PROGRESS_SIZE
from cluster.server.requests.requester import Handler, Tag
from taskq.commands import ClaimTask, Hello
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.primitives.packing import pack_array
from taskq.protocol.codec import Rejected, Request, join_reply
from taskq.protocol.connection import ServerConnection
from taskq.registry import MESSAGE_OF
from taskq.results import Done

if TYPE_CHECKING:
    from cluster.server.connections.sessions import Sessions

HELLO = MESSAGE_OF[Hello].code
NOTHING = Grant(frozenset())
NO_LEADER = ErrorCode.NO_LEADER.value


class ClientSession(asyncio.Protocol):
    """The asyncio protocol of one client. Only the server uses its public attributes."""

    __slots__ = (
        "_arrivals",
        "_awaits_turn",
        "_connection",
        "_dirty",
        "_is_uploading",
        "_noted",
        "_out",
        "_paused",
        "_paused_by_node",
        "_paused_for_round",
        "_progress",
        "_transport",
        "_withdrawals",
        "account",
        "caller",
        "closed",
        "closing_at",
        "deferred",
        "forwarded",
        "frame_at",
        "given",
        "grant",
        "handlers",
        "open",
        "opened_at",
        "parked",
        "peer",
        "sessions",
        "stuck_at",
        "workers",
    )

    remote: ClassVar[bool] = False

    def __init__(
        self, sessions: Sessions, caller: str | None = None, given: Grant | None = None
    ) -> None:
        quota = sessions.quota
        self.sessions = sessions
        self.caller = caller  # the address for which the gateway asks; None: no gateway
        self.given = given  # what it may do without a key
        self.account = Account(
            sessions.total, quota.connection_size_max, request_count_max=quota.request_count_max
        )
        self._connection = ServerConnection(pack_array)
        self._transport: asyncio.Transport | None = None
        self._out: list[bytes] = []  # frames to write in the next flush
        self._dirty = False  # a flush is due
        self._paused = False  # the socket is not read
        self._paused_by_node = False  # because the node as a whole holds too much
        self._paused_for_round = False  # until the next flush
        self._is_uploading = False  # `Uploads` knows of its incomplete frame
        self._awaits_turn = False  # that frame is not read further yet
        self._progress = 0  # bytes of an incomplete frame since the last sign of life
        self._noted: Mapping[str, Any] | None = None  # the last line of the audit log
        self._arrivals: dict[float, int] = {}  # arrival -> answers to write, for latencies
        self._withdrawals: _Withdrawals | None = None  # made with the first
        self.handlers: dict[int, Handler] = {HELLO: sessions.greet}
        self.deferred: deque[Tag] = deque()  # reads that wait until the peer has read
        self.parked: MutableSet[Any] = set()  # what `Waiting` keeps for this session
        self.forwarded: MutableSet[Any] = set()  # what `Forwarding` keeps for this session
        self.workers: dict[bytes, None] = {}  # workers whose pushes go here
        self.open = False  # Hello was accepted
        self.closed = False
        self.grant = NOTHING
        self.peer = ""  # its address, for logs
        self.stuck_at = 0.0  # since when the peer does not read; 0: it reads
        self.closing_at = 0.0  # since when it is being closed; 0: it is not
        self.opened_at = self.frame_at = sessions.loop.time()

    @property
    def rights(self) -> tuple[str, str]:
        """See `Grant`."""
        return self.grant.rights

    # --- called by the transport ------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The transport is ready: the session takes its place among the others, or is refused."""
        # uvloop's transports are not subclasses of asyncio's.
        transport = self._transport = cast("asyncio.Transport", transport)
        high = self.sessions.quota.write_high
        transport.set_write_buffer_limits(high=high, low=high // 4)
        if self.caller is None:
            self.peer = address_of(transport.get_extra_info("peername"))
        else:
            self.peer = self.caller
        self.sessions.enter(self)

    def data_received(self, data: bytes) -> None:
        """Starts the requests that `data` completes."""
        if self.closed or self.closing_at:
            return
        sessions = self.sessions
        sessions.counters.bytes_in += len(data)
        arrival = sessions.loop.time()
        account, connection = self.account, self._connection
        try:
            requests = connection.receive(data)
        except ProtocolError as error:
            account.incomplete = connection.pending
            sessions.no_frames(self, connection.beginning, error)
            return
        account.incomplete = connection.pending
        if requests:
            self.frame_at = arrival
            self._progress = 0
            if account.backlog:
                account.backlog.append(requests, arrival)
            else:
                take(self, requests, arrival)
            if len(data) >= PROGRESS_SIZE and sessions.admission.holds(self):
                # libuv would read megabytes more in this round, and decoding them takes long.
                self._paused_for_round = True
                self.mark_dirty()
                self.apply_reading_state()
        else:
            self._progress += len(data)
            if self._progress >= PROGRESS_SIZE:
                self.frame_at = arrival
                self._progress = 0
        if self._is_uploading or account.incomplete:
            self._follow_upload(len(data), has_completed_frame=bool(requests))
        account.update()
        if sessions.must_wait(self):
            sessions.pause_reading(self)

    def _follow_upload(self, read_size: int, *, has_completed_frame: bool) -> None:
        """Tells `Uploads` how far a large frame has come, and when the next one begins."""
        uploads = self.sessions.uploads
        if self._is_uploading and has_completed_frame:
            self._is_uploading = False
            uploads.complete(self)
        elif self._is_uploading:
            uploads.count_work(read_size)
        size = self._connection.arriving_size
        if size > LARGE_REQUEST_SIZE and not self._is_uploading and not self.closed:
            self._is_uploading = True
            uploads.begin(self, size)

    def pause_writing(self) -> None:
        """The peer does not read its answers: no more is read from it."""
        if not self.stuck_at:
            self.stuck_at = self.sessions.loop.time()
        self.apply_reading_state()

    def resume_writing(self) -> None:
        """The peer has read most of its answers."""
        self.stuck_at = 0.0
        self.review()
        self.apply_reading_state()

    def connection_lost(self, exc: Exception | None) -> None:
        """Drops requests and answers. Commands that are in the log are carried out all the same."""
        self.closed = True
        self._out.clear()
        if self._is_uploading:  # requests in the log keep the session, but need not keep that frame
            self._connection = ServerConnection(pack_array)
        self.account.clear()
        self._transport = None
        while self.deferred:
            self.answer(self.deferred.popleft(), None)
        self.sessions.leave(self)
        self.account.update()

    def eof_received(self) -> bool:
        """Closes the connection if the peer has closed its half."""
        return False

    # --- answers ----------------------------------------------------------------------------------

    def wants(self, tag: Tag) -> bool:
        """Whether the client is still there, and has not withdrawn the request."""
        return not self.closed and (self._withdrawals is None or not self._withdrawals.has(tag))

    def withdraw(self, tag: Tag) -> None:
        """Carries out a `Withdraw`."""
        if self._withdrawals is None:
            self._withdrawals = _Withdrawals(self)
        self._withdrawals.add(tag.request.command.request_id, tag.arrival)
        self.answer(tag, Done())

    def deliver(self, tag: Tag, value: Any) -> None:
        """Answers a request. If it was not carried out because this node does not lead, it goes to
        the leader instead."""
        if type(value) is Refusal and value.code == NO_LEADER and not value.unknown:
            self.sessions.elsewhere(self, tag)
        else:
            self.answer(tag, value)

    def answer(self, tag: Tag, value: Any) -> None:
        """Answers a request. Called once for each."""
        arrival, request = tag
        code = request.message.code
        if not self._end_request(request, value):
            return
        if value is None and self._withdrawals is not None:
            value = self._withdrawals.refusal(tag)
        frame = self._connection.reply(code, request.request_id, value)
        if type(value) is Refusal:
            self.sessions.counters.refuse(code, value.code)
        else:
            self.sessions.counters.answered[code] += 1
        self._arrivals[arrival] = self._arrivals.get(arrival, 0) + 1
        self._send(frame)

    def pass_on(self, tag: Tag, kind: int, body: bytes) -> None:
        """Answers with a reply that another node packed (`split_reply`)."""
        arrival, request = tag
        try:
            frame = join_reply(kind, request.request_id, body)
        except ProtocolError as error:  # the client's request id is longer than the other node's
            self.answer(tag, refuse(ErrorCode.RESULT_TOO_LARGE, str(error)))
            return
        if not self._end_request(request, body):
            return
        self.sessions.counters.answered[request.message.code] += 1
        self._arrivals[arrival] = self._arrivals.get(arrival, 0) + 1
        self._send(frame)

    def _end_request(self, request: Request, value: Any) -> bool:
        """Takes a request off the account. True if the client is still there to read the answer."""
        self.account.end(request)
        if self.account.weights:
            self.sessions.admission.end(self.account, request)
        if request.message.code in audit.CODES:
            self._noted = audit.note(self.grant, self.peer, request, value, self._noted)
        if self.closed:
            self.account.update()
        return not self.closed

    def reject(self, rejected: Rejected) -> None:
        """Answers a frame that is no valid request. If Hello was invalid, the connection is closed,
        because a connection has only one Hello."""
        self.sessions.counters.refuse(0, rejected.refusal.code)
        self._send(self._connection.reply(0, rejected.request_id, rejected.refusal))
        if not self.open:
            self.close()

    def push(self, command: Any) -> None:
        """Sends a message that answers no request, unless the peer does not read."""
        if self.open and not self.closed and not self.stuck_at:
            self.sessions.counters.pushed += 1
            self._send(self._connection.push(command))

    def announce(self, frame: bytes) -> None:
        """Sends a frame that was packed for all sessions, unless the peer does not read."""
        if self.open and not self.closed and not self.stuck_at:
            self._send(frame)

    def accept(self, tag: Tag, reply: Any, grant: Grant, handlers: dict[int, Handler]) -> None:
        """Opens the session with `handlers` for the messages that the credential allows. If the key
        is limited to some queues, each request carries its scope."""
        request = tag.request
        self.account.end(request)
        self.open = True
        self.grant = grant
        if self._transport is not None:
            read_more(self._transport)
        if grant.scope is not None:
            handlers = {
                code: with_scope(handler, grant.scope) for code, handler in handlers.items()
            }
        self.handlers = handlers
        self.sessions.counters.answered[HELLO] += 1
        self._send(self._connection.accept(request.request_id, reply))

    def turn_away(self, tag: Tag, refusal: Refusal) -> None:
        """Answers Hello with a refusal and closes."""
        self.answer(tag, refusal)
        self.close()

    def _send(self, frame: bytes) -> None:
        self._out.append(frame)
        self.account.add_unread(len(frame))
        if not self._dirty:
            self.mark_dirty()

    def mark_dirty(self) -> None:
        """Asks for a `flush` in the next round of the loop."""
        if not self._dirty and not self.closed:
            self._dirty = True
            self.sessions.mark_dirty(self)

    def flush(self, now: float) -> None:
        """Once per round: writes the collected answers, goes on with requests that waited."""
        self._dirty = False
        transport = self._transport
        if transport is None:
            return
        if self._out:
            data = self._out[0] if len(self._out) == 1 else b"".join(self._out)
            self._out.clear()
            transport.write(data)
            counters = self.sessions.counters
            counters.bytes_out += len(data)
            for arrival, count in self._arrivals.items():
                counters.observe(now - arrival, count)
            self._arrivals.clear()
            self.refresh_unread()
        if self.deferred:
            answer_deferred(self)
        if self.account.backlog:
            take_backlog(self, now)
        if self._paused_for_round:
            self._paused_for_round = False
            self.apply_reading_state()
        self.account.update()

    # --- limits -----------------------------------------------------------------------------------

    def is_full(self) -> bool:
        """Whether the peer has so much unread that nothing large should be added."""
        return self.account.unread >= self.account.size_max or self.stuck_at > 0

    def refresh_unread(self) -> bool:
        """Asks the transport how much is unread. True if that is less than was known."""
        transport = self._transport
        if transport is None or self._out:
            return False
        unread = transport.get_write_buffer_size()
        shrunk = unread < self.account.unread
        self.account.set_unread(unread)
        return shrunk

    def review(self) -> None:
        """Goes on if the peer has read. The sweep calls it, too: a transport that was never full
        does not say when the peer reads."""
        self.refresh_unread()
        self.account.update()
        if self.account.backlog or self.deferred:
            self.mark_dirty()

    def reads(self) -> bool:
        """Whether the node reads from this connection."""
        return not self._paused

    def descriptor(self) -> int:
        """The descriptor of its socket, or -1."""
        peer = self._transport and self._transport.get_extra_info("socket")
        return peer.fileno() if peer else -1

    def pause_reading(self) -> None:
        """The node as a whole holds too much: nothing is read until `resume_reading`."""
        self._paused_by_node = True
        self.apply_reading_state()

    def resume_reading(self) -> None:
        """The node as a whole has room again."""
        self._paused_by_node = False
        if self.account.backlog or self.deferred:
            self.mark_dirty()
        self.apply_reading_state()

    def set_awaits_turn(self, awaits_turn: bool) -> None:
        """Stops reading a large frame until `Uploads` gives it a turn, or resumes."""
        self._awaits_turn = awaits_turn
        self.apply_reading_state()

    def apply_reading_state(self) -> None:
        """Pauses or resumes the transport if there is a reason to read no more, or none left."""
        pause = bool(self.account.backlog) or self.stuck_at > 0 or self._paused_by_node
        pause = pause or self._paused_for_round or self._awaits_turn
        transport = self._transport
        if pause == self._paused or transport is None or transport.is_closing():
            return
        self._paused = pause
        if pause:
            transport.pause_reading()
        else:
            # Nothing was read until now, so the idle time-out starts again.
            self.frame_at = self.sessions.loop.time()
            transport.resume_reading()

    # --- the end ----------------------------------------------------------------------------------

    def leave(self, refusal: Refusal, foreign: bytes | None = None) -> None:
        """Tells the peer why, and closes. `foreign`: the answer in the protocol that it speaks."""
        if not self.closed:
            self._send(foreign or self._connection.goodbye(refusal))
            self.close()

    def close(self) -> None:
        """Closes when the answers are written. Requests that arrive until then are dropped."""
        transport = self._transport
        if transport is not None and not transport.is_closing():
            now = self.sessions.loop.time()
            self.account.backlog.clear()
            self.flush(now)
            self.closing_at = now
            transport.close()

    def abort(self, reason: str) -> None:
        """Closes at once. Answers that the peer has not read are lost."""
        if self._transport is not None:
            self.sessions.counters.drop(reason)
            self._transport.abort()


class _Withdrawals:
    """Waiting requests that the client has withdrawn, while its connection stays open.

    A withdrawn request is treated like one whose connection was lost (`wants`), but it is answered,
    so that the client can forget it.
    """

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        # Request id -> when it was withdrawn; the oldest first. A later request may reuse the id.
        self._times: dict[int, float] = {}
        self._forwarded: Tag | None = None  # the one that is being dropped
        self._is_due = False

    def add(self, request_id: int, arrival: float) -> None:
        """Withdraws a request. All of one round are looked for together."""
        self._times.pop(request_id, None)
        self._times[request_id] = arrival
        if len(self._times) > self._session.account.request_count_max:
            del self._times[next(iter(self._times))]
        if not self._is_due:
            self._is_due = True
            self._session.sessions.loop.call_soon(self._drop)

    def has(self, tag: Tag) -> bool:
        """Whether the request was withdrawn."""
        arrival, request = tag
        withdrawn_at = self._times.get(request.request_id)
        return withdrawn_at is not None and arrival <= withdrawn_at and request.message.may_wait

    def refusal(self, tag: Tag) -> Refusal:
        """The answer to a withdrawn request. The leader may have granted a forwarded claim."""
        unknown = type(tag.request.command) is ClaimTask and tag is self._forwarded
        return Refusal(ErrorCode.DEADLINE_EXCEEDED.value, "the request was withdrawn", 0, unknown)

    def _drop(self) -> None:
        self._is_due = False
        session = self._session
        for waiter in [one for one in session.parked if self.has(one.tag)]:
            session.sessions.drop_parked(waiter)
        for one in [one for one in session.forwarded if self.has(one.tag)]:
            self._forwarded = one.tag
            session.sessions.forwarding.drop_one(one)
        self._forwarded = None


def address_of(name: Any) -> str:
    """The address of a peer, as its transport names it."""
    if not isinstance(name, tuple):
        return str(name or "")
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
