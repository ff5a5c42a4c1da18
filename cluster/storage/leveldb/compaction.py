"""Gives back the space of deleted and overwritten records (L7). It knows nothing of their meaning.

A pass reads all live records, and cuts the keys into slices with about a MiB of them. A slice is
compacted if its tables are more than a quarter larger than its records. Nothing is remembered about
deletions, so it does not matter which process or version made them.

LevelDB cannot interrupt a compaction, and a database cannot be closed during one. So a pass has
short steps.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import NamedTuple

from cluster.storage.errors import StorageFailed
from cluster.storage.leveldb.batches import FENCE
from cluster.storage.leveldb.database import OrderedStore
from taskq.limits import MIB

# Bytes of live records in a slice. LevelDB tells sizes only to within 4 KiB for each level.
SLICE_SIZE = MIB
# Bytes that a table adds to a record: three lengths, a sequence number, and its part of the filter.
RECORD_OVERHEAD = 12
# Records that one step reads: about a millisecond.
STEP_COUNT_MAX = 1_000
# Bytes of tables that one step compacts. Each step also rewrites the upper levels, which are tens
# of megabytes on a busy node, however little its range holds.
STEP_SIZE_MAX = 64 * MIB
# Bytes that may stay in write-ahead files and replaced tables.
LOOSE_SIZE_MAX = MIB // 2
# A merge writes its tables before it deletes the old ones. Most merges write fewer bytes than this.
MERGE_SIZE = 8 * MIB
# With fewer free bytes, a disk counts as completely full.
FREE_SIZE_MIN = MIB // 4
_FIRST, _LAST = b"\x00", b"\xff"


class _Range(NamedTuple):
    """The keys with start <= key < stop."""

    start: bytes
    stop: bytes
    live_size: int


class Compactor:
    """Measures and compacts one database. `is_pinned()`: whether a long read keeps all present
    tables on disk, so that a compaction would only take more space."""

    def __init__(self, database: OrderedStore, is_pinned: Callable[[], bool] = bool) -> None:
        self._db = database
        self._is_pinned = is_pinned
        self._passed_at = -1  # the database's `write_count` when the last complete pass began
        self.live_size = 0  # bytes of live records at the last pass

    def disk_size(self) -> int:
        """Bytes of the tables in use and of the write-ahead files."""
        return self._db.approximate_size(_FIRST, _LAST) + self._db.file_size(".log")

    def merge_size(self) -> int:
        """About how many free bytes LevelDB needs for its next merge."""
        return self._db.merge_size()

    def steps(self, free: Callable[[], int]) -> Iterator[None]:
        """One pass; each step blocks. `free()`: the free bytes of the disk.

        Raises DataDamaged, and StorageFailed, also if there is too little room to compact.
        """
        database, write_count = self._db, self._db.write_count
        self._flush(free)
        if write_count == self._passed_at:
            return
        for one in (yield from self._measure()):
            start = one.start if self._is_wasteful(one) else one.stop
            while start < one.stop:
                if self._is_pinned():
                    return
                end = _end_of_step(database, start, one.stop)
                # LevelDB does not rewrite the deepest table of a range, which may be a buffer that
                # was written with all its outdated records. Every such table spans the fence.
                for first, last in (FENCE[0], FENCE[0]), (start, end):
                    self._compact(first, last, min(self.live_size, MERGE_SIZE), free)
                    yield
                start = end
        self._passed_at = write_count
        self._flush(free)

    def _flush(self, free: Callable[[], int]) -> None:
        """Writes the buffer to a table, where it can be measured. LevelDB then also deletes the
        tables that a reader was using when they were replaced."""
        in_use = self._db.approximate_size(_FIRST, _LAST)
        if self._db.file_size(".log", ".ldb") - in_use > LOOSE_SIZE_MAX:
            self._compact(_FIRST, _FIRST, 0, free)

    def _measure(self) -> Generator[None, None, list[_Range]]:
        """Sets `live_size`. Returns the wasteful slices, with neighbours joined."""
        wasteful: list[_Range] = []
        stop, total = _FIRST, 0
        while stop < _LAST:
            start, size = stop, 0
            while stop < _LAST and size < SLICE_SIZE:
                stop, size = self._read(stop, size)
                yield
            total += size
            if self._is_wasteful(_Range(start, stop, size)):
                if wasteful and wasteful[-1].stop == start:
                    start, _, before = wasteful.pop()
                    size += before
                wasteful.append(_Range(start, stop, size))
        self.live_size = total
        return wasteful

    def _read(self, start: bytes, size: int) -> tuple[bytes, int]:
        """Adds some records to a slice of `size` bytes. Returns the next key and the new size."""
        with closing(self._db.iterate(start, _LAST, fill_cache=False)) as pairs:
            for count, (key, value) in enumerate(pairs):
                if count == STEP_COUNT_MAX or size >= SLICE_SIZE:
                    return key, size
                size += len(key) + len(value) + RECORD_OVERHEAD
        return _LAST, size

    def _is_wasteful(self, one: _Range) -> bool:
        waste = self._db.approximate_size(one.start, one.stop) - one.live_size
        return waste > max(one.live_size, SLICE_SIZE) // 4

    def _compact(self, start: bytes, stop: bytes, size: int, free: Callable[[], int]) -> None:
        """`size`: about how many bytes it writes, besides the buffer."""
        database = self._db
        needed = database.file_size(".log") + size + 2 * FREE_SIZE_MIN
        if free() < needed:
            raise StorageFailed(f"compacting {database.directory} needs {needed} free bytes")
        database.compact_range(start, stop)
        if free() < FREE_SIZE_MIN:
            # LevelDB would report this only at the next write, and keep its unfinished tables.
            database.fail("a compaction filled the disk")
            raise StorageFailed(f"compacting {database.directory} filled the disk")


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
