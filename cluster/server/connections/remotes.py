"""One `RemoteSession` for each node that passes requests on to this one.

Reads every message of other nodes about requests. Requests go to the session of that node, answers
to `Forwarding`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import structlog

from cluster.server.connections.remote_session import RemoteSession
from cluster.server.forwarding.forward_messages import Requests, pack_reset, read_message
from cluster.server.forwarding.forwarding import Forwarding
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler
from taskq.errors import ProtocolError

if TYPE_CHECKING:
    from cluster.server.connections.sessions import Sessions

log = structlog.get_logger(__name__)


class Remotes:
    """See the module. `handlers` carry out what other nodes pass on."""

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
        self._ended: dict[
            str, int
        ] = {}  # node -> its stream that has ended and must not begin again
        sessions.remotes = self
        replica.on_forward(self._receive)
        replica.on_peer_lost(self._lost)

    def all(self) -> list[RemoteSession]:
        """Sessions of all nodes that pass on requests."""
        return list(self._by_peer.values())

    def _receive(self, peer_id: str, data: bytes) -> None:
        try:
            message = read_message(data)
            if isinstance(message, Requests):
                self._take(peer_id, message)
            else:
                self._forwarding.receive(peer_id, message)
        except ProtocolError as error:
            # The sender is proved to be a member, so this is a bug or another version.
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
        if not self._replica.trusts(peer_id):
            self._lost(peer_id)  # it may have been a member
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
