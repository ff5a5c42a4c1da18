"""Numbers a database's write batches, so that reopening the database reveals any lost batch.

Each batch includes a "batch record", whose key contains the batch's number. A gap in the numbers
reveals a lost batch. The newest batch record also holds the database's metadata. That includes the
"floor": the number of the oldest batch record that is still kept.

LevelDB can lose data unnoticed only from its write-ahead file. Once several memtables (LevelDB's
write buffers) have been filled after a batch, the batch has moved to a checksummed table. Its batch
record is then no longer needed, and is deleted.
"""

import struct
from collections import deque

from cluster.storage.errors import DataDamaged, NewerFormat, OlderFormat, StorageFailed
from cluster.storage.leveldb.database import OrderedStore

# The version byte that starts every record. Format 1 was never released.
FORMAT = 2
# The keys of batch records lie in the range PREFIX <= key < STOP.
PREFIX = b"b"
STOP = b"c"
# An empty record that always exists right after the batch records. To find the last batch, LevelDB
# seeks the next existing key and steps back. Without the fence, that seek would have to skip many
# deleted keys, which took 4 s in a log of 700 MiB.
FENCE = (STOP, b"")
# LevelDB's default size of a memtable. Each time this many bytes have been written, `Batches`
# remembers the current batch number as a "mark".
MARK_SIZE = 4 * 1024 * 1024
MARKS_KEPT = 4  # a batch record is kept until this many memtables were filled after it
# The most old records that one batch deletes. Each batch adds only one record, so the deletions
# catch up. Two deletions cost 3 microseconds.
DROPS_PER_BATCH = 2
_KEY = struct.Struct(">cQ")


def batch_key(number: int) -> bytes:
    """Returns the key of a batch record. Batches are numbered from 1."""
    return _KEY.pack(PREFIX, number)


def batch_number(key: bytes) -> int:
    """Returns the number in the key of a batch record."""
    number: int = _KEY.unpack(key)[1]
    return number


class Batches:
    """Counts a database's batches, and decides which old batch records can be deleted."""

    def __init__(self, number: int, floor: int) -> None:
        self.number = number  # the last synced batch, or 0 if there is none
        self.floor = floor  # the oldest batch whose record still exists
        self._target = floor  # records with lower numbers can be deleted
        self._marks: deque[int] = deque()  # the batch number after every `MARK_SIZE` bytes
        self._since_mark = 0  # bytes written since the last mark

    def next_drops(self) -> list[bytes]:
        """Returns the keys of the old batch records that the next batch should delete."""
        stop = min(self._target, self.floor + DROPS_PER_BATCH)
        return [batch_key(number) for number in range(self.floor, stop)]

    def written(self, drops: int, size: int) -> None:
        """Counts a synced batch of about `size` bytes, which deleted `drops` batch records."""
        self.number += 1
        self.floor += drops
        self._since_mark += size
        if self._since_mark >= MARK_SIZE:
            self._since_mark = 0
            self._marks.append(self.number)
            if len(self._marks) > MARKS_KEPT:
                self._target = self._marks.popleft()


def newest_batch(database: OrderedStore, format_max: int = FORMAT) -> tuple[int, bytes]:
    """Returns the number and the record of the newest batch.

    Raises StorageFailed, or the errors of `check_format`.
    """
    found = database.last(PREFIX, STOP)
    if found is None:
        raise DataDamaged(database.directory, "it has no batches")
    key, record = found
    check_format(database, record, format_max)
    return batch_number(key), record


def check_same_batch(database: OrderedStore, number: int, checked_number: int) -> None:
    """Raises StorageFailed if LevelDB has found another newest batch than the check before it.

    LevelDB ignores an error in listing the folder, and may then overlook a write-ahead file.
    """
    if number != checked_number:
        raise StorageFailed(
            f"{database.directory} ended with batch {checked_number} when it was checked, and with"
            f" batch {number} when it was opened"
        )


def check_format(database: OrderedStore, record: bytes, format_max: int = FORMAT) -> None:
    """Checks that the record starts with a format from `FORMAT` to `format_max`.

    Raises NewerFormat, OlderFormat or DataDamaged.
    """
    if not record or record[0] == 0:
        raise DataDamaged(database.directory, "a record has no format version")
    if record[0] > format_max:
        raise NewerFormat(database.directory, record[0], format_max)
    if record[0] < FORMAT:
        raise OlderFormat(database.directory, record[0], FORMAT)


def check_batches(
    database: OrderedStore, floor: int, number: int, format_max: int = FORMAT
) -> None:
    """Raises DataDamaged unless every batch from `floor` to `number` has its record.

    May also raise StorageFailed, or the errors of `check_format`.
    """
    expected = floor
    for key, record in database.iterate(batch_key(floor), STOP, fill_cache=False):
        check_format(database, record, format_max)
        found = batch_number(key)
        if found != expected:
            raise DataDamaged(database.directory, f"batches {expected} to {found - 1} are missing")
        expected += 1
    if expected != number + 1:
        raise DataDamaged(database.directory, f"batches {expected} to {number} are missing")
