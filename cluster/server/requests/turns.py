"""Answers reads in turns, session by session: a round of the loop answers only so many.

    comes --room in this round--> answered
      +--no room--> waits in the line of its session --its turn--> answered

Without turns, one packet with a thousand reads would keep the loop, and the node would hear nobody
else. A round is bounded by counts, not by time, so it is the same on a busy machine.
"""

from __future__ import annotations

import asyncio
from collections import deque

from cluster.server.requests.quota import ROUND_SIZE_MAX
from cluster.server.requests.requester import Handler, Requester, Tag

# Reads of one task that a round answers: some milliseconds.
ROUND_COST = 100
# Each so many bytes of an answer cost as much as one more read.
_SIZE = ROUND_SIZE_MAX // ROUND_COST


class Turns:
    """Shares the room of each round between the sessions. `answer` answers a read at once."""

    def __init__(self, loop: asyncio.AbstractEventLoop, answer: Handler) -> None:
        self._loop = loop
        self._answer = answer
        self._room = ROUND_COST
        self._scheduled = False
        self._lines: dict[Requester, deque[tuple[Tag, int, Handler]]] = {}

    def come(self, session: Requester, tag: Tag, cost: int = 1) -> None:
        """Takes a read. `cost`: 1 for a read of one task, `ROUND_COST` for a listing."""
        self._schedule()
        if self._lines or self._room <= 0:
            self._lines.setdefault(session, deque()).append((tag, cost, self._answer))
        else:
            self._take(session, tag, cost, self._answer)

    def admits(self) -> bool:
        """Whether this round has room for one look at the state out of turn. Counts that look."""
        if self._lines or self._room <= 0:
            return False
        self._schedule()
        self._room -= 1
        return True

    def go_on(self, session: Requester, tag: Tag, answer: Handler) -> None:
        """A listing that is being answered needs one more round: the next turn of its session."""
        self._lines.setdefault(session, deque()).appendleft((tag, ROUND_COST, answer))
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._next_round)

    def _next_round(self) -> None:
        self._room = ROUND_COST
        self._scheduled = bool(self._lines)
        if self._scheduled:
            self._loop.call_soon(self._next_round)
        while self._lines and self._room > 0:
            session = next(iter(self._lines))
            line = self._lines.pop(session)
            tag, cost, answer = line.popleft()
            if line:
                self._lines[session] = line  # behind the others
            self._take(session, tag, cost, answer)

    def _take(self, session: Requester, tag: Tag, cost: int, answer: Handler) -> None:
        if session.wants(tag):
            self._room -= cost
        held = session.account.held
        answer(session, tag)
        self._room -= max(session.account.held - held, 0) // _SIZE
