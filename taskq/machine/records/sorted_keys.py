"""Provides sorted iteration over dictionaries that change often, but are rarely read in order.

There is no cost until the first read. Later reads sort only the new keys.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterator
from typing import Final

# Extra stale or unsorted keys to tolerate, so that small copies are not rebuilt all the time.
_SPARE_COUNT: Final = 64
# Inserting one key takes as long as merging this many sorted keys.
_INSERT_COST: Final = 100


class SortedKeys:
    """A lazily updated, sorted copy of the keys of one or more dictionaries.

    While `is_kept` is true, the owner must call `add` for each new key. Deletions are not tracked,
    so iteration may yield keys that no longer exist.
    """

    __slots__ = ("_new", "_order", "is_kept")

    def __init__(self) -> None:
        self.is_kept = False  # whether a sorted copy currently exists
        self._order: list[bytes] = []
        self._new: list[bytes] = []  # the keys added since the last `update`

    def add(self, key: bytes) -> None:
        """Records a key that may be new. Discards the copy if too many keys await an `update`."""
        self._new.append(key)
        if len(self._new) > len(self._order) + _SPARE_COUNT:
            self.drop()

    def drop(self) -> None:
        """Discards the copy, so that the next `update` sorts all keys."""
        self.is_kept = False
        self._order = []
        self._new = []

    def update(self, *parts: Collection[bytes]) -> None:
        """Updates the copy from the dictionaries in `parts`. Call it before iterating."""
        count = sum(map(len, parts))
        is_mostly_stale = len(self._order) + len(self._new) > 2 * count + _SPARE_COUNT
        if not self.is_kept or is_mostly_stale:
            self.is_kept = True
            self._order = []
            for part in parts:
                self._order += part
            self._order.sort()
        elif len(self._new) * _INSERT_COST > len(self._order):
            self._order += self._new
            self._order.sort()
        else:
            for key in self._new:
                insort(self._order, key)
        self._new = []

    def ascending(self, start: bytes) -> Iterator[bytes]:
        """Yields the distinct keys from `start` on, in ascending order."""
        order = self._order
        for position in range(bisect_left(order, start), len(order)):
            if position == 0 or order[position] != order[position - 1]:
                yield order[position]

    def descending(self, stop: bytes | None) -> Iterator[bytes]:
        """Yields the distinct keys below `stop` in descending order. None selects all keys."""
        order = self._order
        end = len(order) if stop is None else bisect_left(order, stop)
        for position in range(end - 1, -1, -1):
            if position == 0 or order[position] != order[position - 1]:
                yield order[position]
