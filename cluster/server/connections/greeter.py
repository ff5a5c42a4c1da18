"""Answers Hello, the first request on each connection, which authenticates the client.

The reply describes the cluster, and is sent again whenever the leader changes. This module also
refuses clients that do not speak the taskq protocol.
"""

import asyncio

import structlog

from cluster.config.checks import is_open
from cluster.exposure import PROTECTED_TEXT
from cluster.server.access.access import Access
from cluster.server.connections.clients import Clients
from cluster.server.connections.session import ClientSession
from cluster.server.connections.tls_port import TLS_HANDSHAKE
from cluster.server.dispatch.dispatcher import Dispatcher
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import Quota
from cluster.server.requests.requester import Requester, Tag
from taskq.checks import why_no_session
from taskq.commands import PROTOCOL_VERSION, SPARE_PREFIX
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.limits import FRAME_SIZE_MAX
from taskq.protocol.connection import announcement
from taskq.protocol.foreign import foreign_answer, recognise
from taskq.results import HelloReply

log = structlog.get_logger("cluster.server.connections.turned_away")

# Each reason for refusing clients is logged at most once in this time.
QUIET_SECS = 60.0


class Greeter:
    """Accepts or refuses new clients."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        quota: Quota,
        counters: Counters,
        access: Access,
        dispatcher: Dispatcher,
        clients: Clients,
        server_version: str,
    ) -> None:
        self._loop = loop
        self._quota = quota
        self._counters = counters
        self._access = access
        self._dispatcher = dispatcher
        self._clients = clients
        self._server_version = server_version

        # Rate limiting of log messages.
        self._without_key = _RefusalLog(loop, "it sent no valid API key")
        self._from_outside = _RefusalLog(loop, "the node is in protected mode")
        self._with_tls = _RefusalLog(loop, "it uses TLS, and this port does not")
        self._foreign = _RefusalLog(loop, "it does not use the taskq protocol")

    def greet(self, session: Requester, tag: Tag) -> None:
        """Handles Hello. Either opens the session, or refuses and closes it."""
        assert isinstance(session, ClientSession), "Hello is not expected from other nodes"
        hello = tag.request.command
        if refusal := why_no_session(hello):
            session.turn_away(tag, refusal)
            return
        if self._access.is_protected and session.is_from_outside():
            self._from_outside.note(session.peer, PROTECTED_TEXT)
            # With PERMISSION_DENIED, an outbox relay would blame its rows, and stop sending them.
            session.turn_away(tag, refuse(ErrorCode.UNAUTHENTICATED, PROTECTED_TEXT))
            return
        grant = session.preset_grant or self._access.admit(hello.key)
        if isinstance(grant, Refusal):
            reason = "missing" if hello.key is None else "unknown"
            self._counters.count_unauthenticated(reason)
            self._without_key.note(session.peer, grant.message)
            # The refusal is delayed, which slows down the guessing of keys.
            self._loop.call_later(self._quota.refusal_secs, session.turn_away, tag, grant)
            return
        is_spare = hello.client.startswith(SPARE_PREFIX)
        limit_refusal = self._clients.admit(session, is_spare=is_spare)
        if limit_refusal is not None:
            session.turn_away(tag, limit_refusal)
            return
        handlers = self._dispatcher.handlers
        allowed = {code: handlers[code] for code in grant.codes if code in handlers}
        session.accept(tag, self._hello_reply(), grant, allowed)

    def refuse_invalid_data(
        self, session: ClientSession, data: bytes, error: ProtocolError
    ) -> None:
        """Refuses and disconnects a client that sent bytes which are not valid frames.

        If the client never sent Hello, `data` holds the first bytes of the connection. Bytes of
        another protocol, such as HTTP, cause a warning in the log: a program uses the wrong port.
        """
        # The message code 0 stands for an invalid request.
        self._counters.refuse(0, ErrorCode.INVALID_REQUEST.value)
        text = str(error)
        answer = None
        if not session.open and data.startswith(TLS_HANDSHAKE):
            text = "this port does not use TLS: use taskq:// instead of taskqs://"
            self._with_tls.note(session.peer, f"api.enable_tls is false; {text}")
        elif foreign := recognise(data):
            answer = foreign_answer(foreign)
            self._foreign.note(session.peer, f"it uses {foreign.value}")
        session.leave(refuse(ErrorCode.INVALID_REQUEST, text), answer)

    def announce_leader(self, leader: str) -> None:
        """Announces a new leader to all clients, so that they can connect to it directly."""
        if leader:
            frame = announcement(self._hello_reply())
            for session in self._clients.authenticated:
                session.announce(frame)

    def show_life(self) -> None:
        """Repeats the announcement to the clients whose pings cannot get through at the moment.

        They would otherwise take a slow upload, or a pause in reading, for a broken network path.
        """
        held_up = [
            session for session in self._clients.authenticated if session.reading.check_holdup()
        ]
        if held_up:
            frame = announcement(self._hello_reply())
            for session in held_up:
                session.announce(frame)

    def _hello_reply(self) -> HelloReply:
        replica = self._dispatcher.replica
        settings = replica.machine.settings
        return HelloReply(
            protocol_version=PROTOCOL_VERSION,
            cluster_id=replica.cluster_id,
            node_id=replica.node_id,
            leader=replica.leader,
            term=replica.term,
            members=[[node_id, self._offered(address)] for node_id, address in replica.members()],
            server_version=self._server_version,
            idle_timeout_ms=round(self._quota.idle_secs * 1000),
            frame_size_max=FRAME_SIZE_MAX,
            payload_size_max=settings.payload_size_max,
            result_size_max=settings.result_size_max,
            max_batch_claim=settings.max_batch_claim,
            requests_in_flight_max=self._quota.request_count_max,
        )

    def _offered(self, address: str) -> str:
        """Returns a member's address, or "" if protected mode would refuse the client there.

        A client that met such a refusal while its own node restarts would give up.
        """
        host, _, _port = address.rpartition(":")
        return "" if self._access.is_protected and is_open(host) else address


class _RefusalLog:
    """Logs the clients that are refused for one reason, at most once a minute.

    Each line says how many refusals were left out. So retrying clients cannot fill the disk.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, reason: str) -> None:
        self._loop = loop
        self._text = f"a client was refused: {reason}"
        self._quiet_until = 0.0
        self._unlogged_count = 0

    def note(self, address: str, why: str) -> None:
        """Logs a refused client, or only counts it if a line was logged recently."""
        now = self._loop.time()
        if now < self._quiet_until:
            self._unlogged_count += 1
            return
        self._quiet_until = now + QUIET_SECS
        more = {}
        if self._unlogged_count:
            more["others_since"] = self._unlogged_count
        log.warning(self._text, address=address, why=why, **more)
        self._unlogged_count = 0
