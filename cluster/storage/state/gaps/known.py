"""Gaps: ranges between two neighbouring keys of the state in which many keys were deleted.

LevelDB's iterator has no bound, and returns only at a key that exists. So both ends of a gap are
keys that exist: a cursor stops at one end, and seeks the other.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import NamedTuple

from cluster.storage.state.state_records import DATA

# What a gap ends with if the state has no key before it, or none after it.
START, END = bytes((DATA[0] - 1,)), bytes((DATA[0] + 1,))


# A key, and about how many deleted keys are near it.
Mark = tuple[bytes, int]


class Gap(NamedTuple):
    """No key exists between `low` and `high`. That is exact; `marks`, sorted, are an estimate."""

    low: bytes
    high: bytes
    marks: tuple[Mark, ...]

    @property
    def deleted_count(self) -> int:
        """About how many deleted keys it has."""
        return sum(count for _, count in self.marks)


class Gaps:
    """Gaps that do not overlap. Other threads may read them, so only a new `copy` is changed."""

    __slots__ = ("_lows", "by_low")

    def __init__(self) -> None:
        self.by_low: dict[bytes, Gap] = {}
        self._lows: list[bytes] = []  # sorted

    def copy(self) -> Gaps:
        """The same gaps, to be changed."""
        made = Gaps()
        made.by_low, made._lows = self.by_low.copy(), self._lows.copy()
        return made

    def before(self, key: bytes) -> Gap | None:
        """The gap with low < key <= high."""
        position = bisect_left(self._lows, key)
        if position and key <= (gap := self.by_low[self._lows[position - 1]]).high:
            return gap
        return None

    def within(self, low: bytes, high: bytes) -> list[Gap]:
        """The gaps that begin at `low` or later, and before `high`."""
        lows = self._lows
        return [self.by_low[one] for one in lows[bisect_left(lows, low) : bisect_left(lows, high)]]

    def put(self, gap: Gap) -> None:
        """Adds a gap, or replaces the one with the same `low`."""
        if gap.low not in self.by_low:
            insort(self._lows, gap.low)
        self.by_low[gap.low] = gap

    def remove(self, gap: Gap) -> None:
        """Forgets a gap."""
        del self.by_low[gap.low], self._lows[bisect_left(self._lows, gap.low)]
