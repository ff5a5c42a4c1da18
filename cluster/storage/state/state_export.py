"""Reads a consistent snapshot of the state in chunks, for a backup or for another node.

A single LevelDB iterator reads both the metadata and the data, so the two always match. The export
runs in a worker thread. Meanwhile, other threads may write to the state, or even close it.
"""

import threading

from cluster.storage.errors import DataDamaged, StorageError, StorageFailed
from cluster.storage.leveldb.batches import PREFIX, check_format
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.state_records import (
    DATA,
    VOLUMES_FORMAT,
    after_prefix,
    decode_state_head,
)
from cluster.storage.state.volumes.pins import Pin
from cluster.storage.state.volumes.records import value_of
from taskq.primitives.pairs import pack_pair


class StateExport:
    """An export in progress.

    - `index`: the last log entry that the snapshot includes.
    - `terms`: the Raft terms of the last two entries.
    - `digest`: the state's checksum.
    """

    def __init__(self, database: OrderedStore, pin: Pin) -> None:
        """Opens the snapshot and reads its metadata, which blocks for a few milliseconds.

        `pin` keeps the snapshot's volumes on disk until `close`. Raises `DataDamaged` or
        `StorageFailed` on a disk error.
        """
        self._db = database
        self._pin = pin
        # Keeps `close` from running during a `read`. LevelDB crashes the process if the database is
        # closed in the middle of an iterator's step.
        self._lock = threading.Lock()
        self.closed = False
        self._failure: StorageError | None = None
        self._pairs = database.iterate(PREFIX, after_prefix(DATA), fill_cache=False)
        self._next: tuple[bytes, bytes] | None = None  # the next key and value to export
        # Each write left a metadata record (a head), whose key starts with `PREFIX`. The heads sort
        # from oldest to newest, before the keys that start with `DATA`. Find the newest head.
        head = b""
        for key, value in self._pairs:
            if key.startswith(DATA):
                self._next = key, value
                break
            if key.startswith(PREFIX):
                head = value
        check_format(database, head, VOLUMES_FORMAT)
        try:
            _, self.index, self.terms, self.digest = decode_state_head(head)
        except ValueError as error:
            raise DataDamaged(database.directory, str(error)) from error

    def read(self, size: int) -> bytes:
        """Returns the next chunk of keys and values, or b"" at the end.

        Every chunk but the last has at least `size` bytes. `unpack_pairs` decodes it.

        Raises `DataDamaged` or `StorageFailed` on a disk error, and `StorageFailed` after `close`.
        After an error every call raises, so that an incomplete export never looks complete.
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
        packed_size = 0
        while self._next is not None and packed_size < size:
            database_key, record = self._next
            key = database_key[1:]  # without the prefix `DATA`
            pieces.append(pack_pair(key, value_of(self._db, key, record)))
            packed_size += len(pieces[-1])
            self._next = next(self._pairs, None)
        return b"".join(pieces)

    def close(self) -> None:
        """Waits for any `read` in progress, and closes the iterator. It may be called twice."""
        with self._lock:
            self.closed = True
            self._failure = StorageFailed("the state was closed while it was exported")
            self._pairs.close()
            self._pin.release()
