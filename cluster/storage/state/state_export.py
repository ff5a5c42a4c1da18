"""Reads the state as it is at one index, in chunks, while the state is written further.

One LevelDB iterator sees batch records and pairs of one moment, so that index and content match.
The sender of a snapshot reads in an executor. Meanwhile the state may be written, and even closed.
"""

from __future__ import annotations

import threading

from cluster.storage.errors import DataDamaged, StorageError, StorageFailed
from cluster.storage.leveldb.batches import PREFIX, check_format
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.state_records import DATA, after_prefix, decode_state_head
from taskq.primitives.pairs import pack_pair


class StateExport:
    """One reading of the whole state, for a snapshot or a backup.

    `index`, `terms`, `digest`: of the state that is read; see `StateStore`.
    """

    def __init__(self, database: OrderedStore) -> None:
        """Reads the batch records, which blocks for milliseconds. Raises DataDamaged and
        StorageFailed."""
        # LevelDB crashes the process if it is closed in the middle of an iterator's step.
        self._lock = threading.Lock()
        self.closed = False
        self._failure: StorageError | None = None
        self._pairs = database.iterate(PREFIX, after_prefix(DATA), fill_cache=False)
        self._next: tuple[bytes, bytes] | None = None
        head = b""
        for key, value in self._pairs:
            if key.startswith(DATA):
                self._next = key, value
                break
            if key.startswith(PREFIX):
                head = value
        check_format(database, head)
        try:
            _, self.index, self.terms, self.digest = decode_state_head(head)
        except ValueError as error:
            raise DataDamaged(database.directory, str(error)) from error

    def read(self, size: int) -> bytes:
        """The next pairs, packed (see `unpack_pairs`), with at least `size` bytes; fewer at the
        end, and then b"".

        Raises DataDamaged and StorageFailed, also if the state or this export was closed. After an
        error every call raises, so that an incomplete export never looks complete.
        """
        with self._lock:
            if self._failure is not None:
                raise self._failure
            try:
                return self._pack(size)
            except StorageError as error:
                self._failure = error
                raise

    def _pack(self, size: int) -> bytes:
        pieces: list[bytes] = []
        packed = 0
        while self._next is not None and packed < size:
            key, value = self._next
            pieces.append(pack_pair(key[1:], value))
            packed += len(pieces[-1])
            self._next = next(self._pairs, None)
        return b"".join(pieces)

    def close(self) -> None:
        """Close the iterator, after a `read` that is under way. A second call does nothing."""
        with self._lock:
            self.closed = True
            self._failure = StorageFailed("the state was closed while it was exported")
            self._pairs.close()
