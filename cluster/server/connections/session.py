"""Serves one connection of a client or worker: decodes its requests, and writes the answers.

The first request must be Hello, which authenticates the client. If Hello is refused, the connection
is closed.

For speed, no asyncio task, future, timer or closure is created per request. Handlers receive a
`Tag`, which holds the request and its arrival time, and pass it back with the answer. Answers are
buffered, and written once per round of the event loop.

`Quota` limits the memory of a connection, and `Account` tracks it. At the limit, the session keeps
the requests that have arrived in a backlog, and stops reading. `Uploads` limits how many large
frames the node receives at once, so a session may also have to wait for its turn to read one.
"""

import asyncio
from collections import deque
from collections.abc import Mapping, MutableSet
from typing import TYPE_CHECKING, Any, ClassVar, cast

from cluster.exposure import is_loopback
from cluster.server.access import audit
from cluster.server.access.access import Grant
from cluster.server.access.scope import with_scope
from cluster.server.connections.answer_buffer import AnswerBuffer
from cluster.server.connections.read_control import ReadControl
from cluster.server.connections.tls_port import enlarge_receive_buffer
from cluster.server.connections.withdrawals import Withdrawals
from cluster.server.requests.account import Account
from cluster.server.requests.intake import answer_deferred, take, take_backlog
from cluster.server.requests.quota import LARGE_REQUEST_SIZE, PROGRESS_SIZE
from cluster.server.requests.requester import Handler, Tag
from taskq.commands import Hello
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.primitives.packing import pack_array
from taskq.protocol.codec import Rejected, Request, join_reply
from taskq.protocol.connection import ServerConnection
from taskq.registry import MESSAGE_OF
from taskq.results import Done

if TYPE_CHECKING:
    from cluster.server.connections.sessions import Sessions

HELLO = MESSAGE_OF[Hello].code
# The permissions of a client before its Hello is accepted.
NOTHING = Grant(frozenset())
NO_LEADER = ErrorCode.NO_LEADER.value


class ClientSession(asyncio.Protocol):
    """The asyncio protocol for one client connection. It implements `Requester`."""

    __slots__ = (
        "_answers",
        "_connection",
        "_dirty",
        "_is_uploading",
        "_last_audit_line",
        "_transport",
        "_withdrawals",
        "account",
        "caller",
        "closed",
        "closing_at",
        "deferred",
        "forwarded",
        "grant",
        "handlers",
        "open",
        "opened_at",
        "parked",
        "peer",
        "preset_grant",
        "reading",
        "sessions",
        "stuck_at",
        "workers",
    )

    remote: ClassVar[bool] = False

    def __init__(
        self, sessions: Sessions, caller: str | None = None, preset_grant: Grant | None = None
    ) -> None:
        quota = sessions.quota
        self.sessions = sessions
        # These two are set only for connections from the node's REST and gRPC gateway.
        self.caller = caller  # the address of the gateway's client
        self.preset_grant = preset_grant  # permissions that apply without an API key

        self.account = Account(
            sessions.total, quota.connection_size_max, request_count_max=quota.request_count_max
        )
        self._connection = ServerConnection(pack_array)
        self._transport: asyncio.Transport | None = None
        self._answers = AnswerBuffer()
        self._dirty = False  # whether a flush is scheduled
        self._is_uploading = False  # a large, incomplete frame is registered with `Uploads`

        # Requests.
        self._last_audit_line: Mapping[str, Any] | None = None
        # The waiting requests that the client has cancelled. It is created on first use.
        self._withdrawals: Withdrawals | None = None
        self.handlers: dict[int, Handler] = {HELLO: sessions.greeter.greet}  # by message code
        self.deferred: deque[Tag] = deque()  # queries postponed until their answers fit in memory
        self.parked: MutableSet[Any] = set()  # requests that wait for a task or a result
        self.forwarded: MutableSet[Any] = set()  # requests being forwarded to the leader
        self.workers: dict[bytes, None] = {}  # the ids of the workers that use this connection

        # The state of the connection. Times are event loop times.
        self.open = False  # whether Hello was accepted
        self.closed = False
        self.grant = NOTHING  # the client's permissions
        self.peer = ""  # the client's address, for logs
        self.stuck_at = 0.0  # when the client stopped reading its answers, or 0 if it is reading
        self.closing_at = 0.0  # when the connection began to close, or 0 if it has not
        self.opened_at = sessions.loop.time()
        self.reading = ReadControl(sessions.loop, self.opened_at)

    @property
    def rights(self) -> tuple[str, str]:
        """The role and queue pattern of the client's API key. Both are empty without a key."""
        return self.grant.rights

    def is_from_outside(self) -> bool:
        """Returns whether the client has reached the client port from outside loopback."""
        if self.caller is not None:
            return False  # the gateway judges the peers of its own ports
        transport = self._transport
        return transport is None or not is_loopback(transport.get_extra_info("peername"))

    # --- called by the transport ------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Sets up the transport, and registers the session with `Sessions`."""
        # uvloop's transports are not subclasses of asyncio's.
        transport = cast("asyncio.Transport", transport)
        self._transport = transport
        high = self.sessions.quota.write_high
        transport.set_write_buffer_limits(high=high, low=high // 4)
        if self.caller is None:
            self.peer = address_of(transport.get_extra_info("peername"))
        else:
            self.peer = self.caller
        self.sessions.enter(self)

    def data_received(self, data: bytes) -> None:
        """Decodes received bytes, and starts each request that is now complete."""
        if self.closed or self.closing_at:
            return
        sessions = self.sessions
        sessions.counters.bytes_in += len(data)
        arrival = sessions.loop.time()
        account = self.account
        connection = self._connection
        try:
            requests = connection.receive(data)
        except ProtocolError as error:
            account.incomplete = connection.pending
            sessions.greeter.refuse_invalid_data(self, connection.beginning, error)
            return
        account.incomplete = connection.pending
        if requests:
            self.reading.reset_idle_time(arrival)
            if account.backlog:
                account.backlog.append(requests, arrival)
            else:
                take(self, requests, arrival)
            if len(data) >= PROGRESS_SIZE and sessions.admission.holds(self):
                # This was a large read, and earlier commands of this connection still wait to enter
                # the log. Without a pause, the event loop would read megabytes more in this round,
                # and decoding them is slow.
                self.reading.paused_for_round = True
                self.mark_dirty()
                self.apply_reading_state()
        else:
            self.reading.count_partial_frame(len(data), arrival)
        if self._is_uploading or account.incomplete:
            self._follow_upload(len(data), has_completed_frame=bool(requests))
        account.update()
        if sessions.memory.must_wait(self):
            sessions.memory.pause_reading(self)

    def _follow_upload(self, read_size: int, *, has_completed_frame: bool) -> None:
        """Reports the start, progress and completion of large frames to `Uploads`."""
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
        """Stops reading from a client that is not reading its answers."""
        if not self.stuck_at:
            self.stuck_at = self.sessions.loop.time()
        self.apply_reading_state()

    def resume_writing(self) -> None:
        """Resumes the session after the client has read most of its answers."""
        self.stuck_at = 0.0
        self.review()
        self.apply_reading_state()

    def connection_lost(self, exc: Exception | None) -> None:
        """Discards waiting requests and unsent answers. Commands already in the log still run."""
        self.closed = True
        self._answers.discard()
        if self._is_uploading:
            # Replace the decoder to free its incomplete frame. The session itself may stay in
            # memory for a while, because commands in the log refer to it.
            self._connection = ServerConnection(pack_array)
        self.account.clear()
        self._transport = None
        while self.deferred:
            self.answer(self.deferred.popleft(), None)  # only releases the request's memory
        self.sessions.leave(self)
        self.account.update()

    def eof_received(self) -> bool:
        """Returns false, which makes asyncio close the connection."""
        return False

    # --- answers ----------------------------------------------------------------------------------

    def wants(self, tag: Tag) -> bool:
        """Returns whether the client still wants the answer.

        That ends when the client disconnects or withdraws the request.
        """
        return not self.closed and (self._withdrawals is None or not self._withdrawals.has(tag))

    def withdraw(self, tag: Tag) -> None:
        """Handles `Withdraw`, with which a client cancels one of its waiting requests."""
        if self._withdrawals is None:
            self._withdrawals = Withdrawals(self)
        self._withdrawals.add(tag.request.command.request_id, tag.arrival)
        self.answer(tag, Done())

    def deliver(self, tag: Tag, value: Any) -> None:
        """Answers a request, or forwards it if it was refused because this is not the leader.

        A request with an `unknown` outcome is not forwarded, because it may have been executed.
        """
        if type(value) is Refusal and value.code == NO_LEADER and not value.unknown:
            self.sessions.forward(self, tag)
        else:
            self.answer(tag, value)

    def answer(self, tag: Tag, value: Any) -> None:
        """Answers a request. `value` is a reply, a refusal, or None for an abandoned request.

        It must be called only once per request.
        """
        arrival, request = tag
        code = request.message.code
        if not self._end_request(request, value):
            return
        if value is None and self._withdrawals is not None:
            # The request was abandoned although the client is connected, so it was withdrawn.
            value = self._withdrawals.refusal(tag)
        if type(value) is Refusal and request.may_have_run:
            # The refusal of a retry says nothing about the earlier attempt.
            value = value._replace(unknown=True)
        frame = self._connection.reply(code, request.request_id, value)
        if type(value) is Refusal:
            self.sessions.counters.refuse(code, value.code)
        else:
            self.sessions.counters.answered[code] += 1
        self._answers.measure_from(arrival)
        self._send(frame)

    def pass_on(self, tag: Tag, kind: int, body: bytes) -> None:
        """Answers a forwarded request with the reply that the leader has already encoded."""
        arrival, request = tag
        try:
            frame = join_reply(kind, request.request_id, body)
        except ProtocolError as error:
            # The reply fitted into a frame with the request id that the nodes used. The client's
            # own id can take more bytes, which makes the frame too large.
            self.answer(tag, refuse(ErrorCode.RESULT_TOO_LARGE, str(error)))
            return
        if not self._end_request(request, body):
            return
        self.sessions.counters.answered[request.message.code] += 1
        self._answers.measure_from(arrival)
        self._send(frame)

    def _end_request(self, request: Request, value: Any) -> bool:
        """Releases a request's memory, and writes admin requests to the audit log.

        `value` is the request's answer. Returns whether the client is still connected.
        """
        self.account.end(request)
        if self.account.weights:  # `admission` has reserved capacity for commands of this session
            self.sessions.admission.end(self.account, request)
        if request.message.code in audit.CODES:
            self._last_audit_line = audit.note(
                self.grant, self.peer, request, value, self._last_audit_line
            )
        if self.closed:
            self.account.update()
        return not self.closed

    def reject(self, rejected: Rejected) -> None:
        """Answers a frame that is not a valid request.

        An invalid Hello also closes the connection, because Hello cannot be retried.
        """
        # The message code 0 stands for an invalid request.
        self.sessions.counters.refuse(0, rejected.refusal.code)
        self._send(self._connection.reply(0, rejected.request_id, rejected.refusal))
        if not self.open:
            self.close()

    def push(self, command: Any) -> None:
        """Sends an unrequested message, unless the client has stopped reading."""
        if self.open and not self.closed and not self.stuck_at:
            self.sessions.counters.pushed += 1
            self._send(self._connection.push(command))

    def announce(self, frame: bytes) -> None:
        """Sends an already encoded broadcast, unless the client has stopped reading."""
        if self.open and not self.closed and not self.stuck_at:
            self._send(frame)

    def accept(self, tag: Tag, reply: Any, grant: Grant, handlers: dict[int, Handler]) -> None:
        """Accepts Hello, and installs the `handlers` of the messages that the client may send.

        If the API key is limited to some queues, that scope is attached to each later request.
        """
        request = tag.request
        self.account.end(request)
        self.open = True
        self.grant = grant
        if self._transport is not None:
            enlarge_receive_buffer(self._transport)
        if grant.scope is not None:
            handlers = {
                code: with_scope(handler, grant.scope) for code, handler in handlers.items()
            }
        self.handlers = handlers
        self.sessions.counters.answered[HELLO] += 1
        self._send(self._connection.accept(request.request_id, reply))

    def turn_away(self, tag: Tag, refusal: Refusal) -> None:
        """Refuses Hello, and closes the connection."""
        self.answer(tag, refusal)
        self.close()

    def _send(self, frame: bytes) -> None:
        self._answers.add(frame)
        self.account.add_unread(len(frame))
        if not self._dirty:
            self.mark_dirty()

    def mark_dirty(self) -> None:
        """Asks for a `flush` in the next round of the loop."""
        if not self._dirty and not self.closed:
            self._dirty = True
            self.sessions.mark_dirty(self)

    def flush(self, now: float) -> None:
        """Writes the buffered answers, and continues with requests that had to wait."""
        self._dirty = False
        transport = self._transport
        if transport is None:
            return
        if not self._answers.is_empty():
            self._answers.write_to(transport, self.sessions.counters, now)
            self.refresh_unread()
        if self.deferred:
            answer_deferred(self)
        if self.account.backlog:
            take_backlog(self, now)
        if self.reading.paused_for_round:
            self.reading.paused_for_round = False
            self.apply_reading_state()
        self.account.update()

    # --- limits -----------------------------------------------------------------------------------

    def is_full(self) -> bool:
        """Returns whether large answers must wait until the client has read earlier ones."""
        return self.account.unread >= self.account.size_max or self.stuck_at > 0

    def refresh_unread(self) -> bool:
        """Updates the unread size from the transport's buffer. Returns whether it has decreased."""
        transport = self._transport
        if transport is None or not self._answers.is_empty():
            return False  # the transport is gone, or its buffer does not have all answers yet
        unread = transport.get_write_buffer_size()
        shrunk = unread < self.account.unread
        self.account.set_unread(unread)
        return shrunk

    def review(self) -> None:
        """Checks whether the client has read answers, and retries the requests that had to wait.

        `Sweep` also calls this periodically, because a transport reports that its buffer has
        drained only if the buffer was full.
        """
        self.refresh_unread()
        self.account.update()
        if self.account.backlog or self.deferred:
            self.mark_dirty()

    def descriptor(self) -> int:
        """Returns the socket's file descriptor, or -1 if there is no socket."""
        if self._transport is None:
            return -1
        socket = self._transport.get_extra_info("socket")
        return socket.fileno() if socket else -1

    def pause_reading(self) -> None:
        """Stops reading, because the node has reached its memory limit."""
        self.reading.paused_by_node = True
        self.apply_reading_state()

    def resume_reading(self) -> None:
        """Undoes `pause_reading`, because the node is below its memory limit again."""
        self.reading.paused_by_node = False
        if self.account.backlog or self.deferred:
            self.mark_dirty()
        self.apply_reading_state()

    def set_awaits_turn(self, awaits_turn: bool) -> None:
        """Pauses or resumes the reading of a large frame. `Uploads` calls this."""
        self.reading.awaits_turn = awaits_turn
        self.apply_reading_state()

    def apply_reading_state(self) -> None:
        """Pauses the transport if there is any reason not to read, and otherwise resumes it."""
        is_congested = bool(self.account.backlog) or self.stuck_at > 0
        self.reading.apply(self._transport, is_congested=is_congested)

    # --- closing ----------------------------------------------------------------------------------

    def leave(self, refusal: Refusal, foreign: bytes | None = None) -> None:
        """Sends `refusal` as the reason for closing, and closes the connection.

        For a client of another protocol, such as HTTP, the bytes in `foreign` are sent instead.
        """
        if not self.closed:
            self._send(foreign or self._connection.goodbye(refusal))
            self.close()

    def close(self) -> None:
        """Closes the connection after writing the buffered answers. Ignores further requests."""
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


def address_of(name: Any) -> str:
    """Formats a transport's "peername" as "host:port"."""
    if not isinstance(name, tuple):
        return str(name or "")
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
