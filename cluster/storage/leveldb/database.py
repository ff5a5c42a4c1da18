"""Wraps an open LevelDB database, and guards against the ways in which it loses data silently.

- After a failed write, LevelDB accepts later writes but loses them. `Database` refuses them.
- If the file CURRENT is missing, LevelDB creates an empty database over the old data. `Database`
  reports damage instead.
- By default, LevelDB does not verify checksums when it reads. `Database` always does.

`LogStore` and `StateStore` are built on this class. A "table" is one of LevelDB's sorted data
files, and a "merge" is LevelDB's background compaction of tables.
"""

import os
import re
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from cluster.storage.errors import (
    PASSING_ERRNOS,
    DataDamaged,
    FolderGone,
    StorageError,
    StorageFailed,
    Unreadable,
)
from cluster.storage.folder.files import is_missing, is_missing_or_empty
from cluster.storage.folder.held_folder import HeldDatabase
from cluster.storage.leveldb.binding import plyvel
from cluster.storage.leveldb.manifest import read_manifest, table_path
from cluster.storage.leveldb.side_files import (
    ENTRIES_SUFFIX,
    VOLUME_SUFFIX,
    DiskSideFiles,
    SideFiles,
)
from cluster.storage.leveldb.table import check_table
from taskq.limits import MIB

# This limit allows 256 open tables and ten other files. With LevelDB's minimum of 64 tables,
# claiming tasks from a thousand queues would take 50 % longer. Each open table costs about 30 KiB
# of memory, plus a 2 MiB file mapping that the kernel can reclaim.
MAX_OPEN_FILES = 266
WRITE_BUFFER_SIZE = 4 * 1024 * 1024  # bytes; LevelDB's default
# Captures a table's number from a line of the property `leveldb.sstables`.
_TABLE_LINE = re.compile(rb"^ (\d+):\d+\[", re.MULTILINE)
# Captures a level's number and its size in MiB from a line of the property `leveldb.stats`.
_LEVEL_LINE = re.compile(rb"^ +(\d) +\d+ +(\d+) ", re.MULTILINE)
# LevelDB arranges tables in levels, and merges a table with those that it overlaps one level down.
OVERLAP_MIB = 20  # roughly how much of the next level one table overlaps
WIDENED_MIB = 50  # LevelDB may add tables to a merge until it has this size
BLOCK_CACHE_SIZE = 2 * 1024 * 1024  # bytes; small, because the system also caches the files


class OrderedStore(Protocol):
    """The interface of `Database`, which documents each method.

    The simulated disk in tests also implements this interface.
    """

    @property
    def directory(self) -> Path: ...
    @property
    def side_files(self) -> SideFiles: ...
    @property
    def volume_files(self) -> SideFiles: ...
    @property
    def failed(self) -> bool: ...
    @property
    def write_count(self) -> int: ...
    def fail(self, reason: str) -> None: ...
    def check_writable(self) -> None: ...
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
    """Returns an error's message as a string. plyvel may provide it as bytes."""
    first = error.args[0] if error.args else ""
    return first.decode(errors="replace") if isinstance(first, bytes) else str(error)


def _translate(error: Exception, directory: Path, action: str) -> Exception:
    """Converts a plyvel error into a `StorageError`. `action` names the failed operation.

    If a damaged table contains an offset past the end of its file, LevelDB reports an input/output
    error rather than corruption. So the tables are checked for damage whatever the error is.
    """
    text = _text(error)
    if is_missing(directory):
        return FolderGone(directory, f"{action}: {text}")
    damage = find_damage(directory)
    if damage is not None:
        return damage
    if isinstance(error, plyvel.CorruptionError):
        return DataDamaged(directory, f"{action}: {text}")
    # LevelDB passes on a system's error only as the text of `strerror`, at the end of its message.
    for number in PASSING_ERRNOS:
        if text.endswith(os.strerror(number)):
            error.__cause__ = OSError(number, os.strerror(number))
    return StorageFailed(f"{action} in {directory} failed: {text}")


def find_damage(directory: Path) -> DataDamaged | None:
    """Checks all tables in `directory`, and returns the first damage found, or None.

    Raises StorageFailed if the tables cannot be checked.
    """
    try:
        for _ in _checked_tables(directory):
            pass
    except DataDamaged as damage:
        return damage
    return None


def _checked_tables(directory: Path) -> Iterator[Path]:
    """Verifies the tables, and yields after each. Raises DataDamaged or StorageFailed."""
    for number, size in sorted(read_manifest(directory).tables.items()):
        yield _check_table_in_use(directory, number, size)


def _check_table_in_use(directory: Path, number: int, size: int) -> Path:
    """Verifies a table, unless a merge has deleted it in the meantime. Returns its path."""
    path = table_path(directory, number)
    read_again = partial(_check_table_in_use, directory, number, size)
    try:
        actual_size = path.stat().st_size
        if actual_size < size:
            problem = f"the file ends after {actual_size} of {size} bytes"
            raise DataDamaged(path, problem, offset=actual_size)
        check_table(path)
    except FileNotFoundError as error:
        if number in read_manifest(directory).tables:
            raise DataDamaged(path, "the file is missing", read_again=read_again) from error
    except OSError as error:
        raise Unreadable(path, error, read_again) from error
    except DataDamaged as damage:
        damage.read_again = read_again
        raise
    return path


def _tables_of(handle: Any) -> set[int]:
    """Returns the numbers of the tables that an open database currently uses."""
    return set(map(int, _TABLE_LINE.findall(handle.get_property(b"leveldb.sstables"))))


class Database:
    """An open LevelDB database. Any thread may read, but only one thread at a time may write."""

    # Clocks for detecting slow reads, in seconds: elapsed time, and the thread's processor time.
    clock = staticmethod(time.perf_counter)
    work_clock = staticmethod(time.thread_time)

    def __init__(self, handle: Any, directory: Path, folder: HeldDatabase | None = None) -> None:
        """Wraps a plyvel handle. `folder` checks after each write that the files still exist."""
        self._handle = handle
        self._folder = folder
        self._failure: str | None = None  # why writes are refused, or None
        self.directory = directory
        self.side_files: SideFiles = DiskSideFiles(directory, ENTRIES_SUFFIX)  # only a log has any
        self.volume_files: SideFiles = DiskSideFiles(directory, VOLUME_SUFFIX)  # only a state
        self.write_count = 0  # batches written since the database was opened

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        create: bool,
        bloom_filter_bits: int = 0,
        write_buffer_size: int = WRITE_BUFFER_SIZE,
    ) -> Database:
        """Opens the database in `directory`. With `create`, initializes a missing or empty folder.

        LevelDB keeps the newest data in memory, up to twice `write_buffer_size` bytes.

        Raises DataDamaged if the data is missing or fails LevelDB's checks. Raises StorageFailed if
        the database is in use, or if space or permissions are lacking. An unreadable folder is
        never written to.
        """
        empty = is_missing_or_empty(directory)
        if empty and not create:
            raise DataDamaged(directory, "the folder is missing or empty")
        if not empty:
            read_manifest(directory)  # raises if CURRENT or the manifest is missing or damaged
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
        """Whether a write has failed, so that further writes are refused."""
        return self._failure is not None

    def fail(self, reason: str) -> None:
        """Refuses all further writes. Call this if a related write outside LevelDB has failed."""
        self._failure = self._failure or reason

    def check_writable(self) -> None:
        """Raises StorageFailed if a write has failed."""
        if self._failure is not None:
            raise StorageFailed(
                f"{self.directory} accepts no writes, because one failed ({self._failure}); reopen"
                f" it"
            )

    def write(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes] = ()) -> None:
        """Applies all deletes and then all puts, in one atomic, synced batch.

        Raises StorageFailed if the write fails or the folder has disappeared. Raises DataDamaged if
        LevelDB found damage while merging tables, which reopening will not fix. After any error,
        all further writes raise StorageFailed.
        """
        self.check_writable()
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
        """Returns the value of `key`, or None. Raises DataDamaged or StorageFailed."""
        try:
            value: bytes | None = self._handle.get(key, verify_checksums=True)
        except plyvel.Error as error:
            raise _translate(error, self.directory, "reading") from error
        return value

    def iterate(
        self, start: bytes | None = None, stop: bytes | None = None, *, fill_cache: bool = True
    ) -> Generator[tuple[bytes, bytes]]:
        """Yields the (key, value) pairs with start <= key < stop, in ascending order.

        Writes made after the iteration has started are not visible to it. Raises DataDamaged or
        StorageFailed.
        """
        with self.reading(fill_cache=fill_cache) as iterator:
            if start is None:
                iterator.seek_to_first()
            else:
                iterator.seek(start)
            # Look the methods up once, because the loop is hot.
            valid = iterator.valid
            item = iterator.item
            step = iterator.next
            while valid():
                pair: tuple[bytes, bytes] = item()
                if stop is not None and pair[0] >= stop:
                    return
                yield pair
                step()

    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """Works like `iterate`, but in descending order."""
        with self.reading() as iterator:
            # Move to the last key before `stop`.
            iterator.seek(stop)
            if iterator.valid():
                iterator.prev()
            else:
                iterator.seek_to_last()
            while iterator.valid():
                pair: tuple[bytes, bytes] = iterator.item()
                if pair[0] < start:
                    return
                yield pair
                iterator.prev()

    def last(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """Returns the last pair that `iterate(start, stop)` would yield, or None."""
        with closing(self.iterate_back(start, stop)) as iterator:
            return next(iterator, None)

    @contextmanager
    def reading(self, *, fill_cache: bool = True) -> Iterator[Any]:
        """Provides plyvel's raw iterator, which raises an error if it meets unreadable data.

        Never use plyvel's ordinary iterator. It stops silently at unreadable data, as if it had
        reached the end.
        """
        try:
            with self._handle.raw_iterator(
                verify_checksums=True, fill_cache=fill_cache
            ) as iterator:
                yield iterator
        except plyvel.Error as error:
            raise _translate(error, self.directory, "reading") from error

    def compact_range(self, start: bytes | None, stop: bytes | None) -> None:
        """Frees the disk space of deleted keys in a range. This is slow. Raises StorageFailed."""
        try:
            self._handle.compact_range(start=start, stop=stop)
        except plyvel.Error as error:
            raise _translate(error, self.directory, "compacting") from error

    def approximate_size(self, start: bytes, stop: bytes) -> int:
        """Estimates the size of a key range in the tables, ignoring data that is only in memory."""
        size: int = self._handle.approximate_size(start, stop)
        return size

    def merge_size(self) -> int:
        """Estimates how many free bytes LevelDB needs for its next merge.

        The estimate assumes that no records are deleted. It covers the write buffers, levels 0 and
        1, and the tables of the next level that overlap them.
        """
        levels = _LEVEL_LINE.findall(self._handle.get_property(b"leveldb.stats"))
        total_mib = sum(int(mib) for _, mib in levels)
        upper_mib = sum(int(mib) for level, mib in levels if int(level) < 2)
        merge_mib = max(upper_mib + OVERLAP_MIB, WIDENED_MIB)
        buffer_size = int(self._handle.get_property(b"leveldb.approximate-memory-usage"))
        return min(merge_mib, total_mib) * MIB + buffer_size

    def file_size(self, *suffixes: str) -> int:
        """Returns the total size of the database's files with these suffixes. Ignores errors."""
        size = 0
        with suppress(OSError):
            for name in os.listdir(self.directory):
                if name.endswith(suffixes):
                    with suppress(FileNotFoundError):
                        size += (self.directory / name).stat().st_size
        return size

    def scrub(self) -> Iterator[Path]:
        """Verifies the checksums of all tables, and yields after each table.

        Raises DataDamaged with the file and the offset, or StorageFailed. Tables that a merge has
        deleted in the meantime are skipped.
        """
        if self._folder is not None:
            self._folder.check()  # reports a missing folder as FolderGone rather than DataDamaged
        yield from _checked_tables(self.directory)

    def close(self) -> None:
        """Closes the database. A second call does nothing.

        Also deletes the unfinished tables that a merge leaves behind if it fills the disk. LevelDB
        would delete them after reopening, but reopening itself needs free space.
        """
        folder = self._folder
        self._folder = None
        used = set() if folder is None else _tables_of(self._handle)
        self._handle.close()
        for files in (self.side_files, self.volume_files):
            with suppress(OSError):  # no data is at risk: each write was synced or has raised
                files.close()
        if folder is None:
            return
        with suppress(StorageError, OSError):
            manifest = read_manifest(self.directory)
            # Delete nothing unless the manifest on disk agrees about which tables are in use.
            if used == set(manifest.tables):
                for number in folder.tables_on_disk() - used:
                    table_path(self.directory, number).unlink()
        folder.release()
