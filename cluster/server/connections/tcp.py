"""The port for clients and workers. When it stops, every request gets its answer first.

`BrokerServer` joins the parts of this package. `cluster/node.py` makes one for each node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from ssl import SSLContext

from cluster.config.groups import ApiKey
from cluster.history.series import Series
from cluster.listening import ListeningPort, open_port
from cluster.server.access.access import GATEWAY, Access
from cluster.server.connections.remote_session import Remotes
from cluster.server.connections.session import ClientSession
from cluster.server.connections.sessions import Sessions
from cluster.server.connections.tls_port import PortRules, TlsPort
from cluster.server.dispatch.dispatcher import Dispatcher
from cluster.server.dispatch.pushes import WorkerLinks
from cluster.server.forwarding.forwarding import Forwarding
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import Quota
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester
from cluster.server.waiting.waiters import Waiting
from taskq.errors import ErrorCode, refuse
from taskq.protocol.connection import ServerConnection
from taskq.protocol.foreign import BEGINNING_SIZE, foreign_answer, recognise

# When all requests are answered, clients have this time to read the answers. Seconds.
CLOSE_SECS = 1.0
# While stopping: how often to check whether all requests are answered. Seconds.
POLL_SECS = 0.01
RETRY_AFTER_MS = 1_000
# TLS handshakes under way at once. Each costs a core a millisecond, and some 100 KiB for a moment.
# They count as connections, except HANDSHAKE_COUNT_MIN of them: a full node still accepts those to
# tell the clients that it is full.
HANDSHAKE_COUNT_MAX, HANDSHAKE_COUNT_MIN = 256, 64


class BrokerServer:
    """One node's server. All of it runs on the loop on which it was made.

    `on_failure` is called if the state cannot be read, after the request was refused.
    """

    def __init__(
        self,
        replica: ReplicaPort,
        access: Access,
        quota: Quota | None = None,
        *,
        server_version: str = "",
        on_failure: Callable[[BaseException], None] = lambda _: None,
        history: Series | None = None,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        self.quota = quota or Quota()
        self.counters = Counters()
        loop = loop or asyncio.get_running_loop()
        self.waiting = Waiting(loop, replica, self.quota.waiting_count_max)
        self.links = WorkerLinks()
        self.dispatcher = Dispatcher(
            replica,
            self.waiting,
            self.links,
            access,
            on_failure=on_failure,
            make_forwarding=partial(self._forwarding, replica, loop),
            server_version=server_version,
            history=history,
        )
        self.forwarding = self.dispatcher.forwarding
        self.sessions = Sessions(
            loop, self.quota, self.counters, access, self.dispatcher, server_version
        )
        self.remotes = Remotes(
            replica, self.sessions, self.forwarding, self.dispatcher.remote_handlers
        )
        self._access = access
        self._loop = loop
        self._listener: ListeningPort | TlsPort | None = None

    def replace_keys(self, keys: Sequence[ApiKey]) -> int:
        """Replaces the valid API keys. Returns how many sessions ended because theirs is gone."""
        self._access.replace(keys)
        return self.sessions.revoke()

    def _forwarding(
        self,
        replica: ReplicaPort,
        loop: asyncio.AbstractEventLoop,
        route: Callable[[Requester], dict[int, Handler]],
    ) -> Forwarding:
        count_max = self.quota.waiting_count_max
        return Forwarding(loop, replica, self.counters, count_max, route, self._is_over)

    def _is_over(self) -> bool:
        return self.sessions.is_over()

    def session(self) -> ClientSession:
        """A protocol for one connection."""
        return ClientSession(self.sessions)

    def gateway_session(self, caller: str) -> ClientSession:
        """A protocol for one connection of this node's gateway. `caller`: the address of the client
        for which it asks, with that client's key; empty: it asks for itself."""
        return ClientSession(self.sessions, caller, None if caller else GATEWAY)

    async def start(
        self, host: str, port: int, context: Callable[[], SSLContext] | None = None
    ) -> int:
        """Listens, with TLS if `context` is given: it returns the context for each handshake.
        Returns the port, which the system chooses if `port` is 0. Raises OSError."""
        if context is not None:
            text = "this port requires TLS: use taskqs:// instead of taskq://"
            answer = partial(_plain_answer, text)
            rules = PortRules(
                "broker.port", self._handshake_count_max, self.quota.hello_secs, answer
            )
            self._listener = TlsPort(context, self.session, rules, self.counters.drop)
            taken = await self._listener.open(host, port)
        else:
            backlog = self.quota.unauthenticated_count_max
            self._listener = await open_port(self.session, host, port, backlog)
            taken = self._listener.port
        self.sessions.start()
        return taken

    def _handshake_count_max(self) -> int:
        room = self.quota.connection_count_max - len(self.sessions)
        return max(min(room, HANDSHAKE_COUNT_MAX), HANDSHAKE_COUNT_MIN)

    async def stop(self, grace_secs: float = 5.0) -> None:
        """Takes no more requests, answers the open ones for at most `grace_secs`, then closes."""
        if self._listener is not None:
            self._listener.close()
        self.sessions.stop()
        for session in self.sessions.all():
            session.pause_reading()
        text = "the node is stopping"
        self.waiting.refuse_all(refuse(ErrorCode.UNAVAILABLE, text, RETRY_AFTER_MS), stale=True)
        self.forwarding.refuse_all()
        await self._until(self._close_idle, grace_secs)
        for session in self.sessions.all():
            session.close()
        await self._until(lambda: not self.sessions.all(), CLOSE_SECS)
        for session in self.sessions.all():
            session.abort("stopping")
        self.waiting.stop()
        self.forwarding.stop()
        self.dispatcher.questions.stop()
        self.dispatcher.backups.stop()

    def _close_idle(self) -> bool:
        """Closes sessions that have all their answers: their clients go to another node. True if no
        request is open."""
        busy = [session for session in self.sessions.all() if session.account.in_flight]
        for session in self.sessions.all():
            if not session.account.in_flight:
                session.close()
        return not busy and not any(session.account.in_flight for session in self.remotes.all())

    async def _until(self, done: Callable[[], bool], secs: float) -> None:
        end = self._loop.time() + secs
        while not done() and self._loop.time() < end:  # noqa: ASYNC110  # once, at the end
            await asyncio.sleep(POLL_SECS)


def _plain_answer(text: str, said: bytes) -> bytes:
    """Tells a client without TLS that the port speaks TLS, in the protocol of the client."""
    foreign = recognise(said[:BEGINNING_SIZE])
    if foreign is not None:
        return foreign_answer(foreign, text)
    return ServerConnection().goodbye(refuse(ErrorCode.INVALID_REQUEST, text))
