"""Defines `View`, the ordered key-value store that holds the state machine's data.

A node uses an overlay on LevelDB (`cluster/storage`). Tests and the simulator use `MemoryView`.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol


class View(Protocol):
    """The storage operations that the state machine may use.

    Nodes compare a digest of their writes to detect divergence. The `_uncompared` methods bypass
    the digest. They are for writes that other nodes may make at a different time, or skip.
    """

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None if the key is absent."""

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """Returns the value of each key. This may be faster than separate calls of `get`."""

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of a key, whether it exists or not."""

    def create(self, key: bytes, value: bytes) -> None:
        """Adds a key that must be absent. If it is deleted soon, it never reaches the disk."""

    def delete(self, key: bytes) -> None:
        """Removes a key, whether it exists or not."""

    def create_uncompared(self, key: bytes, value: bytes) -> None:
        """Works like `create`, but bypasses the digest."""

    def put_uncompared(self, key: bytes, value: bytes) -> None:
        """Works like `put`, but bypasses the digest."""

    def delete_uncompared(self, key: bytes) -> None:
        """Works like `delete`, but bypasses the digest."""

    def compare(self, parts: list[bytes]) -> None:
        """Adds bytes to the digest without storing them."""

    def on_need(self, write_out: Callable[[bytes], None]) -> bool:
        """Registers a callback that flushes deferred writes (see `store/late_writes.py`).

        Returns whether the view supports deferred writes. If so, it calls `write_out(family)`
        before it scans or persists the keys whose first byte is `family`.
        """

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (key, value) pairs with a key prefix, in ascending order.

        If `after` is given, only greater keys are returned.
        """

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (key, value) pairs with a key prefix, in descending order.

        If `before` is given, only smaller keys are returned. Only read-only queries may use this
        method.
        """


def pairs_of(
    view: View, prefix: bytes, after: bytes | None, count: int
) -> Iterator[tuple[bytes, bytes]]:
    """Yields the pairs of `View.scan` without a limit, reading `count` pairs at a time."""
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
        # Start just after the last key that has the prefix.
        position = bisect_right(order, prefix, key=lambda key: key[:size])
        if before is not None:
            position = min(position, bisect_left(order, before))
        found: list[tuple[bytes, bytes]] = []
        while position and len(found) < limit and order[position - 1].startswith(prefix):
            position -= 1
            found.append((order[position], self.values[order[position]]))
        return found
