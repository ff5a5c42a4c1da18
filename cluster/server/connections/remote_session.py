"""Receives the client requests that other nodes forward to this node as their leader.

Each other node sends its requests in a numbered *stream*, which one `RemoteSession` serves. The
sender has already checked the API keys. If a key is limited to some queues, that scope arrives with
the request.

One session serves many clients, so it is limited in bytes and not in number of requests:

- The sender limits the bytes of its unanswered requests (see `forward_stream.py`).
- The sender confirms the answers that it has relayed to its clients. Large answers wait while
  `ANSWER_WINDOW_SIZE` bytes are unconfirmed.
- Requests that wait for a task or a result may use only half of the session's memory, so they never
  block other requests.
"""

from collections import deque
from collections.abc import Callable, Iterator, MutableSet
from typing import TYPE_CHECKING, Any, ClassVar

import structlog

from cluster.server.access.scope import Scope
from cluster.server.forwarding.forward_messages import (
    MESSAGE_SIZE,
    SCOPE,
    Requests,
    pack_answers,
    pack_reset,
    read_message,
    read_scope,
)
from cluster.server.forwarding.forwarding import Forwarding
from cluster.server.requests.account import Account
from cluster.server.requests.intake import answer_deferred, take, take_backlog
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Tag
from taskq.errors import ErrorCode, ProtocolError, refuse
from taskq.limits import MIB
from taskq.primitives.packing import pack_array
from taskq.protocol.codec import (
    Rejected,
    Request,
    decode_request,
    encode_reply,
    join_reply,
)
from taskq.protocol.frame import Frame

if TYPE_CHECKING:
    from cluster.server.connections.sessions import Sessions
    from cluster.server.waiting.wait_clock import Waiter

log = structlog.get_logger("cluster.server.connections.remotes")

ANSWER_WINDOW_SIZE = 16 * MIB
# The delay before answers that could not be sent are retried.
RETRY_SECS = 0.01
RETRY_AFTER_MS = 200


def _decode(frames: list[Frame]) -> list[Request | Rejected]:
    """Decodes the requests in a message.

    A `SCOPE` frame sets the scope of the requests after it. An empty one means all queues.
    """
    requests: list[Request | Rejected] = []
    scope = None
    for kind, payload in frames:
        if kind == SCOPE:
            scope = Scope(read_scope(payload)) if payload else None
            continue
        request = decode_request(kind, payload)
        if scope is not None and isinstance(request, Request):
            request = request._replace(scope=scope)
        requests.append(request)
    return requests


class ParkedById:
    """A session's requests that wait for a task or a result, indexed by request id."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: dict[int, Waiter] = {}

    def add(self, waiter: Waiter) -> None:
        self._waiters[waiter.tag.request.request_id] = waiter

    def discard(self, waiter: Waiter) -> None:
        self._waiters.pop(waiter.tag.request.request_id, None)

    def get(self, request_id: int) -> Waiter | None:
        return self._waiters.get(request_id)

    def __iter__(self) -> Iterator[Waiter]:
        return iter(self._waiters.values())

    def __len__(self) -> int:
        return len(self._waiters)


class RemoteSession:
    """Serves one stream of requests from another node.

    It implements `Requester`, which documents the public attributes. `post(message)` sends a
    message to the other node, and returns whether it was sent.
    """

    __slots__ = (
        "_consumed",
        "_dirty",
        "_dropped",
        "_open",
        "_out",
        "_post",
        "account",
        "closed",
        "closing_at",
        "deferred",
        "forwarded",
        "handlers",
        "parked",
        "peer",
        "sessions",
        "stream",
        "stuck_at",
        "workers",
    )
    remote: ClassVar[bool] = True
    rights: ClassVar[tuple[str, str]] = ("", "")  # each request carries its own scope

    def __init__(
        self,
        sessions: Sessions,
        peer_id: str,
        stream: int,
        handlers: dict[int, Handler],
        post: Callable[[bytes], bool],
    ) -> None:
        self.sessions = sessions
        self.account = Account(sessions.total, sessions.quota.node_size_max)
        self.peer = peer_id
        self.stream = stream
        self.handlers = handlers
        self._post = post
        self._open: set[int] = set()  # the ids of unanswered requests
        self._dropped: set[int] = set()  # the ids of unanswered requests whose clients have left
        self._out: deque[bytes] = deque()  # encoded answers that are waiting to be sent
        self._consumed = 0  # bytes of answers that the other node has confirmed
        self._dirty = False  # whether a flush is scheduled
        self.deferred: deque[Tag] = deque()
        self.parked = ParkedById()
        self.forwarded: MutableSet[Any] = set()
        self.workers: dict[bytes, None] = {}
        self.closed = False
        self.stuck_at = 0.0
        self.closing_at = 0.0

    # --- requests ---------------------------------------------------------------------------------

    def receive(self, message: Requests) -> None:
        """Handles a message, which may confirm answers, abandon requests, and add new requests."""
        newly_confirmed_size = message.consumed - self._consumed
        if newly_confirmed_size > 0:
            self._consumed = message.consumed
            self.account.set_unread(self.account.unread - newly_confirmed_size)
            if self.deferred:
                self.mark_dirty()
        if message.dropped:
            self._drop([request_id for request_id in message.dropped if request_id in self._open])
        requests = _decode(message.frames)
        if requests:
            self._open.update([request.request_id for request in requests])
            arrival = self.sessions.loop.time()
            if self.sessions.stopping:
                self._turn_away(requests, arrival)
            elif self.account.backlog:  # earlier requests are still waiting to start
                self.account.backlog.append(requests, arrival)
            else:
                take(self, requests, arrival)
        self.account.update()
        if self.sessions.memory.must_wait(self):
            self.sessions.memory.pause_reading(self)

    def _turn_away(self, requests: list[Request | Rejected], arrival: float) -> None:
        """Refuses requests during shutdown. The other node retries them at the next leader."""
        refusal = refuse(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_AFTER_MS)
        for request in requests:
            if isinstance(request, Rejected):
                self.reject(request)
            else:
                self.account.begin(request)
                self.deliver(Tag(arrival, request), refusal)

    def _drop(self, request_ids: list[int]) -> None:
        """Abandons the requests with these ids, because their clients have left."""
        self._dropped.update(request_ids)
        for request_id in request_ids:
            waiter = self.parked.get(request_id)
            if waiter is not None:
                self.sessions.drop_parked(waiter)
        # A node that may be about to become the leader holds requests briefly, in `forwarded`.
        abandoned = [request for request in self.forwarded if not self.wants(request.tag)]
        for request in abandoned:
            self.sessions.forwarding.drop_one(request)

    def wants(self, tag: Tag) -> bool:
        """Returns whether the client is still waiting for the answer."""
        return not self.closed and tag.request.request_id not in self._dropped

    # --- answers ----------------------------------------------------------------------------------

    def deliver(self, tag: Tag, value: object) -> None:
        """Answers a request.

        Unlike a client's session, this does not forward a request that was refused with NO_LEADER.
        """
        request = tag.request
        frame = None
        if self.wants(tag):
            frame = self._packed(request.message.code, request.request_id, value)
        self._end_request(request, frame)

    answer = deliver

    def pass_on(self, tag: Tag, kind: int, body: bytes) -> None:
        """Exists only to implement `Requester`. A request is never forwarded a second time."""
        self._end_request(tag.request, join_reply(kind, tag.request.request_id, body))

    def reject(self, rejected: Rejected) -> None:
        """Refuses a request that is invalid, or unknown to this version of the node."""
        self._open.discard(rejected.request_id)
        # The message code 0 stands for an invalid request.
        self._send(self._packed(0, rejected.request_id, rejected.refusal))

    def _end_request(self, request: Request, frame: bytes | None) -> None:
        """Releases a request's memory, and sends its answer `frame` if there is one."""
        self.account.end(request)
        self._open.discard(request.request_id)
        self._dropped.discard(request.request_id)
        if frame is not None and not self.closed:
            self._send(frame)
            return
        self.account.update()
        if self.account.backlog:
            self.mark_dirty()  # the freed memory may let a waiting request start

    @staticmethod
    def _packed(code: int, request_id: int, value: Any) -> bytes:
        """Encodes an answer, or a refusal if the answer is too large for a frame."""
        try:
            return encode_reply(pack_array, code, request_id, value)
        except ProtocolError as error:
            refusal = refuse(ErrorCode.RESULT_TOO_LARGE, str(error))
            return encode_reply(pack_array, code, request_id, refusal)

    def _send(self, frame: bytes) -> None:
        self._out.append(frame)
        self.account.add_unread(len(frame))
        self.mark_dirty()

    def push(self, command: object) -> None:
        """Does nothing, because each node notifies its own workers when it applies an entry."""

    def mark_dirty(self) -> None:
        """Schedules a `flush` for the next iteration of the event loop."""
        if not self._dirty and not self.closed:
            self._dirty = True
            self.sessions.mark_dirty(self)

    def flush(self, now: float) -> None:
        """Sends the buffered answers, and continues with requests that had to wait."""
        self._dirty = False
        if self.closed:
            return
        while self._out:
            frames = self._next_frames()
            if not self._post(pack_answers(self.stream, frames)):
                self._out.extendleft(reversed(frames))
                self.sessions.loop.call_later(RETRY_SECS, self.mark_dirty)
                break
        if self.deferred:
            answer_deferred(self)
        if self.account.backlog:
            take_backlog(self, now)
        self.account.update()

    def _next_frames(self) -> list[bytes]:
        """Removes and returns as many buffered answers as fit into a message, and at least one."""
        out = self._out
        frames = [out.popleft()]
        size = len(frames[0])
        while out:
            size += len(out[0])
            if size > MESSAGE_SIZE:
                break
            frames.append(out.popleft())
        return frames

    # --- limits -----------------------------------------------------------------------------------

    def is_full(self) -> bool:
        """Returns whether large answers must wait until earlier ones are confirmed."""
        return self.account.unread >= ANSWER_WINDOW_SIZE

    def refresh_unread(self) -> bool:
        """Returns False, meaning that the size of the unconfirmed answers has not changed.

        There is nothing to refresh, because `receive` updates that size at each confirmation.
        """
        return False

    def apply_reading_state(self) -> None:
        """Does nothing. Raft shares the connection, so reading must never pause."""

    def pause_reading(self) -> None:
        """Does nothing. Raft shares the connection, so reading must never pause."""

    def resume_reading(self) -> None:
        """Continues with waiting requests, because the node is below its memory limit again."""
        if self.account.backlog or self.deferred:
            self.mark_dirty()

    # --- closing ----------------------------------------------------------------------------------

    def close(self) -> None:
        """Ends the stream, and discards its waiting requests and unsent answers."""
        self.closed = True
        self._out.clear()
        self.account.clear()
        while self.deferred:
            self.answer(self.deferred.popleft(), None)  # only releases the request's memory
        self.sessions.leave(self)
        self.account.update()

    def abort(self, reason: str) -> None:
        """Ends the stream and tells the other node."""
        self.sessions.counters.drop(reason)
        self.sessions.remotes.reset(self)


class Remotes:
    """Keeps one `RemoteSession` for each node that forwards requests to this node.

    It receives all forwarding messages. Requests go to the sender's session, where `handlers`
    execute them. Answers to the requests that this node has forwarded go to `Forwarding`.
    """

    def __init__(
        self,
        replica: ReplicaPort,
        sessions: Sessions,
        forwarding: Forwarding,
        handlers: dict[int, Handler],
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._forwarding = forwarding
        self._handlers = handlers
        self._by_peer: dict[str, RemoteSession] = {}
        # The number of each node's last ended stream. That stream must not be reopened.
        self._ended: dict[str, int] = {}
        sessions.remotes = self
        replica.on_forward(self._receive)
        replica.on_peer_lost(self._lost)

    def all(self) -> list[RemoteSession]:
        """Returns the sessions of all nodes that forward requests."""
        return list(self._by_peer.values())

    def _receive(self, peer_id: str, data: bytes) -> None:
        try:
            message = read_message(data)
            if isinstance(message, Requests):
                self._take(peer_id, message)
            else:
                self._forwarding.receive(peer_id, message)
        except ProtocolError as error:
            # The sender is authenticated, so the cause is a bug or a different version.
            log.error(
                "a forwarded message from another node could not be decoded: the outcome of its"
                " requests is unknown, and clients retry them. Run the same version on all nodes",
                peer=peer_id,
                why=str(error),
            )
            session = self._by_peer.get(peer_id)
            if session is not None:
                self.reset(session)
            self._forwarding.lost(peer_id)

    def _take(self, peer_id: str, message: Requests) -> None:
        """Passes requests to the session of their stream, which is created if the stream is new."""
        if not self._replica.trusts(peer_id):
            self._lost(peer_id)  # a former member may still have a session
            self._replica.send(peer_id, pack_reset(message.stream))
            return
        session = self._by_peer.get(peer_id)
        if session is None or session.stream != message.stream:
            if self._ended.get(peer_id) == message.stream:
                self._replica.send(peer_id, pack_reset(message.stream))
                return
            if session is not None:
                self._end(session)
            session = self._begin(peer_id, message.stream)
        session.receive(message)

    def _begin(self, peer_id: str, stream: int) -> RemoteSession:
        def post(message: bytes) -> bool:
            return self._replica.send(peer_id, message)

        session = RemoteSession(self._sessions, peer_id, stream, self._handlers, post)
        self._by_peer[peer_id] = session
        return session

    def _lost(self, peer_id: str) -> None:
        session = self._by_peer.get(peer_id)
        if session is not None:
            self._end(session)

    def _end(self, session: RemoteSession) -> None:
        self._by_peer.pop(session.peer, None)
        self._ended[session.peer] = session.stream
        session.close()

    def reset(self, session: RemoteSession) -> None:
        """Ends a session and tells the other node. The outcome of its open requests is unknown."""
        self._end(session)
        self._replica.send(session.peer, pack_reset(session.stream))
