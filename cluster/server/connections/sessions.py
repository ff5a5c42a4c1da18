"""All sessions of a node: their number and total size, the round that writes, the sweep.

A connection is unauthenticated until its Hello is accepted. Unauthenticated connections have a
limit of their own. A periodic sweep does all time-outs of connections, so no request needs a timer.
"""

from __future__ import annotations

import asyncio
import select
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import structlog

from cluster.server.access.access import Access
from cluster.server.connections.session import ClientSession
from cluster.server.connections.tls_port import TLS_HANDSHAKE
from cluster.server.dispatch.dispatcher import Dispatcher
from cluster.server.requests.account import Total
from cluster.server.requests.admission import Admission
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import Quota
from cluster.server.requests.requester import Handler, Requester, Tag
from cluster.server.requests.uploads import Uploads
from taskq.checks import why_no_session
from taskq.commands import PROTOCOL_VERSION, SPARE_PREFIX
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.limits import FRAME_SIZE_MAX
from taskq.protocol.connection import announcement
from taskq.protocol.foreign import foreign_answer, recognise
from taskq.results import HelloReply

if TYPE_CHECKING:
    from cluster.server.connections.remote_session import Remotes

log = structlog.get_logger(__name__)
turned_away_log = structlog.get_logger("cluster.server.connections.turned_away")

SWEEP_SECS = 1.0
# When a session is ended at once, the peer has this time to read the reason. Seconds.
GOODBYE_SECS = 1.0
# Clients that were refused for one reason are logged at most once in this time. Seconds.
QUIET_SECS = 60.0
RETRY_AFTER_MS = 1_000
_PEER_CLOSED: int = getattr(select, "POLLRDHUP", 0)


class Sessions:
    """Opens, flushes and closes the sessions of a node. `total` is what they hold together."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        quota: Quota,
        counters: Counters,
        access: Access,
        dispatcher: Dispatcher,
        server_version: str,
    ) -> None:
        self.loop = loop
        self.quota = quota
        self.counters = counters
        self.total = Total()
        self.admission = Admission(loop, dispatcher.replica)
        self.uploads = Uploads(loop, self.total, quota.upload_size_max)
        self.stopping = False
        self._access = access
        self._dispatcher = dispatcher
        self._server_version = server_version
        self._sessions: dict[ClientSession, None] = {}
        self._unauthenticated: dict[ClientSession, None] = {}  # the oldest first
        self._spare: dict[ClientSession, None] = {}  # sessions that give way to others
        self._dirty: list[Requester] = []
        self._paused: dict[Requester, None] = {}  # sessions that wait until the node holds less
        self._was_over = False  # at the last sweep
        self._told_full = False
        self._without_key = _RefusalLog(loop, "it sent no valid API key")
        self._with_tls = _RefusalLog(loop, "it uses TLS, and this port does not")
        self._foreign = _RefusalLog(loop, "it does not use the taskq protocol")
        self._sweeping: asyncio.TimerHandle | None = None
        self.answer: Callable[[Requester, Tag], None] = dispatcher.answer
        self.elsewhere: Callable[[Requester, Tag], None] = dispatcher.forwarding.refused
        self.forwarding = dispatcher.forwarding
        self.forward_again: Callable[[Requester, Tag], None] = self.forwarding.take_again
        self.admit: Callable[[Requester, Tag, Handler], None] = self.admission.come
        self.drop_parked = dispatcher.drop_parked
        self.remotes: Remotes  # set by `Remotes`
        dispatcher.replica.on_leader(self._leader_changed)

    def __len__(self) -> int:
        return len(self._sessions)

    def all(self) -> list[ClientSession]:
        """Every session, unauthenticated ones included."""
        return [*self._sessions, *self._unauthenticated]

    # --- coming and going -------------------------------------------------------------------------

    def enter(self, session: ClientSession) -> None:
        """A connection was made."""
        self.counters.accepted += 1
        if self.stopping:
            session.abort("stopping")
            return
        if len(self._unauthenticated) >= self.quota.unauthenticated_count_max:
            self.counters.turned_away += 1
            slowest = next(iter(self._unauthenticated))
            del self._unauthenticated[slowest]
            slowest.abort("no hello in a crowd")
        self._unauthenticated[session] = None

    def leave(self, session: Requester) -> None:
        """A connection was lost."""
        if isinstance(session, ClientSession):
            self._sessions.pop(session, None)
            self._spare.pop(session, None)
            self._unauthenticated.pop(session, None)
            self.uploads.end(session)
            self.uploads.give_turns()
        self._paused.pop(session, None)
        self._dispatcher.forget(session)

    def revoke(self) -> int:
        """Ends the sessions whose API key was revoked or has other rights now, and tells them why.
        Returns their number."""
        ended = [session for session in self._sessions if not self._access.still(session.grant)]
        text = "the API key was revoked, or its permissions were changed"
        for session in ended:
            self.counters.keep_out("revoked")
            session.leave(refuse(ErrorCode.UNAUTHENTICATED, text))
            session.closed = True  # none of its requests is carried out or waits any more
            self.leave(session)
            self.loop.call_later(GOODBYE_SECS, session.abort, "key revoked")
        return len(ended)

    def no_frames(self, session: ClientSession, data: bytes, error: ProtocolError) -> None:
        """Answers a client whose bytes are no frames, and closes. `data`: the first bytes of the
        connection, if it never said Hello. If they are of another protocol, that is logged, because
        a program uses the wrong port."""
        self.counters.refuse(0, ErrorCode.INVALID_REQUEST.value)
        text, answer = str(error), None
        if not session.open and data.startswith(TLS_HANDSHAKE):
            text = "this port does not use TLS: use taskq:// instead of taskqs://"
            self._with_tls.note(session.peer, f"api.enable_tls is false; {text}")
        elif foreign := recognise(data):
            answer = foreign_answer(foreign)
            self._foreign.note(session.peer, f"it uses {foreign.value}")
        session.leave(refuse(ErrorCode.INVALID_REQUEST, text), answer)

    def greet(self, session: Requester, tag: Tag) -> None:
        """Answers Hello: opens the session, or refuses it with the reason and closes."""
        assert isinstance(session, ClientSession), "Hello is not expected from other nodes"
        hello = tag.request.command
        if refusal := why_no_session(hello):
            session.turn_away(tag, refusal)
            return
        grant = session.given or self._access.admit(hello.key)
        if isinstance(grant, Refusal):
            reason = "missing" if hello.key is None else "unknown"
            self.counters.keep_out(reason)
            self._without_key.note(session.peer, grant.message)
            self.loop.call_later(self.quota.refusal_secs, session.turn_away, tag, grant)
            return
        is_spare = hello.client.startswith(SPARE_PREFIX)
        if len(self._sessions) >= self.quota.connection_count_max:
            if is_spare or not self._spare:
                self._refuse_one_more(session, tag, is_spare=is_spare)
                return
            newest, _ = self._spare.popitem()
            del self._sessions[newest]
            newest.abort("spare")
        if is_spare:
            self._spare[session] = None
        self._told_full = False
        self._unauthenticated.pop(session, None)
        self._sessions[session] = None
        handlers = self._dispatcher.handlers
        allowed = {code: handlers[code] for code in grant.codes if code in handlers}
        session.accept(tag, self._hello_reply(), grant, allowed)

    def _refuse_one_more(self, session: ClientSession, tag: Tag, *, is_spare: bool) -> None:
        if not is_spare:
            self.counters.turned_away += 1
        if not (is_spare or self._told_full):
            self._told_full = True  # once, until a connection is accepted again
            log.warning(
                "new connections are refused: the connection limit is reached. Close some, or"
                " raise broker.max_connections and the open file limit",
                max_connections=len(self._sessions),
            )
        text = (
            f"the node has reached its limit of {self.quota.connection_count_max} connections"
            " (max_connections)"
        )
        session.turn_away(tag, refuse(ErrorCode.TOO_MANY_CONNECTIONS, text, RETRY_AFTER_MS))

    def _hello_reply(self) -> HelloReply:
        replica = self._dispatcher.replica
        settings = replica.machine.settings
        return HelloReply(
            protocol_version=PROTOCOL_VERSION,
            cluster_id=replica.cluster_id,
            node_id=replica.node_id,
            leader=replica.leader,
            term=replica.term,
            members=[[node_id, address] for node_id, address in replica.members()],
            server_version=self._server_version,
            idle_timeout_ms=round(self.quota.idle_secs * 1000),
            frame_size_max=FRAME_SIZE_MAX,
            payload_size_max=settings.payload_size_max,
            result_size_max=settings.result_size_max,
            max_batch_claim=settings.max_batch_claim,
            requests_in_flight_max=self.quota.request_count_max,
        )

    def _leader_changed(self, leader: str) -> None:
        """Tells all clients, so that they go to the new leader if they can reach it."""
        if leader:
            frame = announcement(self._hello_reply())
            for session in self._sessions:
                session.announce(frame)

    # --- rounds -----------------------------------------------------------------------------------

    def mark_dirty(self, session: Requester) -> None:
        """Calls `flush` of the session in the next round of the loop. Once for each `flush`."""
        if not self._dirty:
            self.loop.call_soon(self._flush)
        self._dirty.append(session)

    def _flush(self) -> None:
        dirty, self._dirty = self._dirty, []
        now = self.loop.time()
        for session in dirty:
            try:
                session.flush(now)
            except Exception:
                # A bug in one connection must not leave the others unanswered.
                log.exception(
                    "a connection was closed because of a bug in taskq; the client will reconnect."
                    " Please report the traceback"
                )
                session.abort("bug")
        if self._paused:
            self._resume_reading()
        if self.uploads.waiting:
            self.uploads.give_turns()

    # --- total size -------------------------------------------------------------------------------

    def must_wait(self, session: Requester) -> bool:
        """Whether the node holds too much to read more for this session. Over the node's limit,
        sessions that hold more than their share must wait. Over twice the limit, all must."""
        if not self.is_over():
            return False
        quota = self.quota
        if self.total.size >= 2 * quota.node_size_max:
            return True
        return session.account.held_bytes() > quota.fair_size

    def is_over(self) -> bool:
        """Whether the node holds as much as it may."""
        size_max = self.quota.node_size_max
        return self.total.size >= size_max or self._dispatcher.replica.in_flight_bytes() >= size_max

    def is_promised(self) -> bool:
        """Whether the node reaches its limit once the claims in the log are answered."""
        return self.total.size + self.total.reserved >= self.quota.node_size_max

    def pause_reading(self, session: Requester) -> None:
        """Reads no more from a session, nor answers its large reads, until the node holds less."""
        if session not in self._paused:
            self._paused[session] = None
            session.pause_reading()

    def _resume_reading(self) -> None:
        if not self.is_over():
            paused, self._paused = self._paused, {}
            for session in paused:
                session.resume_reading()

    # --- the sweep --------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the sweep."""
        self._sweeping = self.loop.call_later(SWEEP_SECS, self._sweep)

    def stop(self) -> None:
        """Ends the sweep. From now on new connections are closed at once."""
        self.stopping = True
        if self._sweeping is not None:
            self._sweeping.cancel()
            self._sweeping = None

    def _sweep(self) -> None:
        self._sweeping = self.loop.call_later(SWEEP_SECS, self._sweep)
        now = self.loop.time()
        for session in self.all():
            session.review()
            reason = self._overdue(session, now)
            if reason:
                log.debug("a connection was closed", reason=reason, address=session.peer)
                session.abort(reason)
        for session in _departed(self._sessions):
            session.abort("gone")
        for uploader in self.uploads.overdue():
            log.warning(
                "a connection was closed: its large request was arriving too slowly, and those of"
                " other clients were waiting for it",
                reason="memory",
                address=uploader.peer,
            )
            uploader.abort("memory")
        self._shed()
        self._resume_reading()
        self.uploads.give_turns()

    def _overdue(self, session: ClientSession, now: float) -> str:
        """Why a session has to be closed; empty if it may stay."""
        idle = self.quota.idle_secs
        if session.closing_at:
            return "does not read" if now - session.closing_at > idle else ""
        if not session.open and now - session.opened_at > self.quota.hello_secs:
            return "no hello"
        if session.stuck_at and now - session.stuck_at > idle:
            return "does not read"
        return "idle" if session.reads() and now - session.frame_at > idle else ""

    def _shed(self) -> None:
        """If the node was over its limit at two sweeps in a row, nothing drains by itself. Then the
        sessions that hold most (incomplete frames, unread answers) are closed until there is
        room."""
        over = self.total.size >= self.quota.node_size_max
        if over and self._was_over:
            everybody: list[Requester] = [*self.all(), *self.remotes.all()]
            heaviest = sorted(everybody, key=lambda one: one.account.counted, reverse=True)
            room = self.total.size - self.quota.node_size_max
            for session in heaviest:
                if room < 0:
                    break
                size = session.account.counted
                room -= size
                log.warning(
                    "a connection was closed: client buffers are full, and this connection used"
                    " the most memory. The client sends large requests or does not read its"
                    " replies",
                    reason="memory",
                    address=session.peer,
                    size=size,
                )
                session.abort("memory")
        self._was_over = over


def _departed(sessions: Iterable[ClientSession]) -> list[ClientSession]:
    """The sessions whose peers have closed the connection while the node was not reading from it.

    The end of a stream is seen only by reading. Without this check, claims of a worker that is gone
    stay parked and are given tasks. Linux can tell without reading. On other systems such a session
    ends with its requests.
    """
    unread = {one.descriptor(): one for one in sessions if not one.reads()}
    unread.pop(-1, None)  # those without a socket
    if not unread or not _PEER_CLOSED:
        return []
    poll = select.poll()
    for fd in unread:
        poll.register(fd, _PEER_CLOSED)
    return [unread[fd] for fd, _ in poll.poll(0)]


class _RefusalLog:
    """Logs clients that were refused for one reason: the first one, then at most one line a minute,
    with the number of the others. So clients cannot fill a disk by trying again and again."""

    def __init__(self, loop: asyncio.AbstractEventLoop, reason: str) -> None:
        self._loop = loop
        self._text = f"a client was refused: {reason}"
        self._quiet_until = 0.0
        self._unsaid = 0

    def note(self, address: str, why: str) -> None:
        """A client at `address` was refused."""
        now = self._loop.time()
        if now < self._quiet_until:
            self._unsaid += 1
            return
        self._quiet_until = now + QUIET_SECS
        more = {"others_since": self._unsaid} if self._unsaid else {}
        turned_away_log.warning(self._text, address=address, why=why, **more)
        self._unsaid = 0
