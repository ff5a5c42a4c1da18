"""A state that is being received from another node, built beside the one in use.

    begin --> add, add, ... --> finish --> (the next opening) it is the state
                  `--> discard        `--> discard

Every call blocks, and all calls come from one thread. After a crash before `finish` returns there
is no new state, or all of it. Only the last batch has a head. So an incomplete state is never used.
"""

from __future__ import annotations

from pathlib import Path

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.files import discard_unfinished, sync_tree
from cluster.storage.folder.swap import decide_received, drop_received, incoming_name
from cluster.storage.leveldb.batches import FENCE, batch_key
from cluster.storage.leveldb.database import Database
from cluster.storage.state.state_records import DATA, encode_state_head
from cluster.storage.state.state_store import BLOOM_FILTER_BITS
from taskq.primitives.pairs import unpack_pairs


class IncomingState:
    """Writes the chunks of a received state into a database of its own.

    `index`, `terms` and `digest` are those of the new state. `size`: bytes of the chunks so far.
    `open`: it accepts chunks. `finished`: it is complete.
    """

    def __init__(self, directory: Path, index: int, terms: tuple[int, int], digest: int) -> None:
        """Begins the replacement of the state at `directory`. An unfinished older one is deleted.

        Raises ValueError for an index below 1, and StorageFailed.
        """
        if index < 1:
            raise ValueError(f"a snapshot at index {index}")
        self.index, self.terms, self.digest = index, terms, digest
        self.size = 0
        self.open, self.finished = True, False
        self._directory = directory
        self._building = incoming_name(directory)
        self._last_key: bytes | None = None
        try:
            discard_unfinished(self._building)
        except OSError as error:
            raise StorageFailed(f"clearing {self._building} failed: {error}") from error
        self._db = self._open_database(create=True)

    def _open_database(self, *, create: bool) -> Database:
        return Database.open(self._building, create=create, bloom_filter_bits=BLOOM_FILTER_BITS)

    def add(self, chunk: bytes) -> None:
        """Write the pairs of one chunk of `StateExport.read`, in one synced batch.

        Each chunk is synced. So the log never has to wait while a large state is synced at the end.
        Raises ValueError if the chunk is invalid, and then writes nothing of it, or if the state is
        finished. Raises StorageFailed if the write failed: then only `discard` is possible.
        """
        if not self.open:
            raise ValueError("a chunk for a state that is finished or discarded")
        pairs = unpack_pairs(chunk, self._last_key)
        self._db.write((DATA + key, value) for key, value in pairs)
        self._last_key = pairs[-1][0]
        self.size += len(chunk)

    def finish(self) -> None:
        """Complete the state, durably: the next opening of the stores uses it instead of the
        present one.

        Open the stores soon: changes of the present state after this call are lost. Raises
        ValueError if the state is already finished, DataDamaged and StorageFailed. After an error
        call `discard`.
        """
        if not self.open:
            raise ValueError("this state is finished or discarded")
        head = encode_state_head(1, self.index, self.terms, self.digest)
        self._db.write([(batch_key(1), head), FENCE])
        self._db.close()
        self.open = False
        # Another opening moves the write-ahead file's data into a checksummed table.
        self._open_database(create=False).close()
        try:
            sync_tree(self._building)
            decide_received(self._directory)
        except OSError as error:
            raise StorageFailed(f"finishing {self._building} failed: {error}") from error
        self.finished = True

    def discard(self) -> None:
        """Delete the state, also after `finish` if the stores were not opened since.

        A second call does nothing. Raises StorageFailed.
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
