"""Limits how many large requests the node receives at the same time.

Each request arrives as one frame. If a node read from all clients at once, it could fill its memory
with partial frames and complete none of them. So a large frame must wait for a *turn*, which
reserves memory for the whole frame. Turns are given in order of arrival, and TCP holds back the
senders that wait. Once a frame is complete, its turn ends. Its bytes then count towards
`Total.large_size` until the request is answered.

Each round (iteration) of the event loop reads and decodes only a few MiB of large frames, so that
heartbeats stay on time.
"""

import asyncio
from typing import NamedTuple, Protocol

from cluster.server.requests.account import Total
from cluster.server.requests.quota import ROUND_SIZE_MAX
from taskq.limits import KIB

# In bytes per second. A session that sends more slowly may be closed (see `Uploads.overdue`).
_SLOWEST_RATE = 32 * KIB


class Uploader(Protocol):
    """A session whose large frame has begun to arrive."""

    peer: str  # its address, for logs

    def set_awaits_turn(self, awaits_turn: bool) -> None:
        """Stops reading if `awaits_turn` is true, and otherwise resumes it."""

    def abort(self, reason: str) -> None:
        """Closes the connection."""


class _Turn(NamedTuple):
    size: int  # the size of the whole frame
    due: float  # the event loop time at which the frame would be complete at `_SLOWEST_RATE`


class Uploads:
    """Gives turns to the sessions that are sending large frames.

    Turns are given while arriving frames and unanswered large requests total less than `size_max`
    bytes. The last frame may exceed that limit, so no frame is too large to get a turn.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, total: Total, size_max: int) -> None:
        self._loop = loop
        self._total = total
        self._size_max = size_max
        self._arriving: dict[Uploader, _Turn] = {}  # the sessions that have a turn, oldest first
        self._arriving_size = 0  # the bytes that their turns reserve
        self._round_size = 0  # bytes that were read or decoded in this round of the loop
        self.waiting: dict[Uploader, int] = {}  # each waiting session's frame size, oldest first

    def begin(self, session: Uploader, size: int) -> None:
        """Registers a new frame of `size` bytes, and pauses the session until its turn."""
        self.waiting[session] = size
        self.give_turns()
        if session in self.waiting:
            session.set_awaits_turn(True)

    def count_work(self, size: int) -> None:
        """Counts bytes that were read or decoded.

        Once they reach `ROUND_SIZE_MAX`, even the sessions that have a turn are paused until the
        next round.
        """
        if not self._round_size:  # this is the first work of the round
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
        """Ends the turn of a session whose frame has been received and decoded."""
        turn = self._arriving.get(session)
        self.end(session)
        session.set_awaits_turn(False)
        if turn is not None:
            self.count_work(turn.size)  # for decoding the frame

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
        """Returns the sessions that should be closed for sending too slowly.

        Slow sessions are tolerated until they occupy all of `size_max` and another session is
        waiting.
        """
        now = self._loop.time()
        slow = {session: turn for session, turn in self._arriving.items() if turn.due < now}
        is_blocked = sum(turn.size for turn in slow.values()) >= self._size_max
        if self.waiting and is_blocked:
            return list(slow)
        return []
