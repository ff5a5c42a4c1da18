"""Manages long-polling requests: claims that wait for a task, and queries that wait for a result.

A waiting request is *parked* in memory. It ends when its task or result is available, or when its
wait expires. It also ends when this node loses leadership or shuts down.
"""

import asyncio

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.parked_claims import ParkedClaims
from cluster.server.waiting.parked_queries import ParkedQueries
from cluster.server.waiting.wait_clock import WaitClock, Waiter
from taskq.commands import ClaimTask, SubmitTask, TaskResults
from taskq.errors import Refusal
from taskq.machine.machine import Applied
from taskq.messages.flow import Enqueue

# The most task outcomes that a worker's batch may contain and still be delayed (see `Outcomes`).
OUTCOME_COUNT_MAX = 16


class Waiting:
    """Holds a node's parked claims and parked queries, and passes events to both."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort, count_max: int
    ) -> None:
        self.loop = loop
        # Claims and queries have separate limits, so that readers cannot crowd out workers.
        self._claim_clock = WaitClock(loop, count_max)
        self._query_clock = WaitClock(loop, count_max)
        self.claims = ParkedClaims(replica, self._claim_clock)
        self.queries = ParkedQueries(replica, self._query_clock)
        self.outcomes = Outcomes(replica, self.queries)

    def query(self, session: Requester, tag: Tag) -> bool:
        """Parks a query if it has to wait. Returns False if the caller should answer it now."""
        # During a burst of submits, claims are delayed so that each takes several tasks. End the
        # delay, because a client may now be waiting for the result of one of those tasks.
        self.claims.gathering.end()
        return self.queries.query(session, tag)

    def applied(self, applied: Applied) -> None:
        """Serves parked requests after a log entry was applied and its results were delivered."""
        self.claims.applied(applied)
        self.queries.applied(applied)

    def drop(self, session: Requester) -> None:
        """Ends all parked requests of a session whose connection was lost."""
        for waiter in list(session.parked):
            self.drop_one(waiter)

    def drop_one(self, waiter: Waiter) -> None:
        """Ends a parked request whose client is no longer waiting."""
        if type(waiter.tag.request.command) is ClaimTask:
            self.claims.drop(waiter)
        else:
            self.queries.drop(waiter)

    def refuse_all(self, refusal: Refusal, *, stale: bool = False) -> None:
        """Refuses the parked requests that need the leader.

        If `stale` is true, also refuses the queries that accept a follower's stale answer.
        """
        self.claims.refuse_all(refusal)
        self.queries.refuse_all(refusal, stale=stale)

    def stop(self) -> None:
        """Cancels all timers."""
        self._claim_clock.stop()
        self._query_clock.stop()


class Outcomes:
    """Decides whether task outcomes may be delayed to share a log entry with the next submit.

    A program that submits in a loop sends each task as soon as the previous task is on disk.
    Meanwhile, a worker reports the previous task's outcome. A separate entry for that outcome would
    double the work of all nodes, and delay the next submit.
    """

    def __init__(self, replica: ReplicaPort, queries: ParkedQueries) -> None:
        self._queries = queries
        self._expects_submit = False  # whether the last entry had a submit
        replica.on_packing(self._packing)

    def _packing(self, commands: list[object]) -> None:
        """Records whether the commands about to be written to the log include a submit."""
        # True if any command is a `SubmitTask` or an `Enqueue`, which also submits tasks.
        self._expects_submit = not {SubmitTask, Enqueue}.isdisjoint(map(type, commands))

    def may_wait(self, batch: TaskResults) -> bool:
        """Returns whether a batch of outcomes may be delayed.

        The batch must be small, another submit must be likely, and no query may await its tasks.
        """
        if not self._expects_submit or len(batch.outcomes) > OUTCOME_COUNT_MAX:
            return False
        # Each outcome is a plain list of fields, the first of which is the task's id.
        return not any(self._queries.awaits(fields[0]) for fields in batch.outcomes)
