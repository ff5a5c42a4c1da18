"""The state on disk: an ordered map of keys and values, which includes exactly the entries up to
one index.

Every write is one synced, numbered batch with the new index and terms. The applier writes from one
thread; reads may come from another. A checkpoint must never drop log entries above `index`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty
from cluster.storage.leveldb.batches import FENCE, Batches, batch_key, check_batches, newest_batch
from cluster.storage.leveldb.compaction import Compactor
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.leveldb.opening import Condition, check_folder, create_whole, open_folder
from cluster.storage.state.gaps.keeper import GapKeeper
from cluster.storage.state.gaps.reader import StateReader
from cluster.storage.state.state_export import StateExport
from cluster.storage.state.state_records import (
    DATA,
    after_prefix,
    decode_state_head,
    encode_state_head,
)

# Draining a backlog changes keys everywhere in the map. With buffers of 4 MiB, merging its tables
# took three times as much processor time.
WRITE_BUFFER_SIZE = 16 * 1024 * 1024
BLOOM_FILTER_BITS = 10  # most lookups are for absent ids; with 10 bits 1 % of them read a block


def read_state_head(database: OrderedStore) -> tuple[int, int, int, tuple[int, int], int]:
    """(batch number, floor, index, terms, digest). Raises DataDamaged, NewerFormat, OlderFormat,
    StorageFailed."""
    number, record = newest_batch(database)
    try:
        return number, *decode_state_head(record)
    except ValueError as error:
        raise DataDamaged(database.directory, f"batch {number} is malformed: {error}") from error


def verify_state(database: OrderedStore, condition: Condition) -> None:
    """Check that no batch record is missing. The pairs are not read, because there may be many."""
    number, floor, *_ = read_state_head(database)
    try:
        check_batches(database, floor, number)
    except DataDamaged as damage:
        path, offset = condition.end()
        raise DataDamaged(path, damage.problem, offset=offset) from damage


@dataclass(frozen=True, slots=True)
class CheckedState:
    """A state that was checked and is not open yet."""

    condition: Condition
    number: int  # of its last batch
    index: int  # the last entry that it includes

    @property
    def as_received(self) -> bool:
        """Whether it was not written since it was received as a snapshot, or created empty."""
        return self.number == 1


def _stop_of(prefix: bytes) -> bytes:
    """The key of the database at which the pairs with `prefix` end."""
    stop = after_prefix(DATA + prefix)
    assert stop is not None  # DATA is not 0xff
    return stop


class StateStore:
    """An open state.

    `index`: the last entry that it includes.
    `terms`: the terms of entry index - 1 and of entry index.
    `digest`: that of everything that the entries up to `index` wrote (A14).
    `torn`: a torn end was cut off at opening.
    """

    def __init__(self, database: OrderedStore, *, torn: bool) -> None:
        self._db = database
        self._closed = False
        self._exports: list[StateExport] = []
        # Exports begin in another thread. LevelDB must not be closed meanwhile.
        self._exporting = threading.Lock()
        number, floor, self.index, self.terms, self.digest = read_state_head(database)
        self._batches = Batches(number, floor)
        self._gaps = GapKeeper(database, number)
        self.compactor = Compactor(database, lambda: not all(one.closed for one in self._exports))
        self.torn = torn

    @classmethod
    def create(cls, directory: Path) -> None:
        """Make an empty state at index 0. Raises DataDamaged if there is one, and StorageFailed."""
        record = encode_state_head(1, 0, (0, 0), 0)
        create_whole(
            directory,
            lambda database: database.write([(batch_key(1), record), FENCE]),
            bloom_filter_bits=BLOOM_FILTER_BITS,
        )

    @classmethod
    def open(cls, directory: Path, *, create: bool = True) -> StateStore:
        """Check the batches on a copy, then open the state.

        With `create`, a missing or empty folder becomes an empty state at index 0. A torn last
        batch is cut off: the log has its entries. Raises DataDamaged, NewerFormat and
        StorageFailed. After an error the folder is unchanged.
        """
        if is_missing_or_empty(directory) and create:
            cls.create(directory)
        return cls.open_checked(cls.check(directory))

    @classmethod
    def check(cls, directory: Path) -> CheckedState:
        """Check an existing state on a copy, and change nothing. Raises like `open`."""
        found: list[tuple[int, int]] = []

        def verify(database: OrderedStore, condition: Condition) -> None:
            verify_state(database, condition)
            number, _, index, *_ = read_state_head(database)
            found.append((number, index))

        condition = check_folder(directory, verify)
        return CheckedState(condition, *found[0])

    @classmethod
    def open_checked(cls, checked: CheckedState) -> StateStore:
        """Open a state that `check` accepted. Raises StorageFailed."""
        database = open_folder(
            checked.condition,
            bloom_filter_bits=BLOOM_FILTER_BITS,
            write_buffer_size=WRITE_BUFFER_SIZE,
        )
        return cls(database, torn=bool(checked.condition.cuts))

    @property
    def directory(self) -> Path:
        """Its folder."""
        return self._db.directory

    @property
    def failed(self) -> bool:
        """Whether a write failed; the store must be closed and opened again."""
        return self._db.failed

    def get(self, key: bytes) -> bytes | None:
        """The value of `key`; None if it is absent. Raises DataDamaged and StorageFailed."""
        return self._db.get(DATA + key)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """The values of several keys, like `get`."""
        return self._gaps.get_many([DATA + key for key in wanted])

    def reader(self) -> StateReader:
        """Returns a reader for many single keys. The caller must close it soon."""
        return StateReader(self._gaps.lookup)

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """At most `limit` pairs whose keys begin with `prefix` and are greater than `after`, in
        ascending order. Raises DataDamaged and StorageFailed.
        """
        start = prefix if after is None else max(prefix, after + b"\0")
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
        """Pairs with `prefix` from key `start` on, as they are at the first step.

        Raises DataDamaged and StorageFailed while iterating.
        """
        first = DATA + max(prefix, start or b"")
        for key, value in self._gaps.iterate(first, _stop_of(prefix)):
            yield key[1:], value

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Pairs with `prefix` whose keys are less than `before` (None: all), the greatest first.
        Raises like `iterate`."""
        stop = _stop_of(prefix)
        if before is not None:
            stop = min(stop, DATA + before)
        for key, value in self._gaps.iterate_back(DATA + prefix, stop):
            yield key[1:], value

    def write(
        self,
        changes: Mapping[bytes, bytes | None],
        index: int,
        terms: tuple[int, int],
        digest: int,
    ) -> None:
        """Apply `changes` (None deletes) and move to `index`, in one synced batch.

        Raises ValueError if the index is lower than before. Raises StorageFailed if the write
        failed; then no further write is accepted. It reads, too, and raises like `iterate`.
        """
        if index < self.index:
            raise ValueError(f"state index {index} after {self.index}")
        number, drops = self._batches.number + 1, self._batches.next_drops()
        floor = self._batches.floor + len(drops)
        deletes = [DATA + key for key, value in changes.items() if value is None]
        size = sum(map(len, deletes)) - len(deletes)

        def puts() -> Iterator[tuple[bytes, bytes]]:
            """One by one: a list would take half as much memory again as the changes."""
            nonlocal size
            for key, value in changes.items():
                if value is not None:
                    size += len(key) + len(value)
                    yield DATA + key, value
            yield batch_key(number), encode_state_head(floor, index, terms, digest)

        written = (DATA + key for key, value in changes.items() if value is not None)
        with self._gaps.writing(number, written, deletes) as records:
            kept = [(key, record) for key, record in records.items() if record is not None]
            gone = [key for key, record in records.items() if record is None]
            self._db.write(chain(puts(), kept), drops + deletes + gone)
        self._batches.written(len(drops), size)
        self.index, self.terms, self.digest = index, terms, digest

    def export(self) -> StateExport:
        """Open the whole state as it is now to be read, while it is written further. Any thread may
        call it. Raises like `StateExport`, and StorageFailed if the state is closed.
        """
        with self._exporting:
            if self._closed:
                raise StorageFailed("the state is closed")
            self._exports = [export for export in self._exports if not export.closed]
            self._exports.append(StateExport(self._db))
            return self._exports[-1]

    def compact(self, start: bytes = b"", stop: bytes | None = None) -> None:
        """Rewrite start <= key < stop without outdated records. It blocks until it is done, so a
        node uses `compactor`. Raises StorageFailed."""
        end = after_prefix(DATA) if stop is None else DATA + stop
        self._db.compact_range(DATA + start, end)

    @property
    def wants_search(self) -> bool:
        """Whether `search_gaps` has work."""
        return self._gaps.wants_search

    def search_gaps(self) -> None:
        """One step of the search for deleted keys that scans still pass. It blocks; call it from
        one thread. Raises DataDamaged and StorageFailed."""
        self._gaps.search()

    def size(self, prefix: bytes = b"") -> int:
        """Bytes of keys with `prefix` in table files, without data that is only in memory."""
        return self._db.approximate_size(DATA + prefix, _stop_of(prefix))

    def scrub(self) -> Iterator[Path]:
        """Check every table file, one per step. Raises DataDamaged."""
        return self._db.scrub()

    def close(self) -> None:
        """End all exports and close the state. A second call does nothing."""
        with self._exporting:
            self._closed = True
            for export in self._exports:
                export.close()
            self._db.close()
