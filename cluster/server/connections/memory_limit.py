"""Limits the memory that the requests and answers of all sessions use together.

At the limit, the node stops reading from sessions. If that does not free enough memory, it closes
the sessions that use the most.

The requests of producers may take only half of that memory. Otherwise a burst of large submits
would leave none for the answers that hand those tasks to workers, while their leases ran out.
"""

import structlog

from cluster.server.requests.account import Total
from cluster.server.requests.quota import Quota
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester

# This module is a helper of `sessions.py`, and logs under that module's name.
log = structlog.get_logger("cluster.server.connections.sessions")


class MemoryLimit:
    """Pauses, resumes and closes sessions according to `total`, the memory that they use."""

    def __init__(self, quota: Quota, total: Total, replica: ReplicaPort) -> None:
        self._quota = quota
        self._total = total
        self._replica = replica
        self._paused: dict[Requester, None] = {}  # the paused sessions, as an ordered set
        self._is_full_at_last_check = False  # updated by each call of `stays_full`

    def must_wait(self, session: Requester) -> bool:
        """Returns whether the session must wait until the node uses less memory.

        At the node's limit, only sessions that use more than their fair share must wait. At twice
        the limit, all sessions must wait. At the producers' limit, a session goes on if it may
        carry the requests of workers.
        """
        quota = self._quota
        if not self.is_full():
            if not self._is_full_for_producers() or session.workers or session.remote:
                return False
        elif self._total.limited_size() >= 2 * quota.node_size_max:
            return True
        return session.account.held_bytes() > quota.fair_size

    def is_full(self) -> bool:
        """Returns whether the node has reached its memory limit for requests and answers."""
        size_max = self._quota.node_size_max
        return self._total.limited_size() >= size_max or self._replica.in_flight_bytes() >= size_max

    def _is_full_for_producers(self) -> bool:
        return self._total.producer_size >= self._quota.node_size_max // 2

    def is_fully_reserved(self) -> bool:
        """Returns whether the limit is reached, counting memory reserved for future answers."""
        return self._total.limited_size() + self._total.reserved >= self._quota.node_size_max

    def pause_reading(self, session: Requester) -> None:
        """Pauses a session until the node is below its memory limit."""
        if session not in self._paused:
            self._paused[session] = None
            session.pause_reading()

    def resume_reading(self) -> None:
        """Resumes the paused sessions that need not wait, if the node is below its limit."""
        if not self._paused or self.is_full():
            return
        for session in [session for session in self._paused if not self.must_wait(session)]:
            self._paused.pop(session, None)
            session.resume_reading()

    def forget(self, session: Requester) -> None:
        """Forgets a session that has closed."""
        self._paused.pop(session, None)

    def stays_full(self) -> bool:
        """Returns whether the sessions are at the limit now, and also were at the previous call.

        If so, pausing the sessions has not freed enough memory.
        """
        was_full_before = self._is_full_at_last_check
        self._is_full_at_last_check = self._total.limited_size() >= self._quota.node_size_max
        return was_full_before and self._is_full_at_last_check

    def close_largest(self, sessions: list[Requester]) -> None:
        """Closes the sessions that use the most memory, until the node is below its limit."""
        heaviest = sorted(sessions, key=lambda holder: holder.account.counted, reverse=True)
        excess = self._total.limited_size() - self._quota.node_size_max
        for session in heaviest:
            if excess < 0:
                break
            size = session.account.counted
            excess -= size
            log.warning(
                "a connection was closed: client buffers are full, and this connection used"
                " the most memory. The client sends large requests or does not read its"
                " replies",
                reason="memory",
                address=session.peer,
                size=size,
            )
            session.abort("memory")
