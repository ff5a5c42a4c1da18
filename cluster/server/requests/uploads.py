"""Lets large requests into the node's memory in turns.

If a node read from all clients at once, it would fill its memory with the beginnings of their
frames, and could complete none of them. So a large frame reserves its whole size before it is read.
The other senders wait in the order of their arrival, and TCP holds their bytes back.

    the frame begins --> waiting --turn--> arriving --complete--> counted in `Total.large_size`

One round of the loop reads and decodes only a few MiB of such frames, so heartbeats stay on time.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple, Protocol

from cluster.server.requests.account import Total
from cluster.server.requests.quota import ROUND_SIZE_MAX
from taskq.limits import KIB

# A frame that arrives at least this fast keeps its turn. Bytes per second.
_SLOWEST_RATE = 32 * KIB


class Uploader(Protocol):
    """A session whose large frame has begun to arrive."""

    peer: str  # its address, for logs

    def set_awaits_turn(self, awaits_turn: bool) -> None:
        """Stops or resumes reading."""

    def abort(self, reason: str) -> None:
        """Closes the connection."""


class _Turn(NamedTuple):
    size: int  # of the whole frame
    due: float  # when it has arrived at `_SLOWEST_RATE`, in loop time


class Uploads:
    """Large frames get turns while they and the unanswered large requests have less than
    `size_max` bytes. So the last frame may exceed that, and none is too large for a turn."""

    def __init__(self, loop: asyncio.AbstractEventLoop, total: Total, size_max: int) -> None:
        self._loop = loop
        self._total = total
        self._size_max = size_max
        self._arriving: dict[Uploader, _Turn] = {}  # the oldest first
        self._arriving_size = 0
        self._round_size = 0  # bytes that were read or decoded in this round of the loop
        self.waiting: dict[Uploader, int] = {}  # the sizes of their frames, the oldest first

    def begin(self, session: Uploader, size: int) -> None:
        """A frame of `size` bytes has begun to arrive. The session stops reading until its turn."""
        self.waiting[session] = size
        self.give_turns()
        if session in self.waiting:
            session.set_awaits_turn(True)

    def count_work(self, size: int) -> None:
        """Counts bytes that were read or decoded. If they fill the round, all frames pause."""
        if not self._round_size:
            self._loop.call_soon(self._next_round)
        self._round_size += size
        if self._round_size >= ROUND_SIZE_MAX:
            for session in self._arriving:
                session.set_awaits_turn(True)

    def _next_round(self) -> None:
        self._round_size = 0
        for session in self._arriving:
            session.set_awaits_turn(False)

    def complete(self, session: Uploader) -> None:
        """The session's frame has arrived, and was decoded."""
        turn = self._arriving.get(session)
        self.end(session)
        session.set_awaits_turn(False)
        if turn is not None:
            self.count_work(turn.size)

    def end(self, session: Uploader) -> None:
        """Forgets the session's frame, if it has one."""
        self.waiting.pop(session, None)
        turn = self._arriving.pop(session, None)
        if turn is not None:
            self._arriving_size -= turn.size

    def give_turns(self) -> None:
        """Lets waiting sessions continue, as far as there is capacity."""
        while self.waiting and self._arriving_size + self._total.large_size < self._size_max:
            session = next(iter(self.waiting))
            size = self.waiting.pop(session)
            self._arriving[session] = _Turn(size, self._loop.time() + size / _SLOWEST_RATE)
            self._arriving_size += size
            session.set_awaits_turn(False)

    def overdue(self) -> list[Uploader]:
        """Returns the sessions that send too slowly, if those alone keep others waiting."""
        now = self._loop.time()
        slow = {session: turn for session, turn in self._arriving.items() if turn.due < now}
        is_blocked = sum(turn.size for turn in slow.values()) >= self._size_max
        return list(slow) if self.waiting and is_blocked else []
