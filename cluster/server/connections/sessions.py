"""Connects the sessions of a node to the parts that they share, and schedules their flushes.

A session serves one connection. A *flush* writes its buffered answers. The shared parts are:

- `Greeter`, which authenticates new clients.
- `Clients`, which limits the number of connections.
- `MemoryLimit`, which limits their total memory.
- `Sweep`, which enforces their timeouts.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

import structlog

from cluster.server.access.access import Access
from cluster.server.connections.clients import Clients
from cluster.server.connections.greeter import Greeter
from cluster.server.connections.memory_limit import MemoryLimit
from cluster.server.connections.session import ClientSession
from cluster.server.connections.sweep import Sweep
from cluster.server.dispatch.dispatcher import Dispatcher
from cluster.server.requests.account import Total
from cluster.server.requests.admission import Admission
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import Quota
from cluster.server.requests.requester import Handler, Requester, Tag
from cluster.server.requests.uploads import Uploads
from taskq.errors import ErrorCode, refuse

if TYPE_CHECKING:
    from cluster.server.connections.remote_session import Remotes

log = structlog.get_logger(__name__)

# How long a client with a revoked key has to read the reason before it is disconnected.
GOODBYE_SECS = 1.0


class Sessions:
    """Opens, flushes and closes the sessions of a node."""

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
        self.total = Total(quota.connection_size_max)  # the memory that all sessions use
        self.admission = Admission(loop, dispatcher.replica)
        # Limits how many large requests are received at once. Other senders wait for their turn.
        self.uploads = Uploads(loop, self.total, quota.upload_size_max)
        self.memory = MemoryLimit(quota, self.total, dispatcher.replica)
        self.clients = Clients(quota, counters)
        self.greeter = Greeter(
            loop, quota, counters, access, dispatcher, self.clients, server_version
        )
        self._sweep = Sweep(self)
        self.stopping = False
        self._access = access
        self._dispatcher = dispatcher
        self._dirty: list[Requester] = []  # sessions that need a flush

        # Sessions reach the rest of the server through these attributes.
        self.answer: Callable[[Requester, Tag], None] = dispatcher.answer
        self.forward: Callable[[Requester, Tag], None] = dispatcher.forwarding.refused
        self.forwarding = dispatcher.forwarding
        self.forward_again: Callable[[Requester, Tag], None] = self.forwarding.take_again
        self.admit: Callable[[Requester, Tag, Handler], None] = self.admission.admit
        self.drop_parked = dispatcher.drop_parked
        self.remotes: Remotes  # set by `Remotes`
        dispatcher.replica.on_leader(self.greeter.announce_leader)

    def __len__(self) -> int:
        return len(self.clients.authenticated)

    def all(self) -> list[ClientSession]:
        """Returns all sessions, including the unauthenticated ones."""
        return self.clients.all()

    def start(self) -> None:
        """Starts the sweep."""
        self._sweep.start()

    def stop(self) -> None:
        """Ends the sweep. From now on new connections are closed at once."""
        self.stopping = True
        self._sweep.stop()

    # --- opening and closing ----------------------------------------------------------------------

    def enter(self, session: ClientSession) -> None:
        """Registers a new connection, or closes it if the node is stopping."""
        self.counters.accepted += 1
        if self.stopping:
            session.abort("stopping")
            return
        self.clients.add(session)

    def leave(self, session: Requester) -> None:
        """Unregisters a closed session, and ends its waiting requests."""
        if isinstance(session, ClientSession):
            self.clients.remove(session)
            self.uploads.end(session)
            self.uploads.give_turns()
        self.memory.forget(session)
        self._dispatcher.forget(session)

    def revoke(self) -> int:
        """Closes the sessions whose API key was revoked or changed. Returns how many it closed."""
        ended = [
            session
            for session in self.clients.authenticated
            if not self._access.is_still_valid(session.grant)
        ]
        text = "the API key was revoked, or its permissions were changed"
        for session in ended:
            self.counters.count_unauthenticated("revoked")
            session.leave(refuse(ErrorCode.UNAUTHENTICATED, text))  # sends the reason, and closes
            session.closed = True  # stops its remaining requests from being executed
            self.leave(session)
            # Closing waits until the client has read the reason, so enforce a deadline.
            self.loop.call_later(GOODBYE_SECS, session.abort, "key revoked")
        return len(ended)

    # --- flushing ---------------------------------------------------------------------------------

    def mark_dirty(self, session: Requester) -> None:
        """Schedules one `flush` of the session for the next iteration of the event loop."""
        if not self._dirty:
            self.loop.call_soon(self._flush)
        self._dirty.append(session)

    def _flush(self) -> None:
        dirty = self._dirty
        self._dirty = []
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
        self.memory.resume_reading()
        if self.uploads.waiting:
            self.uploads.give_turns()
