"""One LevelDB handle: opened strictly, read with checksums, and unusable after a failed write.

If LevelDB is written to after a failed write, it loses later synced writes. If its file CURRENT is
missing, it opens a new empty database over the old one. This wrapper prevents both. Only the log
store and the state store use it, and no other module uses LevelDB.
"""

from __future__ import annotations

import errno
import os
import re
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from cluster.storage.errors import DataDamaged, FolderGone, StorageError, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty
from cluster.storage.folder.held_folder import HeldDatabase
from cluster.storage.leveldb.binding import plyvel
from cluster.storage.leveldb.manifest import read_manifest, table_path
from cluster.storage.leveldb.side_files import DiskSideFiles, SideFiles
from cluster.storage.leveldb.table import check_table

# The number of open tables, and ten other files. Each table costs about 30 KiB for its index and
# filter. It is mapped, too: 2 MiB that count as resident memory, although the system can take them
# back. With 64 tables, LevelDB's minimum, claims from a thousand queues cost half as much again.
MAX_OPEN_FILES = 266
WRITE_BUFFER_SIZE = 4 * 1024 * 1024  # bytes; LevelDB's default
# A table in LevelDB's list: its number, its size, and its first and last key with escapes.
_TABLE_LINE = re.compile(rb"^ (\d+):\d+\[", re.MULTILINE)
# A level in LevelDB's statistics: its number, its tables, and their MiB.
_LEVEL_LINE = re.compile(rb"^ +(\d) +\d+ +(\d+) ", re.MULTILINE)
# A table overlaps about this much of the next level, and LevelDB widens a merge up to that much.
OVERLAP_MIB, WIDENED_MIB = 20, 50
BLOCK_CACHE_SIZE = 2 * 1024 * 1024  # bytes; the page cache does the rest


class OrderedStore(Protocol):
    """The interface that `LogStore` and `StateStore` use. `Database` describes each call. A
    simulated disk has this interface, too."""

    @property
    def directory(self) -> Path: ...
    @property
    def side_files(self) -> SideFiles: ...
    @property
    def failed(self) -> bool: ...
    @property
    def write_count(self) -> int: ...
    def fail(self, reason: str) -> None: ...
    def write(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes] = ()) -> None: ...
    def get(self, key: bytes) -> bytes | None: ...
    def reading(self) -> AbstractContextManager[Any]: ...
    def clock(self) -> float: ...
    def work_clock(self) -> float: ...
    def iterate(
        self, start: bytes | None = None, stop: bytes | None = None, *, fill_cache: bool = True
    ) -> Generator[tuple[bytes, bytes]]: ...
    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]: ...
    def last(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None: ...
    def compact_range(self, start: bytes | None, stop: bytes | None) -> None: ...
    def approximate_size(self, start: bytes, stop: bytes) -> int: ...
    def file_size(self, *suffixes: str) -> int: ...
    def merge_size(self) -> int: ...
    def scrub(self) -> Iterator[Path]: ...
    def close(self) -> None: ...


def _text(error: BaseException) -> str:
    """LevelDB's error message, which may be bytes."""
    first = error.args[0] if error.args else ""
    return first.decode(errors="replace") if isinstance(first, bytes) else str(error)


def _translate(error: Exception, directory: Path, doing: str) -> Exception:
    """Our exception for one of LevelDB. A damaged table may also cause an input/output error,
    because a broken block handle points past the end of its file. So every failed read checks the
    tables.
    """
    text = _text(error)
    if not directory.exists():
        return FolderGone(directory, f"{doing}: {text}")
    damage = find_damage(directory)
    if damage is not None:
        return damage
    if isinstance(error, plyvel.CorruptionError):
        return DataDamaged(directory, f"{doing}: {text}")
    return StorageFailed(f"{doing} in {directory} failed: {text}")


def error_of_unreadable(path: Path, error: OSError) -> Exception:
    """Our exception for a file that cannot be read. It is damage only if the disk reports an error.
    A missing permission or file handle is temporary, and no data may be given up for it."""
    if error.errno == errno.ENOENT:
        return DataDamaged(path, "the file is missing")
    if error.errno == errno.EIO:
        return DataDamaged(path, f"the file is unreadable: {error}")
    return StorageFailed(f"reading {path} failed: {error}")


def find_damage(directory: Path) -> DataDamaged | None:
    """The first damaged or missing table of the database in `directory`; None if all are intact.

    Raises StorageFailed if that cannot be checked.
    """
    path = directory
    try:
        for number, size in sorted(read_manifest(directory).tables.items()):
            path = table_path(directory, number)
            found = path.stat().st_size
            if found < size:
                problem = f"the file ends after {found} of {size} bytes"
                return DataDamaged(path, problem, offset=found)
            check_table(path)
    except DataDamaged as damage:
        return damage
    except FileNotFoundError:
        return DataDamaged(path, "the file is missing")
    except OSError as error:
        unreadable = error_of_unreadable(path, error)
        if not isinstance(unreadable, DataDamaged):
            raise unreadable from error
        return unreadable
    return None


def _tables_of(handle: Any) -> set[int]:
    """The numbers of the tables that an open LevelDB uses now."""
    return set(map(int, _TABLE_LINE.findall(handle.get_property(b"leveldb.sstables"))))


class Database:
    """An open LevelDB. Reads may come from any thread, writes from one at a time."""

    # Seconds, to tell how slow a read is: those that pass, and those that the thread works.
    clock = staticmethod(time.perf_counter)
    work_clock = staticmethod(time.thread_time)

    def __init__(self, handle: Any, directory: Path, folder: HeldDatabase | None = None) -> None:
        """`folder` is checked after each write. A simulated disk has none."""
        self._handle = handle
        self._folder = folder
        self._failure: str | None = None
        self.directory = directory
        self.side_files: SideFiles = DiskSideFiles(directory)
        self.write_count = 0  # batches since it was opened

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        create: bool,
        bloom_filter_bits: int = 0,
        write_buffer_size: int = WRITE_BUFFER_SIZE,
    ) -> Database:
        """Open `directory`. With `create`, a missing or empty folder becomes a new database.

        The newest data, up to twice `write_buffer_size` bytes, is in memory.

        Raises DataDamaged (no data, CURRENT missing, strict checks failed) and StorageFailed (in
        use, no space, no permission). A folder that cannot be read is never written to.
        """
        empty = is_missing_or_empty(directory)
        if empty and not create:
            raise DataDamaged(directory, "the folder is missing or empty")
        if not empty:
            read_manifest(directory)
        try:
            handle = plyvel.DB(
                str(directory),
                create_if_missing=empty,
                paranoid_checks=True,
                max_open_files=MAX_OPEN_FILES,
                lru_cache_size=BLOCK_CACHE_SIZE,
                bloom_filter_bits=bloom_filter_bits,
                write_buffer_size=write_buffer_size,
                compression=None,
            )
        except plyvel.Error as error:
            raise _translate(error, directory, "opening") from error
        try:
            return cls(handle, directory, HeldDatabase(directory, partial(_tables_of, handle)))
        except OSError as error:
            handle.close()
            raise StorageFailed(f"opening {directory} failed: {error}") from error

    @property
    def failed(self) -> bool:
        """Whether a write failed: this handle accepts no more writes."""
        return self._failure is not None

    def fail(self, reason: str) -> None:
        """Accept no more writes, as after a failed one: another part of a batch failed."""
        self._failure = self._failure or reason

    def write(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes] = ()) -> None:
        """Apply all deletes, then all puts, in one synced batch that the next opening will find.

        Raises StorageFailed, also if the folder is not at its path any more. Raises DataDamaged if
        LevelDB found damage while it merged tables: opening the database again does not help then.
        After an error every write raises StorageFailed at once, because data that LevelDB accepts
        after a failed write is missing at the next opening.
        """
        if self._failure is not None:
            raise StorageFailed(
                f"{self.directory} accepts no writes, because one failed ({self._failure}); reopen"
                f" it"
            )
        try:
            batch = self._handle.write_batch(sync=True)
            for key in deletes:
                batch.delete(key)
            for key, value in puts:
                batch.put(key, value)
            batch.write()
            self.write_count += 1
            if self._folder is not None:
                self._folder.check()
        except FolderGone as error:
            self._failure = str(error)
            raise
        except plyvel.CorruptionError as error:
            self._failure = _text(error)
            raise _translate(error, self.directory, "merging tables") from error
        except BaseException as error:
            self._failure = _text(error) or type(error).__name__
            if isinstance(error, Exception):
                raise StorageFailed(
                    f"writing to {self.directory} failed: {self._failure}"
                ) from error
            raise

    def get(self, key: bytes) -> bytes | None:
        """The value of `key`; None if it is absent. Raises DataDamaged and StorageFailed."""
        try:
            value: bytes | None = self._handle.get(key, verify_checksums=True)
        except plyvel.Error as error:
            raise _translate(error, self.directory, "reading") from error
        return value

    def iterate(
        self, start: bytes | None = None, stop: bytes | None = None, *, fill_cache: bool = True
    ) -> Generator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop in ascending order, as they are at the first step.

        Raises DataDamaged and StorageFailed while iterating.
        """
        with self.reading(fill_cache=fill_cache) as pairs:
            if start is None:
                pairs.seek_to_first()
            else:
                pairs.seek(start)
            valid, item, step = pairs.valid, pairs.item, pairs.next
            while valid():
                pair: tuple[bytes, bytes] = item()
                if stop is not None and pair[0] >= stop:
                    return
                yield pair
                step()

    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop in descending order. Raises like `iterate`."""
        with self.reading() as pairs:
            pairs.seek(stop)
            if pairs.valid():
                pairs.prev()
            else:
                pairs.seek_to_last()
            while pairs.valid():
                pair: tuple[bytes, bytes] = pairs.item()
                if pair[0] < start:
                    return
                yield pair
                pairs.prev()

    def last(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """The pair with the greatest key in start <= key < stop. Raises like `iterate`."""
        with closing(self.iterate_back(start, stop)) as pairs:
            return next(pairs, None)

    @contextmanager
    def reading(self, *, fill_cache: bool = True) -> Iterator[Any]:
        """A raw iterator: each move raises if LevelDB could not read a pair on the way.

        plyvel's other iterator must not be used. If it cannot read a pair, it ends without an
        error, as if there were no further pairs.
        """
        try:
            with self._handle.raw_iterator(verify_checksums=True, fill_cache=fill_cache) as pairs:
                yield pairs
        except plyvel.Error as error:
            raise _translate(error, self.directory, "reading") from error

    def compact_range(self, start: bytes | None, stop: bytes | None) -> None:
        """Remove deleted keys in the range from the disk. It blocks for long. Raises
        StorageFailed."""
        try:
            self._handle.compact_range(start=start, stop=stop)
        except plyvel.Error as error:
            raise _translate(error, self.directory, "compacting") from error

    def approximate_size(self, start: bytes, stop: bytes) -> int:
        """Bytes in table files for start <= key < stop, without data that is only in memory."""
        size: int = self._handle.approximate_size(start, stop)
        return size

    def merge_size(self) -> int:
        """About how many free bytes LevelDB needs for its next merge, if all records are live: the
        buffers, the two upper levels, and what they overlap below."""
        levels = _LEVEL_LINE.findall(self._handle.get_property(b"leveldb.stats"))
        upper = sum(int(mib) for level, mib in levels if int(level) < 2)
        merged = min(max(upper + OVERLAP_MIB, WIDENED_MIB), sum(int(mib) for _, mib in levels))
        return (merged << 20) + int(self._handle.get_property(b"leveldb.approximate-memory-usage"))

    def file_size(self, *suffixes: str) -> int:
        """Bytes of the files with these suffixes, as far as they can be read."""
        size = 0
        with suppress(OSError):
            for name in os.listdir(self.directory):
                if name.endswith(suffixes):
                    with suppress(FileNotFoundError):
                        size += (self.directory / name).stat().st_size
        return size

    def scrub(self) -> Iterator[Path]:
        """Check every table that is now in use, one per step, so that the caller sets the pace.

        Raises DataDamaged with the file and the byte. Tables that a compaction deleted meanwhile
        are skipped.
        """
        if self._folder is not None:
            self._folder.check()  # a missing folder is not damage
        for number in sorted(read_manifest(self.directory).tables):
            path = table_path(self.directory, number)
            try:
                check_table(path)
            except OSError as error:
                if number in read_manifest(self.directory).tables:
                    raise error_of_unreadable(path, error) from error
            yield path

    def close(self) -> None:
        """Close the database. A second call does nothing.

        A merge that fills the disk leaves its unfinished tables there. They are deleted now,
        because the next opening needs room before LevelDB would delete them.
        """
        folder, self._folder = self._folder, None
        used = set() if folder is None else _tables_of(self._handle)
        self._handle.close()
        with suppress(OSError):  # every write to it was synced or reported
            self.side_files.close()
        if folder is None:
            return
        with suppress(StorageError, OSError):
            manifest = read_manifest(self.directory)
            if used == set(manifest.tables):
                for number in folder.tables_on_disk() - used:
                    table_path(self.directory, number).unlink()
        folder.release()
