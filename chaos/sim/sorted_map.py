"""An ordered in-memory map of bytes. It is as fast as a dictionary unless keys are inserted."""

from bisect import bisect_left, insort
from collections.abc import Iterable


class SortedMap:
    """`values`: the pairs; `order`: their keys, ascending."""

    def __init__(self, values: dict[bytes, bytes] | None = None) -> None:
        self.values = dict(values or {})
        self.order = sorted(self.values)

    def apply(self, operations: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Puts, and deletes where the value is None, in order."""
        values, order = self.values, self.order
        for key, value in operations:
            if value is not None:
                if key not in values:
                    insort(order, key)
                values[key] = value
            elif values.pop(key, None) is not None:
                del order[bisect_left(order, key)]
