"""Numbers every write batch of a database, so that the next opening notices any missing batch.

Each batch writes one record with its number. The record of the newest batch is also the head of the
database. Old records are deleted only after several memtables of data were written. By then they
are in checksummed tables. Only the write-ahead file can lose data unnoticed, and it begins later.
The head has the floor, which is the oldest number that is kept.
"""

from __future__ import annotations

import struct
from collections import deque

from cluster.storage.errors import DataDamaged, NewerFormat, OlderFormat
from cluster.storage.leveldb.database import OrderedStore

# Version byte at the start of every record. 1 was never released: its states have no digest.
FORMAT = 2
PREFIX = b"b"
STOP = b"c"
# A key that always exists, right after the batches. To find the last batch, LevelDB first searches
# for the next existing key. Without this one it would pass all deleted keys after the batches: that
# took 4 s in a log of 700 MiB.
FENCE = (STOP, b"")
MARK_SIZE = 4 * 1024 * 1024  # bytes; one memtable of LevelDB's default
MARKS_KEPT = 4  # memtables of batch records that are always kept
# Each batch adds one record. So two deletions in each are enough, and cost 3 microseconds.
DROPS_PER_BATCH = 2
_KEY = struct.Struct(">cQ")


def batch_key(number: int) -> bytes:
    """The key of batch `number`, counted from 1."""
    return _KEY.pack(PREFIX, number)


def batch_number(key: bytes) -> int:
    """The number in a batch key."""
    number: int = _KEY.unpack(key)[1]
    return number


class Batches:
    """The numbers in use, and the old records that may be deleted. `number`: the last synced batch;
    0 before the first. `floor`: the oldest batch whose record is kept."""

    def __init__(self, number: int, floor: int) -> None:
        self.number = number
        self.floor = floor
        self._target = floor  # records below may be deleted
        self._marks: deque[int] = deque()  # numbers at which a new memtable of data began
        self._since_mark = 0

    def next_drops(self) -> list[bytes]:
        """Keys of the old batch records that the next batch may delete."""
        stop = min(self._target, self.floor + DROPS_PER_BATCH)
        return [batch_key(number) for number in range(self.floor, stop)]

    def written(self, drops: int, size: int) -> None:
        """The next batch is synced; it deleted `drops` records and held about `size` bytes."""
        self.number += 1
        self.floor += drops
        self._since_mark += size
        if self._since_mark >= MARK_SIZE:
            self._since_mark = 0
            self._marks.append(self.number)
            if len(self._marks) > MARKS_KEPT:
                self._target = self._marks.popleft()


def newest_batch(database: OrderedStore) -> tuple[int, bytes]:
    """Number and record of the newest batch. Raises like `check_format`, and StorageFailed."""
    found = database.last(PREFIX, STOP)
    if found is None:
        raise DataDamaged(database.directory, "it has no batches")
    check_format(database, found[1])
    return batch_number(found[0]), found[1]


def check_format(database: OrderedStore, record: bytes) -> None:
    """Raises NewerFormat, OlderFormat or DataDamaged unless the record begins with the version that
    this software reads."""
    if not record or record[0] == 0:
        raise DataDamaged(database.directory, "a record has no format version")
    if record[0] > FORMAT:
        raise NewerFormat(database.directory, record[0], FORMAT)
    if record[0] < FORMAT:
        raise OlderFormat(database.directory, record[0], FORMAT)


def check_batches(database: OrderedStore, floor: int, number: int) -> None:
    """Checks that every batch from `floor` to `number` exists.

    Raises DataDamaged with the first missing one, the errors of `check_format`, and StorageFailed.
    """
    expected = floor
    for key, record in database.iterate(batch_key(floor), STOP, fill_cache=False):
        check_format(database, record)
        found = batch_number(key)
        if found != expected:
            raise DataDamaged(database.directory, f"batches {expected} to {found - 1} are missing")
        expected += 1
    if expected != number + 1:
        raise DataDamaged(database.directory, f"batches {expected} to {number} are missing")
