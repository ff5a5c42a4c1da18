"""Stores a snapshot from another node in a new database, next to the state that is in use.

Call `add` for each chunk, and then `finish`. The snapshot replaces the current state when the data
folder is next opened. Until then, `discard` cancels it. All calls block, and must come from one
thread.

A crash leaves either the complete new state or none. The *head*, a record with the state's log
index, is written last, and a database without it is never used.
"""

from pathlib import Path

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.files import discard_unfinished, sync_tree
from cluster.storage.folder.swap import decide_received, drop_received, incoming_name
from cluster.storage.leveldb.batches import FENCE, batch_key
from cluster.storage.leveldb.database import Database, OrderedStore
from cluster.storage.state.state_records import DATA, encode_state_head
from cluster.storage.state.state_store import BLOOM_FILTER_BITS
from cluster.storage.state.volumes.keeper import Volumes
from cluster.storage.state.volumes.records import volume_key
from taskq.machine.records import keys
from taskq.primitives.pairs import unpack_pairs

# Volumes need a feature level, and a snapshot names its level only after the payloads of single
# tasks. Those payloads therefore stay in LevelDB. Pages exist only at levels that allow volumes.
_VOLUME_FAMILIES = (keys.PAGE_PAYLOADS,)


class SnapshotWriter:
    """Fills an empty database with the pairs of a snapshot. Its methods raise `StorageFailed`."""

    def __init__(self, database: OrderedStore) -> None:
        self._db = database
        # Each key is written once, so no write replaces a record.
        self.volumes = Volumes(database, {}, read_records=lambda wanted: [None] * len(wanted))

    def add(self, pairs: list[tuple[bytes, bytes]]) -> None:
        """Writes pairs in one synced batch."""
        payloads = {key: value for key, value in pairs if key[:1] in _VOLUME_FAMILIES}
        with self.volumes.writing(payloads, _VOLUME_FAMILIES) as placement:
            pointers = placement.pointers
            self._db.write((DATA + key, pointers.get(key, value)) for key, value in pairs)

    def finish(self, index: int, terms: tuple[int, int], digest: int) -> None:
        """Writes the head and the records of the volumes, which complete the state."""
        volumes = self.volumes.in_use
        records = [(volume_key(number), volume.encode()) for number, volume in volumes.items()]
        # The snapshot counts as the database's batch 1, which is also its oldest batch (`floor`).
        # `FENCE` is an empty record that every database has, right after the heads.
        head = encode_state_head(1, index, terms, digest, has_volumes=bool(volumes))
        self._db.write([(batch_key(1), head), FENCE, *records])


class IncomingState:
    """Writes the chunks of a snapshot into a separate database."""

    def __init__(self, directory: Path, index: int, terms: tuple[int, int], digest: int) -> None:
        """Starts to replace the state in `directory`, and deletes any earlier unfinished attempt.

        Raises `ValueError` if `index` is below 1, and `StorageFailed` on a disk error.
        """
        if index < 1:
            raise ValueError(f"a snapshot at index {index}")
        self.index = index  # the last log entry that the snapshot includes
        self.terms = terms  # the Raft terms of the last two entries
        self.digest = digest  # the state's checksum
        self.size = 0  # the bytes received so far
        self.open = True  # whether chunks are accepted
        self.finished = False  # whether `finish` has succeeded
        self._directory = directory
        self._building = incoming_name(directory)
        self._last_key: bytes | None = None
        try:
            discard_unfinished(self._building)
        except OSError as error:
            raise StorageFailed(f"clearing {self._building} failed: {error}") from error
        self._db = self._open_database(create=True)
        try:
            self._writer = SnapshotWriter(self._db)
        except BaseException:
            self._db.close()
            raise

    def _open_database(self, *, create: bool) -> Database:
        return Database.open(self._building, create=create, bloom_filter_bits=BLOOM_FILTER_BITS)

    def add(self, chunk: bytes) -> None:
        """Writes one chunk from `StateExport.read` as a synced batch.

        Syncing each chunk avoids one long sync at the end, which would delay writes to the log.

        Raises `ValueError`, and writes nothing, if the chunk is invalid or the snapshot is no
        longer open. Raises `StorageFailed` if the write fails, after which only `discard` may be
        called.
        """
        if not self.open:
            raise ValueError("a chunk for a state that is finished or discarded")
        pairs = unpack_pairs(chunk, self._last_key)  # also checks that the keys are ascending
        self._writer.add(pairs)
        self._last_key = pairs[-1][0]
        self.size += len(chunk)

    def finish(self) -> None:
        """Durably marks the snapshot as complete, so that it replaces the current state.

        Reopen the data folder soon, because further changes to the current state will be lost.

        Raises `ValueError` if the snapshot is no longer open, and `DataDamaged` or `StorageFailed`
        on a disk error. Call `discard` after an error.
        """
        if not self.open:
            raise ValueError("this state is finished or discarded")
        self._writer.finish(self.index, self.terms, self.digest)
        self._db.close()
        self.open = False
        # Reopening makes LevelDB move the data from its write-ahead log into a checksummed table.
        self._open_database(create=False).close()
        try:
            sync_tree(self._building)
            decide_received(self._directory)
        except OSError as error:
            raise StorageFailed(f"finishing {self._building} failed: {error}") from error
        self.finished = True

    def discard(self) -> None:
        """Deletes the snapshot. This also works after `finish`, until the folder is reopened.

        A second call does nothing. Raises `StorageFailed` on a disk error.
        """
        self._db.close()
        self.open = False
        try:
            discard_unfinished(self._building)
            if self.finished:
                drop_received(self._directory)
        except OSError as error:
            raise StorageFailed(f"discarding {self._building} failed: {error}") from error
        self.finished = False
