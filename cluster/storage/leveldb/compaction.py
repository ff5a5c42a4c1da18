"""Reclaims the disk space of deleted and overwritten records in a LevelDB database.

A pass reads all live records, and divides the keys into slices that hold about 1 MiB each. A slice
is compacted if its share of LevelDB's table files is over 25 % larger than its live records (rule
L7 in `cluster/DESIGN.md`). The pass needs no list of deletions, so it also reclaims the space of
data that an earlier process deleted.

LevelDB cannot interrupt a compaction, or close a database during one. A pass is therefore a
generator of short steps, and the caller can pause or stop between them.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import NamedTuple

from cluster.storage.errors import StorageFailed
from cluster.storage.leveldb.batches import FENCE
from cluster.storage.leveldb.database import OrderedStore
from taskq.limits import MIB

# Bytes of live records in a slice. LevelDB's size estimates are only accurate to 4 KiB per level.
SLICE_SIZE = MIB
# Bytes that a table adds to each record, for lengths, a sequence number and the Bloom filter.
RECORD_OVERHEAD = 12
# How many records one step reads. That takes about a millisecond.
STEP_COUNT_MAX = 1_000
# How many bytes of tables one step compacts. Small steps would be wasteful, because every step
# also rewrites LevelDB's upper levels, which hold tens of megabytes on a busy node.
STEP_SIZE_MAX = 64 * MIB
# If write-ahead files and obsolete tables take more bytes than this, the write buffer is flushed.
LOOSE_SIZE_MAX = MIB // 2
# The free space that is required for compacting. LevelDB merges tables by writing new ones before
# it deletes the old ones, and most merges write fewer bytes than this.
MERGE_SIZE = 8 * MIB
# With fewer free bytes, a disk counts as completely full.
FREE_SIZE_MIN = MIB // 4
# Bounds that enclose all keys.
_FIRST = b"\x00"
_LAST = b"\xff"
# The key of an empty record that always exists. Every write also adds a record just before this
# key (see `batches.py`).
_FENCE_KEY, _ = FENCE
_SEARCH_KEY_SIZE_MIN = 32  # bytes; the precision with which `_end_of_step` splits a range


class _Range(NamedTuple):
    """The keys with start <= key < stop."""

    start: bytes
    stop: bytes
    live_size: int  # bytes of the live records in the range


class Compactor:
    """Measures and compacts one database.

    `is_pinned` returns whether a long read, such as a backup, keeps the current tables on disk.
    Compacting would then use more space instead of less, so the pass stops.
    """

    def __init__(
        self, database: OrderedStore, is_pinned: Callable[[], bool] = lambda: False
    ) -> None:
        self._db = database
        self._is_pinned = is_pinned
        # The database's `write_count` when the last complete pass began, or -1 before any pass.
        self._write_count_at_last_pass = -1
        self.live_size = 0  # bytes of live records at the last pass

    def disk_size(self) -> int:
        """Returns the size of the tables in use and of the write-ahead files."""
        return self._db.approximate_size(_FIRST, _LAST) + self._db.file_size(".log")

    def merge_size(self) -> int:
        """Estimates how many free bytes LevelDB needs for its next merge of tables."""
        return self._db.merge_size()

    def steps(self, free: Callable[[], int]) -> Iterator[None]:
        """Runs one pass, and yields after each blocking step.

        `free` returns the number of free bytes on the disk. Raises StorageFailed if the disk
        fails or is too full to compact, and DataDamaged if a table is damaged.
        """
        write_count = self._db.write_count
        self._flush_if_loose(free)
        if write_count == self._write_count_at_last_pass:
            return  # nothing was written since the last pass
        wasteful_ranges = yield from self._measure()
        for key_range in wasteful_ranges:
            if not self._is_wasteful(key_range):
                continue  # the space was reclaimed after the range was measured
            start = key_range.start
            while start < key_range.stop:
                if self._is_pinned():
                    return
                end = _end_of_step(self._db, start, key_range.stop)
                # Two compactions are needed. LevelDB compacts a range by merging upper tables into
                # deeper ones, so it may leave the deepest table as it is. That table may come
                # straight from the write buffer, with all its outdated records. The key range of
                # such a table includes `_FENCE_KEY`, so compact that key first to rewrite it.
                for first, last in [(_FENCE_KEY, _FENCE_KEY), (start, end)]:
                    # A merge cannot write more than the database's live records.
                    self._compact(first, last, min(self.live_size, MERGE_SIZE), free)
                    yield
                start = end
        self._write_count_at_last_pass = write_count
        self._flush_if_loose(free)

    def erasure_steps(self, free: Callable[[], int], reserve_size: int) -> Iterator[None]:
        """Removes every deleted or overwritten value from the tables. Raises as `steps` does.

        A step begins only if its merge leaves `reserve_size` bytes free.

        First call `flush`, and then write a batch. LevelDB rewrites a table of its deepest level
        only to merge a newer key into it. Such a table can have outdated values of its own only if
        it came straight from the write buffer, and then the new batch's head lies within its keys.
        """
        start = _FIRST
        while start < _LAST:
            end = _end_of_step(self._db, start, _LAST)
            self._compact(start, end, min(self.disk_size(), MERGE_SIZE) + reserve_size, free)
            yield
            start = end

    def flush(self, free: Callable[[], int]) -> None:
        """Moves all batches so far from the write-ahead files into tables. Raises as `steps`."""
        self._compact(_FIRST, _FIRST, size=0, free=free)  # an empty range only flushes

    def _flush_if_loose(self, free: Callable[[], int]) -> None:
        """Flushes LevelDB's write buffer if too much data lies outside the tables in use.

        Only data in tables can be measured. The flush also makes LevelDB delete obsolete tables
        that it had kept for a reader.
        """
        in_use = self._db.approximate_size(_FIRST, _LAST)
        if self._db.file_size(".log", ".ldb") - in_use > LOOSE_SIZE_MAX:
            self.flush(free)

    def _measure(self) -> Generator[None, None, list[_Range]]:
        """Reads all records and sets `live_size`. Returns the ranges that are worth compacting."""
        wasteful: list[_Range] = []
        stop = _FIRST
        total = 0
        while stop < _LAST:
            start = stop
            size = 0
            while stop < _LAST and size < SLICE_SIZE:
                stop, size = self._read(stop, size)
                yield
            total += size
            if self._is_wasteful(_Range(start, stop, size)):
                if wasteful and wasteful[-1].stop == start:
                    # Join this slice with the adjacent range.
                    previous = wasteful.pop()
                    start = previous.start
                    size += previous.live_size
                wasteful.append(_Range(start, stop, size))
        self.live_size = total
        return wasteful

    def _read(self, start: bytes, size: int) -> tuple[bytes, int]:
        """Measures up to `STEP_COUNT_MAX` records from `start` on, and stops if the slice is full.

        `size` is the slice's size so far. Returns the next key to read and the new size.
        """
        with closing(self._db.iterate(start, _LAST, fill_cache=False)) as pairs:
            for count, (key, value) in enumerate(pairs):
                if count == STEP_COUNT_MAX or size >= SLICE_SIZE:
                    return key, size
                size += len(key) + len(value) + RECORD_OVERHEAD
        return _LAST, size

    def _is_wasteful(self, key_range: _Range) -> bool:
        """Returns whether compacting the range would free enough space to be worthwhile."""
        waste = self._db.approximate_size(key_range.start, key_range.stop) - key_range.live_size
        return waste > max(key_range.live_size, SLICE_SIZE) // 4

    def _compact(self, start: bytes, stop: bytes, size: int, free: Callable[[], int]) -> None:
        """Compacts a range of keys, or raises StorageFailed if the disk is too full.

        `size` estimates how many bytes this writes, in addition to flushing the write buffer.
        """
        database = self._db
        buffer_size = database.file_size(".log")  # these files hold the write buffer's data
        safety_margin = 2 * FREE_SIZE_MIN
        needed = buffer_size + size + safety_margin
        if free() < needed:
            raise StorageFailed(f"compacting {database.directory} needs {needed} free bytes")
        database.compact_range(start, stop)
        if free() < FREE_SIZE_MIN:
            # LevelDB would report this only at the next write, and keep its unfinished tables.
            database.fail("a compaction filled the disk")
            raise StorageFailed(f"compacting {database.directory} filled the disk")


def _end_of_step(database: OrderedStore, start: bytes, stop: bytes) -> bytes:
    """Returns the key at which the next step ends, so that it covers about `STEP_SIZE_MAX` bytes.

    Returns `stop` if the rest of the range fits into one step.
    """
    if database.approximate_size(start, stop) <= STEP_SIZE_MAX:
        return stop
    # Do a binary search, treating the keys as big-endian integers of equal length.
    length = max(len(start), len(stop), _SEARCH_KEY_SIZE_MIN)
    low = int.from_bytes(start.ljust(length, b"\x00"))
    high = int.from_bytes(stop.ljust(length, b"\x00"))
    while high - low > 1:
        middle = (low + high) // 2
        if database.approximate_size(start, middle.to_bytes(length)) <= STEP_SIZE_MAX:
            low = middle
        else:
            high = middle
    end = max(high.to_bytes(length), start + b"\x00")  # always advance beyond `start`
    return min(end, stop)
