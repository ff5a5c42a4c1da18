"""Stores the replicated state in LevelDB, as an ordered map of keys and values (*pairs*).

The stored state always includes exactly the Raft log's entries up to one index. The log must keep
all entries after that index.

Each write is one synced, numbered batch. A batch includes a *head*, a record with the new index
(see `state_records.py`). The heads of recent batches are kept, so that a missing number reveals a
lost batch. The number of the oldest kept head is called the *floor*. In the database, the key of
each pair has the one-byte prefix `DATA`.

Large payloads are kept in files next to the database (see `volumes/`). Every read returns the
values themselves, so callers see no difference.

One thread writes, another may run the maintenance, and any thread may read. Reads raise
`DataDamaged` if data is corrupt, and `StorageFailed` on other disk errors.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty
from cluster.storage.leveldb.batches import (
    FENCE,
    Batches,
    batch_key,
    check_batches,
    check_same_batch,
    newest_batch,
)
from cluster.storage.leveldb.compaction import Compactor
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.leveldb.opening import Condition, check_folder, create_whole, open_folder
from cluster.storage.state.erasure_record import (
    ERASURE_KEY,
    ErasureProgress,
    read_erasure_progress,
)
from cluster.storage.state.gaps.keeper import GapKeeper
from cluster.storage.state.gaps.reader import StateReader
from cluster.storage.state.state_changes import StateChanges
from cluster.storage.state.state_export import StateExport
from cluster.storage.state.state_records import (
    DATA,
    VOLUMES_FORMAT,
    after_prefix,
    decode_state_head,
    encode_state_head,
    stop_of,
)
from cluster.storage.state.volumes.keeper import Placement, Volumes
from cluster.storage.state.volumes.reader import ValueReader
from cluster.storage.state.volumes.reclaimer import Reclaimer
from cluster.storage.state.volumes.records import FAMILIES, Volume, load_volumes, value_of
from cluster.storage.state.volumes.scan import FoundValue, PointerScan

# Working through a backlog of tasks changes keys throughout the map. With LevelDB's default buffer
# of 4 MiB, its compactions would then take three times as much CPU time.
WRITE_BUFFER_SIZE = 16 * 1024 * 1024
# Most lookups are for ids that do not exist. With 10 bits per key, the Bloom filter answers 99 % of
# those without reading a block.
BLOOM_FILTER_BITS = 10


class StateHead(NamedTuple):
    """Describes the state after one write batch."""

    number: int  # the number of the batch
    floor: int  # the number of the oldest batch whose head is still stored
    log_index: int  # the last log entry that the state includes
    terms: tuple[int, int]  # the Raft terms of the last two entries
    digest: int  # the state's checksum


def read_state_head(database: OrderedStore) -> StateHead:
    """Returns the head of the newest batch.

    Besides read errors, raises `NewerFormat` or `OlderFormat` if the format is not supported.
    """
    number, record = newest_batch(database, VOLUMES_FORMAT)
    try:
        return StateHead(number, *decode_state_head(record))
    except ValueError as error:
        raise DataDamaged(database.directory, f"batch {number} is malformed: {error}") from error


def read_volumes(database: OrderedStore) -> dict[int, Volume]:
    """Returns the state's volumes. Raises `DataDamaged` if one is missing or truncated."""
    _number, record = newest_batch(database, VOLUMES_FORMAT)
    return load_volumes(database) if record[0] == VOLUMES_FORMAT else {}


def verify_state(database: OrderedStore, condition: Condition) -> None:
    """Checks that no batch's head and no volume is missing.

    The pairs are too numerous to be read here.
    """
    _verify_heads(database, condition)
    read_volumes(database)


def _verify_heads(database: OrderedStore, condition: Condition) -> None:
    head = read_state_head(database)
    try:
        check_batches(database, head.floor, head.number, VOLUMES_FORMAT)
    except DataDamaged as damage:
        # Add the file and the offset at which the readable data ends.
        path, offset = condition.end()
        raise DataDamaged(path, damage.problem, offset=offset) from damage


@dataclass(frozen=True, slots=True)
class CheckedState:
    """A state that was checked and is not open yet."""

    condition: Condition  # the result of checking the database's files
    number: int  # the number of the last batch
    index: int  # the last log entry that the state includes

    @property
    def as_received(self) -> bool:
        """Whether the state is unchanged since it was created, or received as a snapshot."""
        return self.number == 1


class StateStore:
    """An open state database.

    - `index`: the last log entry that the state includes.
    - `terms`: the Raft terms of the entries `index - 1` and `index`.
    - `digest`: a checksum of everything that the entries up to `index` wrote.
    - `torn`: whether a partly written last batch was discarded at opening.
    - `damage`: the error, if the volumes were incomplete at opening. Such a state still has a valid
      position in the log, but `write` and `export` raise this error.
    """

    def __init__(self, database: OrderedStore, *, torn: bool) -> None:
        self._db = database
        self._closed = False
        self._exports: list[StateExport] = []
        # Keeps `close` from closing LevelDB while another thread is opening a snapshot in `export`.
        self._exporting = threading.Lock()
        # Keeps the maintenance from moving values during a `write`.
        self._writing = threading.Lock()
        head = read_state_head(database)
        self.index = head.log_index
        self.terms = head.terms
        self.digest = head.digest
        self._batches = Batches(head.number, head.floor)
        self._gaps = GapKeeper(database, head.number)  # lets scans skip runs of deleted keys
        self.compactor = Compactor(database, self.has_open_export)
        self.damage: DataDamaged | None = None
        self.volumes = self._open_volumes()
        self._pins = self.volumes.pins
        self._pointers = PointerScan(database, self._gaps.iterate, self._pins)
        self.reclaimer = Reclaimer(database, self.volumes, self._pointers, self.compactor, self)
        self.torn = torn

    def _open_volumes(self) -> Volumes:
        """Returns the state's volumes. If they are damaged, sets `damage` and deletes no file."""
        try:
            stored = read_volumes(self._db)
        except DataDamaged as damage:
            self.damage = damage
            return Volumes(self._db, {}, self._gaps.get_many)
        volumes = Volumes(self._db, stored, self._gaps.get_many)
        volumes.delete_unrecorded()
        return volumes

    def raise_if_damaged(self) -> None:
        """Raises `damage`, if there is any."""
        if self.damage is not None:
            raise self.damage

    def has_open_export(self) -> bool:
        """Returns whether an export keeps the current files on disk."""
        return any(not export.closed for export in self._exports)

    @classmethod
    def create(cls, directory: Path) -> None:
        """Creates an empty state at index 0.

        Raises `DataDamaged` if a state already exists, and `StorageFailed` on a disk error.
        """
        record = encode_state_head(floor=1, index=0, terms=(0, 0), digest=0)
        create_whole(
            directory,
            lambda database: database.write([(batch_key(1), record), FENCE]),
            bloom_filter_bits=BLOOM_FILTER_BITS,
        )

    @classmethod
    def open(cls, directory: Path, *, create: bool = True) -> StateStore:
        """Checks the state for damage, and then opens it.

        With `create`, a missing or empty folder becomes an empty state. A partly written last batch
        is discarded, which is safe because the log still has its entries.

        Raises `DataDamaged`, `NewerFormat` or `StorageFailed`. A refused state is left unchanged.
        """
        if is_missing_or_empty(directory) and create:
            cls.create(directory)
        return cls.open_checked(cls.check(directory))

    @classmethod
    def check(cls, directory: Path, *, with_volumes: bool = True) -> CheckedState:
        """Checks an existing state for damage. Raises the same errors as `open`.

        If `with_volumes` is false, incomplete volumes are reported by `damage` of the open state.
        """
        heads: list[StateHead] = []  # carries the result out of `verify`

        def verify(database: OrderedStore, condition: Condition) -> None:
            _verify_heads(database, condition)
            if with_volumes:
                read_volumes(database)
            heads.append(read_state_head(database))

        condition = check_folder(directory, verify)
        return CheckedState(condition, heads[0].number, heads[0].log_index)

    @classmethod
    def open_checked(cls, checked: CheckedState) -> StateStore:
        """Opens a state that `check` has accepted.

        Raises `StorageFailed` on a disk error, and `DataDamaged` if files have changed since then.
        """
        database = open_folder(
            checked.condition,
            bloom_filter_bits=BLOOM_FILTER_BITS,
            write_buffer_size=WRITE_BUFFER_SIZE,
        )
        try:
            check_same_batch(database, read_state_head(database).number, checked.number)
            return cls(database, torn=bool(checked.condition.cuts))
        except BaseException:
            database.close()  # LevelDB would otherwise refuse this path until the process exits
            raise

    @property
    def directory(self) -> Path:
        """The folder of the database."""
        return self._db.directory

    @property
    def failed(self) -> bool:
        """Whether a write failed; the store must be closed and opened again."""
        return self._db.failed

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None if it is absent."""
        if key[:1] not in FAMILIES:
            return self._db.get(DATA + key)
        with self._pins.take():
            record = self._db.get(DATA + key)
            return None if record is None else value_of(self._db, key, record)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """Returns the value of each key, or None for a key that is absent."""
        with self._pins.take():
            records = self._gaps.get_many([DATA + key for key in wanted])
            return [
                None if record is None else value_of(self._db, key, record)
                for key, record in zip(wanted, records, strict=True)
            ]

    def reader(self) -> ValueReader:
        """Returns a reader for many single keys. The caller must close it soon."""
        return ValueReader(self._db, StateReader(self._gaps.lookup), self._pins.take())

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns the first `limit` pairs whose keys begin with `prefix` and follow `after`."""
        start = prefix
        if after is not None:
            start = max(prefix, after + b"\0")  # the zero byte excludes `after` itself
        found: list[tuple[bytes, bytes]] = []
        if limit <= 0:
            return found
        for pair in self.iterate(prefix, start):
            found.append(pair)
            if len(found) == limit:
                break
        return found

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs with `prefix` in ascending order, beginning at the key `start`.

        Writes after the first step of the iteration are not visible.
        """
        first = DATA + max(prefix, start or b"")
        return self._pairs_of(self._gaps.iterate(first, stop_of(prefix)), prefix)

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs with `prefix` in descending order, beginning below the key `before`.

        If `before` is None, it begins at the last pair.
        """
        stop = stop_of(prefix)
        if before is not None:
            stop = min(stop, DATA + before)
        return self._pairs_of(self._gaps.iterate_back(DATA + prefix, stop), prefix)

    def _pairs_of(
        self, records: Iterator[tuple[bytes, bytes]], prefix: bytes
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs for a scan of the keys with `prefix`, which must not have begun."""
        if prefix and prefix[:1] not in FAMILIES:
            for database_key, value in records:
                yield database_key[1:], value  # without the prefix `DATA`
            return
        with self._pins.take():
            for database_key, record in records:
                key = database_key[1:]
                yield key, value_of(self._db, key, record)

    def write(
        self,
        changes: Mapping[bytes, bytes | None],
        index: int,
        terms: tuple[int, int],
        digest: int,
    ) -> None:
        """Writes `changes` and the new `index` in one synced batch. A None value deletes its key.

        Raises `ValueError` if the index would decrease. Raises `StorageFailed` if the write fails,
        after which no further write is accepted. The method also reads from the database, so it may
        raise `DataDamaged`.
        """
        self.raise_if_damaged()
        if index < self.index:
            raise ValueError(f"state index {index} after {self.index}")
        batch = StateChanges(changes)
        with self._writing, self.volumes.writing(batch.payloads, FAMILIES) as placement:
            self._write_batch(batch, placement, index, terms, digest)

    def move_values(self, values: Sequence[FoundValue]) -> None:
        """Writes values again, which moves them to the current volume. Raises as `write` does.

        A value is skipped if its key has changed since it was found. The index stays the same.
        """
        with self._writing:
            records = self._gaps.get_many([DATA + found.key for found in values])
            changes = {
                found.key: found.value
                for found, record in zip(values, records, strict=True)
                if record == found.record
            }
            if changes:
                batch = StateChanges(changes)
                with self.volumes.writing(batch.payloads, FAMILIES) as placement:
                    self._write_batch(batch, placement, self.index, self.terms, self.digest)

    def read_erasure_progress(self) -> ErasureProgress:
        """Returns how far this node has erased deleted data."""
        return read_erasure_progress(self._db)

    def write_erasure_progress(self, progress: ErasureProgress) -> None:
        """Stores the progress in a batch that keeps the index. Raises as `write` does."""
        self.raise_if_damaged()
        with self._writing, self.volumes.writing({}, FAMILIES) as placement:
            placement.records[ERASURE_KEY] = progress.encode()
            self._write_batch(StateChanges({}), placement, self.index, self.terms, self.digest)

    def close_volumes(self, numbers: Sequence[int]) -> None:
        """Makes sure that these volumes get no more values. Raises OSError."""
        with self._writing:
            self._db.check_writable()
            self.volumes.close_current(numbers)

    def _write_batch(
        self,
        changes: StateChanges,
        placement: Placement,
        index: int,
        terms: tuple[int, int],
        digest: int,
    ) -> None:
        """Writes a batch whose large values are already in a volume."""
        changes.add_payloads(placement.pointers)
        number = self._batches.number + 1
        old_heads = self._batches.next_drops()  # the keys of heads that are no longer needed
        floor = self._batches.floor + len(old_heads)
        head = encode_state_head(floor, index, terms, digest, has_volumes=placement.has_volumes)
        puts = zip(changes.written_keys, changes.records, strict=True)
        deletes = changes.deleted_keys
        # The same batch updates the records that say where the runs of deleted keys (gaps) are.
        with self._gaps.writing(number, changes.written_keys, deletes) as gap_records:
            own_records = [
                (batch_key(number), head),
                *gap_records.items(),
                *placement.records.items(),
            ]
            own_puts = [(key, record) for key, record in own_records if record is not None]
            own_deletes = [key for key, record in own_records if record is None]
            self._db.write(chain(puts, own_puts), old_heads + deletes + own_deletes)
        self._batches.written(len(old_heads), changes.size)
        self.index = index
        self.terms = terms
        self.digest = digest

    def export(self) -> StateExport:
        """Opens a snapshot of the whole state for reading. Writes may continue meanwhile.

        Any thread may call this. Besides read errors, raises `StorageFailed` if the state is
        closed.
        """
        self.raise_if_damaged()
        with self._exporting:
            if self._closed:
                raise StorageFailed("the state is closed")
            self._exports = [export for export in self._exports if not export.closed]
            pin = self._pins.take()
            try:
                self._exports.append(StateExport(self._db, pin))
            except BaseException:
                pin.release()
                raise
            pin.newest_volume = self.volumes.newest
            return self._exports[-1]

    def compact(self, start: bytes = b"", stop: bytes | None = None) -> None:
        """Removes obsolete records from the files that hold the range `start <= key < stop`.

        This blocks until it is done, so a running node uses `compactor` instead. Raises
        `StorageFailed` on a disk error.
        """
        end = after_prefix(DATA) if stop is None else DATA + stop
        self._db.compact_range(DATA + start, end)

    @property
    def wants_search(self) -> bool:
        """Whether `search_gaps` has work."""
        return self._gaps.wants_search

    def search_gaps(self) -> None:
        """Does one step of the search for runs of deleted keys that slow down scans.

        It blocks, and must always be called from the same thread.
        """
        self._gaps.search()

    def size(self, prefix: bytes = b"") -> int:
        """Estimates how many bytes the pairs with `prefix` occupy in LevelDB's table files.

        Without a prefix, the values in volumes count as well.
        """
        table_size = self._db.approximate_size(DATA + prefix, stop_of(prefix))
        return table_size if prefix else table_size + self.volumes.live_size()

    def disk_size(self) -> int:
        """Returns the size of the tables in use, the write-ahead files and the volumes."""
        return self.compactor.disk_size() + self.volumes.disk_size()

    def merge_size(self) -> int:
        """Estimates how many free bytes the next merge of tables, or emptying a volume, needs."""
        return max(self.compactor.merge_size(), self.reclaimer.move_size())

    def live_size(self) -> int:
        """Returns the size of the volumes' values, and of the records at the last compaction."""
        return self.compactor.live_size + self.volumes.live_size()

    def scrub(self) -> Iterator[Path]:
        """Checks one table file per step of the iterator, and then as many bytes of the volumes.

        Raises `DataDamaged` on corruption.
        """
        yield from self._db.scrub()
        if self.volumes.in_use:
            for _ in self._pointers.steps(self.volumes.in_use):
                yield self.directory

    def close(self) -> None:
        """Closes all exports and the database. A second call does nothing."""
        with self._exporting:
            self._closed = True
            for export in self._exports:
                export.close()
            self._db.close()
