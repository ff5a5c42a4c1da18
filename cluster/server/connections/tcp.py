"""Runs the TCP server to which clients and workers connect.

`BrokerServer` wires together the parts of `cluster.server`, opens the port, and shuts down
gracefully. `cluster/node.py` creates one for each node.
"""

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

# At shutdown, clients have this long to read their last answers.
CLOSE_SECS = 1.0
# At shutdown, the server checks this often whether all requests are answered.
POLL_SECS = 0.01
RETRY_AFTER_MS = 1_000
# The maximum number of concurrent TLS handshakes. Each takes a millisecond of CPU time and about
# 100 KiB. Handshakes count against the connection limit.
HANDSHAKE_COUNT_MAX = 256
# This many handshakes are always allowed, so that a full node can tell clients that it is full.
HANDSHAKE_COUNT_MIN = 64


class BrokerServer:
    """The server of one node. It runs entirely on one event loop.

    If a request fails because the state cannot be read, `on_failure` is called with the error.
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
        """Replaces the valid API keys. Returns how many sessions were closed as a result."""
        self._access.replace(keys)
        return self.sessions.revoke()

    def _forwarding(
        self,
        replica: ReplicaPort,
        loop: asyncio.AbstractEventLoop,
        route: Callable[[Requester], dict[int, Handler]],
    ) -> Forwarding:
        count_max = self.quota.waiting_count_max
        return Forwarding(loop, replica, self.counters, count_max, route, self._is_memory_full)

    def _is_memory_full(self) -> bool:
        return self.sessions.memory.is_full()

    def session(self) -> ClientSession:
        """Creates the asyncio protocol for a new client connection."""
        return ClientSession(self.sessions)

    def gateway_session(self, caller: str) -> ClientSession:
        """Creates the asyncio protocol for a connection from this node's REST and gRPC gateway.

        `caller` is the address of the gateway's client, whose API key applies. For the gateway's
        own requests, `caller` is empty and no key is needed.
        """
        grant = None if caller else GATEWAY
        return ClientSession(self.sessions, caller, grant)

    async def start(
        self, host: str, port: int, context: Callable[[], SSLContext] | None = None
    ) -> int:
        """Starts listening, and returns the port number. If `port` is 0, the system chooses it.

        To use TLS, pass a `context` function. It is called for each handshake. Raises `OSError` if
        the port cannot be opened.
        """
        if context is not None:
            text = "this port requires TLS: use taskqs:// instead of taskq://"
            answer = partial(_plain_answer, text)
            rules = PortRules(
                "broker.port", self._handshake_count_max, self.quota.hello_secs, answer
            )
            self._listener = TlsPort(context, self.session, rules, self.counters.drop)
            bound_port = await self._listener.open(host, port)
        else:
            backlog = self.quota.unauthenticated_count_max
            self._listener = await open_port(self.session, host, port, backlog)
            bound_port = self._listener.port
        self.sessions.start()
        return bound_port

    def _handshake_count_max(self) -> int:
        free_count = self.quota.connection_count_max - len(self.sessions)
        return max(min(free_count, HANDSHAKE_COUNT_MAX), HANDSHAKE_COUNT_MIN)

    async def stop(self, grace_secs: float = 5.0) -> None:
        """Stops accepting requests, waits up to `grace_secs` for open ones, and disconnects."""
        if self._listener is not None:
            self._listener.close()
        self.sessions.stop()
        for session in self.sessions.all():
            session.pause_reading()
        text = "the node is stopping"
        # Refuse all waiting requests, including the queries that accept a stale answer.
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
        """Closes the sessions without open requests, so that their clients move to another node.

        Returns whether all requests are answered, including those forwarded by other nodes.
        """
        busy = [session for session in self.sessions.all() if session.account.in_flight]
        for session in self.sessions.all():
            if not session.account.in_flight:
                session.close()
        return not busy and not any(session.account.in_flight for session in self.remotes.all())

    async def _until(self, done: Callable[[], bool], secs: float) -> None:
        """Calls `done` repeatedly until it returns true, for at most `secs`."""
        end = self._loop.time() + secs
        while not done() and self._loop.time() < end:  # noqa: ASYNC110  # polls only at shutdown
            await asyncio.sleep(POLL_SECS)


def _plain_answer(text: str, received: bytes) -> bytes:
    """Encodes the error `text` for a client without TLS, in the protocol that it used."""
    foreign = recognise(received[:BEGINNING_SIZE])
    if foreign is not None:
        return foreign_answer(foreign, text)
    return ServerConnection().goodbye(refuse(ErrorCode.INVALID_REQUEST, text))
