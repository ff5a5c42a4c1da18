"""The view: the ordered map of bytes that the machine works on, and the one kept in memory.

A node's view is an overlay over LevelDB (`cluster/storage`); tests and simulation use `MemoryView`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol


class View(Protocol):
    """What the machine may do with the state."""

    def get(self, key: bytes) -> bytes | None:
        """The value, or None."""

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """As `get` of each, which together may cost less."""

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of a key, whether it exists or not."""

    def create(self, key: bytes, value: bytes) -> None:
        """Sets the value of a key that is absent now: if deleted soon, it never reaches a disk."""

    def delete(self, key: bytes) -> None:
        """Removes a key, whether it exists or not."""

    def create_uncompared(self, key: bytes, value: bytes) -> None:
        """As `create`, for a write that other nodes make at another entry, or never."""

    def put_uncompared(self, key: bytes, value: bytes) -> None:
        """As `put`, for such a write."""

    def delete_uncompared(self, key: bytes) -> None:
        """As `delete`, for such a write."""

    def compare(self, parts: list[bytes]) -> None:
        """Adds bytes to the digest of the writes, in place of such writes."""

    def on_need(self, write_out: Callable[[bytes], None]) -> bool:
        """Offers to hold records back (`store/late_writes.py`). A view that returns true calls
        `write_out(family)` before it scans a family of keys or stores it."""

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """At most `limit` pairs whose keys start with `prefix` and are greater than `after`."""

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        """At most `limit` pairs whose keys start with `prefix` and are less than `before` (None:
        all), the greatest first. For questions alone."""


def pairs_of(
    view: View, prefix: bytes, after: bytes | None, count: int
) -> Iterator[tuple[bytes, bytes]]:
    """As `View.scan` without a limit. It reads `count` pairs at a time."""
    while True:
        found = view.scan(prefix, after, count)
        yield from found
        if len(found) < count:
            return
        after = found[-1][0]


class MemoryView:
    """A view in memory: a dictionary and the sorted list of its keys."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self._order: list[bytes] = []

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in wanted]

    def put(self, key: bytes, value: bytes) -> None:
        if key not in self.values:
            insort(self._order, key)
        self.values[key] = value

    def create(self, key: bytes, value: bytes) -> None:
        assert key not in self.values, key
        self.put(key, value)

    def delete(self, key: bytes) -> None:
        if self.values.pop(key, None) is not None:
            del self._order[bisect_left(self._order, key)]

    def create_uncompared(self, key: bytes, value: bytes) -> None:
        self.create(key, value)

    def put_uncompared(self, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def delete_uncompared(self, key: bytes) -> None:
        self.delete(key)

    def compare(self, parts: list[bytes]) -> None:
        pass

    def on_need(self, write_out: Callable[[bytes], None]) -> bool:
        return False

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        order = self._order
        if after is None or after < prefix:
            position = bisect_left(order, prefix)
        else:
            position = bisect_right(order, after)
        found: list[tuple[bytes, bytes]] = []
        while position < len(order) and len(found) < limit and order[position].startswith(prefix):
            found.append((order[position], self.values[order[position]]))
            position += 1
        return found

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        order = self._order
        size = len(prefix)
        position = bisect_right(order, prefix, key=lambda key: key[:size])
        if before is not None:
            position = min(position, bisect_left(order, before))
        found: list[tuple[bytes, bytes]] = []
        while position and len(found) < limit and order[position - 1].startswith(prefix):
            position -= 1
            found.append((order[position], self.values[order[position]]))
        return found
