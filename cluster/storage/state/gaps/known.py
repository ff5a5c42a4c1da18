"""Defines *gaps*, which are long runs of deleted keys in the state's LevelDB database.

A LevelDB iterator steps over deleted keys one by one, and stops only at a key that exists. So a gap
is described by the existing keys on either side of it. A scan that reaches one of these keys can
seek directly to the other.
"""

from bisect import bisect_left, insort
from typing import NamedTuple

from cluster.storage.state.state_records import DATA

# Every key of the state starts with the byte `DATA`, so these sentinels sort before and after all
# of them. They stand in for the missing neighbour of a gap at the very start or end of the state.
START = bytes((DATA[0] - 1,))
END = bytes((DATA[0] + 1,))


# A key, and about how many deleted keys are near it.
Mark = tuple[bytes, int]


class Gap(NamedTuple):
    """A range that contains only deleted keys."""

    low: bytes  # the last existing key before the gap
    high: bytes  # the first existing key after the gap
    marks: tuple[Mark, ...]  # an estimate of where the deleted keys are, sorted by key

    @property
    def deleted_count(self) -> int:
        """The estimated number of deleted keys in the gap."""
        return sum(count for _, count in self.marks)


class Gaps:
    """A sorted set of gaps that do not overlap.

    Other threads may be reading an instance, so make a `copy` before changing it.
    """

    __slots__ = ("_lows", "by_low")

    def __init__(self) -> None:
        self.by_low: dict[bytes, Gap] = {}
        self._lows: list[bytes] = []  # sorted

    def copy(self) -> Gaps:
        """Returns a copy that can be changed independently."""
        duplicate = Gaps()
        duplicate.by_low = self.by_low.copy()
        duplicate._lows = self._lows.copy()
        return duplicate

    def before(self, key: bytes) -> Gap | None:
        """Returns the gap with `low < key <= high`, or None if there is none."""
        position = bisect_left(self._lows, key)
        if position == 0:
            return None
        gap = self.by_low[self._lows[position - 1]]
        if key <= gap.high:
            return gap
        return None

    def within(self, low: bytes, high: bytes) -> list[Gap]:
        """Returns the gaps with `low <= gap.low < high`."""
        start = bisect_left(self._lows, low)
        stop = bisect_left(self._lows, high)
        return [self.by_low[key] for key in self._lows[start:stop]]

    def put(self, gap: Gap) -> None:
        """Adds a gap, or replaces the one with the same `low`."""
        if gap.low not in self.by_low:
            insort(self._lows, gap.low)
        self.by_low[gap.low] = gap

    def remove(self, gap: Gap) -> None:
        """Removes a gap."""
        del self.by_low[gap.low]
        del self._lows[bisect_left(self._lows, gap.low)]
