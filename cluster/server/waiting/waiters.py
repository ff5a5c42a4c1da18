"""Requests that wait on this node: claims for a task, queries for the end of a task.

Each request is answered when there is a task or a result, when its wait ends, when this node stops
leading, or when it stops.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from cluster.server.requests.registrations import Registrations
from cluster.server.requests.replica import ReplicaPort
from cluster.server.waiting.deregistrations import Deregistrations
from cluster.server.waiting.outcomes import Outcomes
from cluster.server.waiting.parked_claims import ParkedClaims
from cluster.server.waiting.parked_queries import ParkedQueries
from cluster.server.waiting.stops import Stops
from cluster.server.waiting.wait_clock import WaitClock, Waiter
from taskq.commands import ClaimTask
from taskq.errors import Refusal
from taskq.machine.machine import Applied

if TYPE_CHECKING:
    from cluster.server.requests.requester import Requester, Tag


class Waiting:
    """See the module."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort, count_max: int
    ) -> None:
        self.loop = loop
        # Each kind has its own places, so that readers cannot keep workers from their tasks.
        self._claim_clock = WaitClock(loop, count_max)
        self._query_clock = WaitClock(loop, count_max)
        registrations = Registrations(replica)
        self.renew = registrations.renew
        self.claims = ParkedClaims(replica, self._claim_clock, registrations)
        self.queries = ParkedQueries(replica, self._query_clock)
        self.outcomes = Outcomes(replica, self.queries)
        self.claim = self.claims.claim
        self.deregister = Deregistrations(replica, self.claims).deregister
        self.stop_worker = Stops(replica, self.claims).stop

    def query(self, session: Requester, tag: Tag) -> bool:
        """Parks a query if it has to wait. False if it can be answered at once."""
        self.claims.gathering.end()
        return self.queries.query(session, tag)

    def bind(
        self, answer: Callable[[Requester, Tag], None], read: Callable[[Requester, Tag], None]
    ) -> None:
        """`answer` reads the applied state. `read` does so after a read barrier."""
        self.queries.bind(answer, read)

    def applied(self, applied: Applied) -> None:
        """An entry was applied and its results delivered."""
        self.claims.applied(applied)
        self.queries.applied(applied)

    def drop(self, session: Requester) -> None:
        """A client's connection was lost: none of its requests is proposed any more."""
        for waiter in list(session.parked):
            self.drop_one(waiter)

    def drop_one(self, waiter: Waiter) -> None:
        """The client of this request is gone."""
        if type(waiter.tag.request.command) is ClaimTask:
            self.claims.drop(waiter)
        else:
            self.queries.drop(waiter)

    def refuse_all(self, refusal: Refusal, *, stale: bool = False) -> None:
        """Refuses requests that need the leader. With `stale` also those that do not."""
        self.claims.refuse_all(refusal)
        self.queries.refuse_all(refusal, stale=stale)

    def stop(self) -> None:
        """Cancels all timers."""
        self._claim_clock.stop()
        self._query_clock.stop()
