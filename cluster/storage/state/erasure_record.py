"""Defines the record in which a node remembers how far it has erased deleted data.

The record is in the state's database, but is not part of the replicated state. Digests, snapshots
and backups leave it out. A state without it has erased nothing, so losing it only repeats work.
"""

import struct
from typing import NamedTuple

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.database import OrderedStore

ERASURE_KEY = b"x"
_RECORD = struct.Struct(">QQQq")


class ErasureProgress(NamedTuple):
    """The counts are values of the state machine's count of deletions."""

    erased_count: int = 0  # the deletions whose data has left the files
    noted_count: int = 0  # the deletions that the next pass covers, including the erased ones
    noted_index: int = 0  # no log entry after this index has data of those deletions
    noted_wall_ms: int = 0  # the node's system time when it noted them

    @property
    def is_pending(self) -> bool:
        """Whether any noted deletion awaits a pass."""
        return self.noted_count != self.erased_count

    def encode(self) -> bytes:
        """Returns the record."""
        return _RECORD.pack(*self)


def read_erasure_progress(database: OrderedStore) -> ErasureProgress:
    """Returns the stored progress. Raises DataDamaged or StorageFailed."""
    record = database.get(ERASURE_KEY)
    if record is None:
        return ErasureProgress()
    if len(record) != _RECORD.size:
        raise DataDamaged(database.directory, "the record of erasures is malformed")
    return ErasureProgress(*_RECORD.unpack(record))
