"""Simulates the durability of LevelDB (`docs/internals/storage.md`), with plyvel's interface.

Writes go to the newest write-ahead file. When that file is full, it is closed without a sync, and a
new one begins. A few writes later, the old file's data moves into tables, and the file is deleted.

A synced write syncs only the newest file. A power cut drops or tears the unsynced end of each file
independently. A failed write leaves garbage in the file. Anything written after that garbage is
unreadable at the next opening, even if it was synced.
"""

import random
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Self

from chaos.sim.side_files import SimSideFiles
from chaos.sim.sorted_map import SortedMap
from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.binding import plyvel
from cluster.storage.leveldb.database import Database

Operation = tuple[bytes, bytes | None]  # key, value; None deletes

# A memtable: small, so that files rotate many times in a minute.
MEMTABLE_SIZE = 24 * 1024
# Writes after which the closed file of a full memtable has become tables.
TABLES_AFTER = 3
# The kinds of files whose reads may fail.
TABLE, VOLUME, ENTRY_FILE = "table", "volume", "entry file"
FILE_KINDS = (TABLE, VOLUME, ENTRY_FILE)


def always_readable(kind: str) -> None:
    """Stands in for `Disk.read` where no read fails."""


@dataclass(slots=True)
class Record:
    """A batch in a write-ahead file. `readable`: no bit of it was lost or changed."""

    operations: list[Operation]
    size: int
    synced: bool = False
    readable: bool = True


@dataclass(slots=True)
class WriteAhead:
    """A write-ahead file. `spoiled`: a write failed in it, nothing after that can be read."""

    records: list[Record] = field(default_factory=list)
    size: int = 0
    spoiled: bool = False

    def append(self, record: Record) -> None:
        """Writes it at the end; not synced."""
        record.readable = record.readable and not self.spoiled
        self.records.append(record)
        self.size += record.size

    def sync(self) -> None:
        """Everything in it is on the medium."""
        for record in reversed(self.records):
            if record.synced:
                break
            record.synced = True

    def lose_power(self, chance: random.Random) -> int:
        """Of the unsynced end a part stays, the next record may be torn; how many are lost."""
        kept = len(self.records)
        while kept and not self.records[kept - 1].synced:
            kept -= 1
        unsynced = len(self.records) - kept
        if not unsynced:
            return 0
        written = chance.randint(0, unsynced)
        torn = written < unsynced and chance.random() < 0.5
        del self.records[kept + written + torn :]
        if torn:
            self.records[-1].readable = False
        for record in self.records:
            record.synced = True
        return unsynced - written


class Files:
    """A database's folder. `tables`: what became tables, always synced; `rotten`: keys of tables
    whose bytes changed; `write_aheads`: oldest first."""

    def __init__(self, tables: dict[bytes, bytes] | None = None) -> None:
        self.tables = SortedMap(tables)
        self.rotten: set[bytes] = set()
        self.side_files: dict[int, bytearray] = {}
        self.volumes: dict[int, bytearray] = {}
        self.rotten_volumes: set[int] = set()  # the volumes in which a bit was flipped
        self.has_lost_volumes = False  # whether a fault has removed volumes
        # The volumes whose deletion is not durable yet, because the folder was not synced since.
        self.deleted_volumes: dict[int, bytearray] = {}
        self.write_aheads = [WriteAhead()]

    @property
    def is_rotten(self) -> bool:
        """Whether there is damage that only a read would reveal."""
        return bool(self.rotten or self.rotten_volumes)

    @property
    def size(self) -> int:
        """Bytes in write-ahead files."""
        return sum(one.size for one in self.write_aheads)

    def records(self) -> list[Record]:
        """Those of all write-ahead files."""
        return [record for one in self.write_aheads for record in one.records]

    def lose_power(self, chance: random.Random) -> int:
        """How many records were lost. Deleted volumes may be there again."""
        for number, content in self.deleted_volumes.items():
            if chance.random() < 0.5:
                self.volumes[number] = content
        self.deleted_volumes.clear()
        return sum(one.lose_power(chance) for one in self.write_aheads)

    def is_torn(self, directory: Path) -> bool:
        """Whether the end is torn, as a power cut leaves it. Raises DataDamaged where an
        unreadable record is followed by one that survives."""
        broken = False
        for record in self.records():
            if record.readable and broken:
                raise DataDamaged(directory, "a batch is unreadable, and later ones are there")
            broken = broken or not record.readable
        return broken

    def recover(self) -> SortedMap:
        """What a database that opens these files holds; its write-ahead files become tables."""
        readable = (record for record in self.records() if record.readable)
        for record in readable:
            self.tables.apply(record.operations)
            self.rotten.difference_update(key for key, _ in record.operations)
        self.write_aheads = [WriteAhead()]
        return SortedMap(self.tables.values)

    def content(self) -> SortedMap:
        """What `recover` would give, without changing anything."""
        found = SortedMap(self.tables.values)
        for record in self.records():
            if record.readable:
                found.apply(record.operations)
        return found


class Batch:
    """As `plyvel.DB.write_batch`."""

    def __init__(self, handle: Handle, sync: bool) -> None:
        self._handle = handle
        self._sync = sync
        self._operations: list[Operation] = []
        self._size = 0

    def put(self, key: bytes, value: bytes) -> None:
        self._operations.append((key, value))
        self._size += len(key) + len(value) + 8

    def delete(self, key: bytes) -> None:
        self._operations.append((key, None))
        self._size += len(key) + 4

    def write(self) -> None:
        self._handle.write(self._operations, self._size, self._sync)


class Cursor:
    """LevelDB's own iterator: it sees what was there when it began, whatever is written since.

    It passes over pairs that it cannot read. `unreadable` tells that it did, and stays so.
    """

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._order = handle.order
        self._values: Mapping[bytes, bytes] = handle.values
        self._place = 0
        self._frozen = False
        self.unreadable = False

    def __enter__(self) -> Self:
        self._handle.walks.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._handle.walks.remove(self)

    def _move(self, place: int, step: int = 1) -> None:
        order, rotten = self._order, self._handle.rotten
        while rotten and 0 <= place < len(order) and order[place] in rotten:
            self.unreadable = True
            place += step
        self._place = place

    def to(self, key: bytes | None) -> None:
        """The first pair from `key` on, of all where it is None."""
        self._move(0 if key is None else bisect_left(self._order, key))

    def to_last(self) -> None:
        """The last pair of all."""
        self._move(len(self._order) - 1, -1)

    def forward(self) -> None:
        """The next pair."""
        self._move(self._place + 1)

    def back(self) -> None:
        """The pair before."""
        self._move(self._place - 1, -1)

    def valid(self) -> bool:
        """Whether it stands on a pair; False at an end, and where nothing further is readable."""
        return 0 <= self._place < len(self._order)

    def item(self) -> tuple[bytes, bytes]:
        """The pair."""
        key = self._order[self._place]
        return key, self._values[key]

    def check(self) -> None:
        """Asks for the status. Raises DataDamaged or `plyvel.IOError`."""
        if self.valid():
            self._handle.read_table(self._order[self._place])
        if self.unreadable:
            raise DataDamaged(self._handle.directory, "a block does not match its checksum")

    def freeze(self) -> None:
        """Copies the content before a write changes it. The cursor may still move to any key."""
        if not self._frozen:
            self._frozen = True
            self._order = list(self._order)
            self._values = dict(self._values)


class Seeker(Cursor):
    """As `plyvel.DB.raw_iterator`: every move asks for the status."""

    def seek(self, key: bytes) -> None:
        self.to(key)
        self.check()

    def seek_to_first(self) -> None:
        self.to(None)
        self.check()

    def seek_to_last(self) -> None:
        self.to_last()
        self.check()

    def next(self) -> None:
        self.forward()
        self.check()

    def prev(self) -> None:
        self.back()
        self.check()

    def key(self) -> bytes:
        return self.item()[0]

    def value(self) -> bytes:
        return self.item()[1]


class Handle:
    """An open database. `before_write(size)` raises where the disk refuses (OSError) and where the
    machine is gone; `spoils()`: whether a failed write leaves garbage and the handle goes on."""

    # Is called with the kind of file for each read, and raises OSError if that fails.
    before_read: Callable[[str], None] = staticmethod(always_readable)

    def __init__(
        self,
        files: Files,
        directory: Path,
        before_write: Callable[[int], None],
        spoils: Callable[[], bool],
    ) -> None:
        self._files = files
        self.directory = directory
        self._before_write = before_write
        self._spoils = spoils
        self._content = files.recover()
        self._writes_since_full = 0
        self._stuck = ""
        self.walks: list[Cursor] = []
        self.closed = False

    @property
    def values(self) -> dict[bytes, bytes]:
        """All pairs."""
        return self._content.values

    @property
    def order(self) -> list[bytes]:
        """Their keys, ascending."""
        return self._content.order

    @property
    def rotten(self) -> set[bytes]:
        """Keys that cannot be read."""
        return self._files.rotten

    def write_batch(self, *, sync: bool = False) -> Batch:
        return Batch(self, sync)

    def write(self, operations: list[Operation], size: int, sync: bool) -> None:
        """Raises OSError."""
        assert not self.closed, "a write to a closed database"
        if self._stuck:
            raise OSError(self._stuck)
        newest = self._files.write_aheads[-1]
        try:
            self._before_write(size)
        except OSError as error:
            newest.append(Record(operations, size, readable=False))
            newest.spoiled = True
            if not self._spoils():
                self._stuck = str(error)
            raise
        if newest.size >= MEMTABLE_SIZE:
            newest = WriteAhead()
            self._files.write_aheads.append(newest)
        newest.append(Record(operations, size))
        if sync:
            newest.sync()
        for walk in self.walks:
            walk.freeze()
        self._content.apply(operations)
        self._make_tables()

    def _make_tables(self) -> None:
        files = self._files
        if len(files.write_aheads) < 2:
            return
        self._writes_since_full += 1
        if self._writes_since_full < TABLES_AFTER:
            return
        self._flush_closed_files()

    def _flush_closed_files(self) -> None:
        files = self._files
        self._writes_since_full = 0
        while len(files.write_aheads) > 1:
            for record in files.write_aheads.pop(0).records:
                # From memory, so also what its file could not give back.
                files.tables.apply(record.operations)

    def read_table(self, key: bytes) -> None:
        """Raises `plyvel.IOError` if the key is in a table, and the device fails to read it."""
        if key not in self._files.tables.values:
            return
        try:
            self.before_read(TABLE)
        except OSError as error:
            raise plyvel.IOError(f"IO error: {self.directory}: {error.strerror}") from error

    def get(self, key: bytes, **_: Any) -> bytes | None:
        self.read_table(key)
        if key in self._files.rotten:
            raise DataDamaged(self.directory, "a block does not match its checksum")
        return self._content.values.get(key)

    def raw_iterator(self, **_: Any) -> Seeker:
        return Seeker(self)

    @classmethod
    def frozen(cls, files: Files, directory: Path, content: SortedMap) -> Handle:
        """One for reading, over a content that does not change."""
        handle = Handle.__new__(Handle)
        handle._files, handle.directory, handle._content = files, directory, content
        handle.walks = []
        handle.closed = False
        return handle

    def compact_range(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Moves all batches into tables. Space is not modelled that finely."""
        if self._stuck or self._files.write_aheads[-1].spoiled:
            return  # LevelDB reports this only at the next write
        self._files.write_aheads.append(WriteAhead())
        self._flush_closed_files()

    def approximate_size(self, start: bytes, stop: bytes) -> int:
        """As LevelDB: of tables only, so next to nothing in a minute."""
        return 0

    def close(self) -> None:
        self.closed = True


class SimDatabase(Database):
    """The real wrapper over a simulated handle; only the scrub reads files by itself."""

    # No read is slow: a run must not depend on real time.
    clock = work_clock = staticmethod(lambda: 0.0)

    def __init__(
        self,
        handle: Any,
        directory: Path,
        files: Files,
        before_write: Callable[[int], None] = lambda size: None,
        before_read: Callable[[str], None] = always_readable,
    ) -> None:
        super().__init__(handle, directory)
        handle.before_read = before_read
        self.side_files = SimSideFiles(
            f"{directory}/{{}}.entries",
            files.side_files,
            before_write,
            partial(before_read, ENTRY_FILE),
        )
        self.volume_files = SimSideFiles(
            f"{directory}/{{}}.volume", files.volumes, before_write, partial(before_read, VOLUME)
        )
        self._files = files

    def merge_size(self) -> int:
        return 0

    def scrub(self) -> Iterator[Path]:
        if self._files.rotten:
            raise DataDamaged(self.directory, "a table does not match its checksum")
        yield self.directory


def packed(values: Mapping[bytes, bytes]) -> Record:
    """A synced record that puts these pairs."""
    operations: list[Operation] = list(values.items())
    return Record(operations, sum(len(key) + len(value) for key, value in values.items()), True)
