"""Requests that wait on this node: claims for a task, queries for the end of a task.

Each request is answered when there is a task or a result, when its wait ends, when this node stops
leading, or when it stops.
"""

from __future__ import annotations

import asyncio
from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.parked_claims import ParkedClaims
from cluster.server.waiting.parked_queries import ParkedQueries
from cluster.server.waiting.wait_clock import WaitClock, Waiter
from taskq.commands import ClaimTask, SubmitTask, TaskResults
from taskq.errors import Refusal
from taskq.machine.machine import Applied
from taskq.messages.flow import Enqueue

# A larger batch of outcomes is worth an entry.
OUTCOME_COUNT_MAX = 16


class Waiting:
    """The parked claims and queries of a node, and what concerns both."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort, count_max: int
    ) -> None:
        self.loop = loop
        # Each kind has its own places, so that readers cannot keep workers from their tasks.
        self._claim_clock = WaitClock(loop, count_max)
        self._query_clock = WaitClock(loop, count_max)
        self.claims = ParkedClaims(replica, self._claim_clock)
        self.queries = ParkedQueries(replica, self._query_clock)
        self.outcomes = Outcomes(replica, self.queries)

    def query(self, session: Requester, tag: Tag) -> bool:
        """Parks a query if it has to wait. False if it can be answered at once."""
        self.claims.gathering.end()
        return self.queries.query(session, tag)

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


class Outcomes:
    """Lets outcomes that nobody waits for share the entry of the next submit.

    A program that submits in a loop sends its next task as soon as the last one is on disk.
    Meanwhile a worker reports the outcome of that one. An entry of its own would double the work of
    all nodes, and the next submit would wait for it.
    """

    def __init__(self, replica: ReplicaPort, queries: ParkedQueries) -> None:
        self._queries = queries
        self._expects_submit = False  # whether the last entry had a submit
        replica.on_packing(self._packing)

    def _packing(self, commands: list[Any]) -> None:
        self._expects_submit = not {SubmitTask, Enqueue}.isdisjoint(map(type, commands))

    def may_wait(self, batch: TaskResults) -> bool:
        """Whether another entry will probably follow at once, and no query waits for a task of the
        batch."""
        if not self._expects_submit or len(batch.outcomes) > OUTCOME_COUNT_MAX:
            return False
        # The members of a batch are plain lists, which begin with the id.
        return not any(self._queries.awaits(fields[0]) for fields in batch.outcomes)
