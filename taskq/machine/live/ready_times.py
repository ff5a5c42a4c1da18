"""How many of a queue's ready tasks became ready in each second, from feature level 4 on.

    7 <queue> 00 <second 8>    wall time of the first of them, and how many are still ready

The order of a queue does not tell its oldest task: priorities, lanes and woken workflows pass it.
A key for each task would be slow. The newest count is part of the queue's record, so a queue that
keeps up hardly writes any of these records.

Tasks that were ready before the upgrade are not counted. One of them may take the count of a task
of the same second, so no count is ever too high.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View

_SECOND_MS: Final = 1_000


class ReadyTimes:
    """The counts of one queue. `stored` is the sum of those that have records."""

    __slots__ = ("_first_wall", "_left", "_low", "_prefix", "_view", "count", "stored", "wall")

    def __init__(self, view: View, queue: str) -> None:
        self._view = view
        self._prefix = keys.READY_TIMES + queue.encode() + b"\0"
        self.stored = self.count = self.wall = 0
        self._left: dict[int, int] = {}  # in this entry: second -> tasks that are no longer ready
        # For questions: no record is below the second `_low`, and the time in the first one.
        self._low = self._first_wall = 0

    def add(self, wall: int) -> None:
        """A task has become ready."""
        if self.count and wall // _SECOND_MS != self.wall // _SECOND_MS:
            self._change(self.wall // _SECOND_MS, self.count)
            self.count = 0
        if not self.count:
            self.wall = wall
        self.count += 1

    def remove(self, wall: int) -> None:
        """A task that became ready at this time is no longer ready."""
        second = wall // _SECOND_MS
        if self.count and second == self.wall // _SECOND_MS:
            self.count -= 1
            if not self.count:
                self.wall = 0
        elif self.stored:
            self._left[second] = self._left.get(second, 0) + 1

    def save(self) -> None:
        """Writes the counts that this entry has lowered."""
        while self._left:
            second, count = self._left.popitem()
            self._change(second, -count)

    def _change(self, second: int, change: int) -> None:
        key = self._prefix + keys.u64(second)
        record = self._view.get(key)
        wall, before = [self.wall, 0] if record is None else unpack(record)
        count = max(before + change, 0)
        self.stored += count - before
        if count and before:
            self._view.put(key, pack(wall, count))
        elif count:
            self._view.create(key, pack(wall, count))
        elif before:
            self._view.delete(key)
        if second <= self._low:
            self._low, self._first_wall = second, 0

    def oldest(self, now: int) -> int:
        """When the oldest counted task became ready, to within a second; at most `now`."""
        if self.stored and not self._first_wall:
            after = self._prefix + keys.u64(self._low - 1) if self._low else None
            self._first_wall = unpack(self._view.scan(self._prefix, after, 1)[0][1])[0]
            self._low = self._first_wall // _SECOND_MS
        return min(now, self._first_wall or now, self.wall or now)
