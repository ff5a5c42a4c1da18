"""Gives the space of deleted keys back in short steps.

LevelDB cannot interrupt a compaction, and a database cannot be closed during one. Each call also
writes the write buffer to a table, which spans all keys, and so rewrites the upper levels: tens of
megabytes on a busy node, however little the range holds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from cluster.storage.leveldb.database import OrderedStore
from taskq.limits import MIB

# Bytes of tables in the range of one step.
STEP_SIZE_MAX = 64 * MIB
# A range is left to LevelDB's own compactions if it has less than both this and one hundredth of
# the database.
RANGE_SIZE_MIN = MIB
_FIRST, _LAST = b"\x00", b"\xff"


def compaction(database: OrderedStore, ranges: Iterable[tuple[bytes, bytes]]) -> Iterator[int]:
    """Compacts the ranges (start <= key < stop). Each step blocks, and yields the bytes that its
    range had. Raises StorageFailed and DataDamaged."""
    database.compact_range(_FIRST, _FIRST)  # only writes the buffer, which sizes do not include
    yield 0
    size_min = min(RANGE_SIZE_MIN, database.approximate_size(_FIRST, _LAST) // 100)
    for first, stop in ranges:
        start = first
        while start < stop and database.approximate_size(start, stop) > size_min:
            end = _end_of_step(database, start, stop)
            size = database.approximate_size(start, end)
            database.compact_range(start, end)
            yield size
            start = end


def _end_of_step(database: OrderedStore, start: bytes, stop: bytes) -> bytes:
    """The key above `start` at which the tables reach `STEP_SIZE_MAX` bytes, or `stop`."""
    if database.approximate_size(start, stop) <= STEP_SIZE_MAX:
        return stop
    length = max(len(start), len(stop), 32)
    low, high = (int.from_bytes(key.ljust(length, b"\x00")) for key in (start, stop))
    while high - low > 1:
        middle = (low + high) // 2
        if database.approximate_size(start, middle.to_bytes(length)) <= STEP_SIZE_MAX:
            low = middle
        else:
            high = middle
    return min(max(high.to_bytes(length), start + b"\x00"), stop)
