"""Tracks how long the oldest ready task of a queue has waited, from feature level 4 on.

The first task in a queue is not always the oldest, because of priorities, lanes and resumed
workflows. One key per task would be slow, so tasks are counted by the second in which they became
ready:

    key:    keys.READY_TIMES, queue name, zero byte, second
    value:  [wall time of the first such task, number that are still ready]

The count of the newest second is stored in the queue's own record instead. A queue without a
backlog therefore rarely writes these keys.

Tasks that were already ready before the upgrade to level 4 were never counted. `remove` cannot
recognise them, and may still decrement a count. A count can therefore be too low, but never too
high.
"""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View

_SECOND_MS: Final = 1_000


class ReadyTimes:
    """Counts the ready tasks of one queue by the second in which they became ready."""

    __slots__ = ("_first_wall", "_low", "_prefix", "_removed", "_view", "count", "stored", "wall")

    def __init__(self, view: View, queue: str) -> None:
        self._view = view
        self._prefix = keys.READY_TIMES + queue.encode() + b"\0"
        self.stored = 0  # the sum of the counts that have their own records
        self.count = 0  # the count of the newest second
        self.wall = 0  # when the first task of the newest second became ready
        self._removed: dict[int, int] = {}  # the decrements that `save` will apply, by second
        # Caches for `oldest`.
        self._low = 0  # no record has an earlier second
        self._first_wall = 0  # the time in the earliest record, or 0 if it is unknown

    def add(self, wall: int) -> None:
        """Counts a task that became ready at the time `wall`."""
        if self.count and wall // _SECOND_MS != self.wall // _SECOND_MS:
            # A new second has begun, so move the previous count to its own record.
            self._change(self.wall // _SECOND_MS, self.count)
            self.count = 0
        if not self.count:
            self.wall = wall
        self.count += 1

    def remove(self, wall: int) -> None:
        """Stops counting a task. `wall` is the time at which the task became ready."""
        second = wall // _SECOND_MS
        if self.count and second == self.wall // _SECOND_MS:
            self.count -= 1
            if not self.count:
                self.wall = 0
        elif self.stored:
            self._removed[second] = self._removed.get(second, 0) + 1

    def save(self) -> None:
        """Writes the counts that the current log entry has decremented."""
        while self._removed:
            second, count = self._removed.popitem()
            self._change(second, -count)

    def _change(self, second: int, change: int) -> None:
        """Adds `change` to the stored count of a second. A count of 0 has no record."""
        key = self._prefix + keys.u64(second)
        record = self._view.get(key)
        # The values for a new record. Only `add` creates one, and it does so while `self.wall` is
        # still the time of the first task in `second`.
        wall = self.wall
        old_count = 0
        if record is not None:
            wall, old_count = unpack(record)
        count = max(old_count + change, 0)
        self.stored += count - old_count
        if count and old_count:
            self._view.put(key, pack(wall, count))
        elif count:
            self._view.create(key, pack(wall, count))
        elif old_count:
            self._view.delete(key)
        if second <= self._low:
            # The earliest record may have changed, so `oldest` must read it again.
            self._low = second
            self._first_wall = 0

    def oldest(self, now: int) -> int:
        """Returns when the oldest counted task became ready, to within a second.

        The result is never later than `now`. It is `now` if no task is counted.
        """
        if self.stored and not self._first_wall:
            # A scan excludes its starting key, so begin one second before `_low`. If `_low` is 0,
            # scan from the first record.
            after = self._prefix + keys.u64(self._low - 1) if self._low else None
            _, record = self._view.scan(self._prefix, after, 1)[0]
            self._first_wall = unpack(record)[0]
            self._low = self._first_wall // _SECOND_MS
        # A time of 0 means that there is no such task.
        return min(now, self._first_wall or now, self.wall or now)
