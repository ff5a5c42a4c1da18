"""Limits how many reads the node answers in each round (iteration) of the event loop.

Without this limit, one packet with a thousand reads would block all other clients. Each read has a
cost, and each round has a fixed capacity. Reads that do not fit wait for a later round, in which
the sessions take turns. Costs are fixed estimates rather than measured times, so a busy machine
answers as many reads per round as an idle one.
"""

import asyncio
from collections import deque

from cluster.server.requests.quota import ROUND_SIZE_MAX
from cluster.server.requests.requester import Handler, Requester, Tag

# The capacity of a round. Reading one task costs 1, so a round takes a few milliseconds.
ROUND_COST = 100
# A large answer costs one more unit for each multiple of this size.
_BYTES_PER_COST = ROUND_SIZE_MAX // ROUND_COST


class Turns:
    """Shares each round's capacity among the sessions. Calls `answer` when it is a read's turn."""

    def __init__(self, loop: asyncio.AbstractEventLoop, answer: Handler) -> None:
        self._loop = loop
        self._answer = answer
        self._capacity = ROUND_COST  # the capacity that is left in this round
        self._scheduled = False  # whether a call of `_next_round` is pending
        # Each session's waiting reads, with their costs. The first session has the next turn.
        self._queues: dict[Requester, deque[tuple[Tag, int, Handler]]] = {}

    def answer_or_queue(self, session: Requester, tag: Tag, cost: int = 1) -> None:
        """Answers a read now if this round has capacity, and otherwise queues it.

        `cost` ranges from 1 for a read of one task to `ROUND_COST` for a listing.
        """
        self._schedule()  # the next round restores the capacity
        if self._queues or self._capacity <= 0:
            self._queues.setdefault(session, deque()).append((tag, cost, self._answer))
        else:
            self._take(session, tag, cost, self._answer)

    def admits(self) -> bool:
        """Returns whether the caller may do one small read now. If so, counts its cost."""
        if self._queues or self._capacity <= 0:
            return False
        self._schedule()
        self._capacity -= 1
        return True

    def continue_later(self, session: Requester, tag: Tag, answer: Handler) -> None:
        """Schedules `answer` to continue a partly read listing in the session's next turn."""
        self._queues.setdefault(session, deque()).appendleft((tag, ROUND_COST, answer))
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._next_round)

    def _next_round(self) -> None:
        self._capacity = ROUND_COST
        # If this round has reads to answer, another round must follow to restore the capacity.
        self._scheduled = bool(self._queues)
        if self._scheduled:
            self._loop.call_soon(self._next_round)
        while self._queues and self._capacity > 0:
            session = next(iter(self._queues))
            reads = self._queues.pop(session)
            tag, cost, answer = reads.popleft()
            if reads:
                self._queues[session] = reads  # the session moves to the back
            self._take(session, tag, cost, answer)

    def _take(self, session: Requester, tag: Tag, cost: int, answer: Handler) -> None:
        """Answers a read, and subtracts its cost from this round's capacity."""
        if session.wants(tag):  # a read that its client has abandoned costs nothing
            self._capacity -= cost
        # The growth of the session's memory use approximates the size of the answer.
        held_before = session.account.held
        answer(session, tag)
        added_size = max(session.account.held - held_before, 0)
        self._capacity -= added_size // _BYTES_PER_COST
