"""The keys of dictionaries in order, for dictionaries that change far more often than they are read
in order. It costs nothing until the first read. Later reads sort only the keys that are new."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Collection, Iterator
from typing import Final

# Keys that may be gone, or not sorted yet, beyond as many as there are.
_SPARE_COUNT: Final = 64
# One key is inserted in the time in which so many sorted ones are merged.
_INSERT_COST: Final = 100


class SortedKeys:
    """A sorted copy of the keys of some dictionaries, which is brought up to date only for a read.
    While `is_kept`, the owner calls `add` for each key that may be new.
    """

    __slots__ = ("_new", "_order", "is_kept")

    def __init__(self) -> None:
        self.is_kept = False
        self._order: list[bytes] = []
        self._new: list[bytes] = []

    def add(self, key: bytes) -> None:
        """A key may be new. If nobody reads for long, the order is dropped."""
        self._new.append(key)
        if len(self._new) > len(self._order) + _SPARE_COUNT:
            self.drop()

    def drop(self) -> None:
        """The next read sorts all keys."""
        self.is_kept, self._order, self._new = False, [], []

    def update(self, *parts: Collection[bytes]) -> None:
        """Call it before reading, with the dictionaries."""
        count = sum(map(len, parts))
        if not self.is_kept or len(self._order) + len(self._new) > 2 * count + _SPARE_COUNT:
            self.is_kept, self._order = True, []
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
        """The keys from `start` on. Some of them may be gone."""
        order = self._order
        for position in range(bisect_left(order, start), len(order)):
            if not position or order[position] != order[position - 1]:
                yield order[position]

    def descending(self, stop: bytes | None) -> Iterator[bytes]:
        """The keys that are less than `stop` (None: all), the greatest first. Some may be gone."""
        order = self._order
        end = len(order) if stop is None else bisect_left(order, stop)
        for position in range(end - 1, -1, -1):
            if not position or order[position] != order[position - 1]:
                yield order[position]
