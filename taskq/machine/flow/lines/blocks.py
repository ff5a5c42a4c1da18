"""The blocks that are in force: by name and lane, in the order of a listing, and by their end."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from typing import NamedTuple

from taskq.machine.records.due import NEVER

# A task name and a lane; one of both may be empty.
Blocked = tuple[str, str]


class Block(NamedTuple):
    """Since and until when (0: until it is lifted) a kind of task does not start, and why."""

    since_wall: int
    until_wall: int
    note: str


class BlockOrder:
    """The orders of blocks. `places`: the cursor of each with what it blocks, sorted."""

    def __init__(self, blocks: dict[Blocked, Block]) -> None:
        self.places = sorted([(_place(one), one) for one in blocks])
        self._ends = sorted([(block.until_wall or NEVER, one) for one, block in blocks.items()])

    def add(self, blocked: Blocked, block: Block) -> None:
        """A block that is not here yet."""
        insort(self.places, (_place(blocked), blocked))
        insort(self._ends, (block.until_wall or NEVER, blocked))

    def remove(self, blocked: Blocked, block: Block) -> None:
        """A block that is here."""
        del self.places[bisect_left(self.places, (_place(blocked), blocked))]
        del self._ends[bisect_left(self._ends, (block.until_wall or NEVER, blocked))]

    def next_end(self) -> int:
        """The wall time at which the first block ends, or NEVER."""
        return self._ends[0][0] if self._ends else NEVER

    def over(self, wall: int) -> list[Blocked]:
        """Those whose time is over, by name and lane."""
        count = bisect_right(self._ends, wall, key=lambda end: end[0])
        return sorted([blocked for _, blocked in self._ends[:count]])


def _place(blocked: Blocked) -> bytes:
    return blocked[0].encode() + b"\0\xff" + blocked[1].encode()  # no UTF-8 text has the byte FF
