"""Defines blocks, and keeps them sorted for listing and for expiry.

A block is an operator's rule that stops tasks from starting. It selects tasks by their name, by
their lane (the tenant within a queue), or by both. `Flow` in `memory.py` owns the blocks.
"""

from bisect import bisect_left, bisect_right, insort
from typing import NamedTuple

from taskq.machine.records.due import NEVER

# The task name and the lane that a block applies to. An empty string matches any name or lane.
Blocked = tuple[str, str]


class Block(NamedTuple):
    """The stored record of a block. Times are wall-clock milliseconds."""

    since_wall: int  # When the block was created.
    until_wall: int  # When the block expires, or 0 if it lasts until an operator lifts it.
    note: str  # The operator's reason for the block.


class BlockOrder:
    """Two sorted indexes of all blocks: by pagination cursor and by expiry time."""

    def __init__(self, blocks: dict[Blocked, Block]) -> None:
        self.by_cursor = sorted([(_cursor(blocked), blocked) for blocked in blocks])
        self._by_expiry = sorted([(_expiry(block), blocked) for blocked, block in blocks.items()])

    def add(self, blocked: Blocked, block: Block) -> None:
        """Adds a block that is not in the indexes yet."""
        insort(self.by_cursor, (_cursor(blocked), blocked))
        insort(self._by_expiry, (_expiry(block), blocked))

    def remove(self, blocked: Blocked, block: Block) -> None:
        """Removes a block, which must be in the indexes."""
        del self.by_cursor[bisect_left(self.by_cursor, (_cursor(blocked), blocked))]
        del self._by_expiry[bisect_left(self._by_expiry, (_expiry(block), blocked))]

    def next_end(self) -> int:
        """Returns the wall-clock time at which the next block expires, or `NEVER`."""
        if not self._by_expiry:
            return NEVER
        expiry, _ = self._by_expiry[0]
        return expiry

    def expired(self, wall: int) -> list[Blocked]:
        """Returns the blocks that have expired by the time `wall`, sorted by name and lane."""
        count = bisect_right(self._by_expiry, wall, key=lambda pair: pair[0])
        return sorted([blocked for _, blocked in self._by_expiry[:count]])


def _expiry(block: Block) -> int:
    return block.until_wall or NEVER


def _cursor(blocked: Blocked) -> bytes:
    """Returns the pagination cursor with which a listing continues after this block."""
    name, lane = blocked
    # The separator is unambiguous, because UTF-8 text never contains the byte FF.
    return name.encode() + b"\0\xff" + lane.encode()
