"""Keeps the list of a node's client connections, and limits their number.

A session serves one connection. It is unauthenticated until its first request, Hello, is accepted.
Unauthenticated connections have a separate limit. A client can mark a connection as *spare*, which
allows the node to close it in favour of another client.
"""

import structlog

from cluster.server.connections.session import ClientSession
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import Quota
from taskq.errors import ErrorCode, Refusal, refuse

# This module is a helper of `sessions.py`, and logs under that module's name.
log = structlog.get_logger("cluster.server.connections.sessions")

RETRY_AFTER_MS = 1_000


class Clients:
    """The sessions of all connected clients."""

    def __init__(self, quota: Quota, counters: Counters) -> None:
        self._quota = quota
        self._counters = counters
        # Groups of sessions. The dicts are used as ordered sets.
        self.authenticated: dict[ClientSession, None] = {}
        self._unauthenticated: dict[ClientSession, None] = {}  # the oldest first
        self._spare: dict[ClientSession, None] = {}
        self._has_logged_full = False  # whether reaching the connection limit was logged

    def all(self) -> list[ClientSession]:
        """Returns all sessions, including the unauthenticated ones."""
        return [*self.authenticated, *self._unauthenticated]

    def add(self, session: ClientSession) -> None:
        """Registers a new connection. At the limit, closes the oldest unauthenticated one."""
        if len(self._unauthenticated) >= self._quota.unauthenticated_count_max:
            self._counters.turned_away += 1
            oldest = next(iter(self._unauthenticated))
            del self._unauthenticated[oldest]
            oldest.abort("no hello in a crowd")
        self._unauthenticated[session] = None

    def remove(self, session: ClientSession) -> None:
        """Unregisters a session, if it is registered."""
        self.authenticated.pop(session, None)
        self._spare.pop(session, None)
        self._unauthenticated.pop(session, None)

    def admit(self, session: ClientSession, *, is_spare: bool) -> Refusal | None:
        """Registers a session as authenticated, or returns a refusal at the connection limit."""
        if len(self.authenticated) >= self._quota.connection_count_max:
            # At the limit, only a regular client gets in, and only by replacing a spare connection.
            if is_spare or not self._spare:
                return self._refuse_one_more(is_spare=is_spare)
            # Close the newest spare connection in favour of this client.
            newest, _ = self._spare.popitem()
            del self.authenticated[newest]
            newest.abort("spare")
        if is_spare:
            self._spare[session] = None
        self._has_logged_full = False
        self._unauthenticated.pop(session, None)
        self.authenticated[session] = None
        return None

    def _refuse_one_more(self, *, is_spare: bool) -> Refusal:
        """Counts, logs and returns the refusal of a client at the connection limit.

        The refusal of a spare connection appears neither in the metrics nor in the log.
        """
        if not is_spare:
            self._counters.turned_away += 1
        if not is_spare and not self._has_logged_full:
            self._has_logged_full = True
            log.warning(
                "new connections are refused: the connection limit is reached. Close some, or"
                " raise broker.max_connections and the open file limit",
                max_connections=len(self.authenticated),
            )
        text = (
            f"the node has reached its limit of {self._quota.connection_count_max} connections"
            " (max_connections)"
        )
        return refuse(ErrorCode.TOO_MANY_CONNECTIONS, text, RETRY_AFTER_MS)
