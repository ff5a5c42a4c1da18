"""Stores the commands of large log entries in append-only files.

LevelDB writes every value several times: to its write-ahead file, to a table, and again whenever it
merges tables. So a large command goes into a file, and LevelDB gets only its location and checksum.

The records in LevelDB decide what belongs to the log. A command is synced to its file before its
record is written. A file is deleted only after its records are deleted. So a crash may leave unused
bytes, but never a record that points to missing bytes.

`LogStore` prepares each LevelDB batch as a `Plan`, to which this module adds its records.
"""

import struct
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zlib_ng.zlib_ng import crc32

from cluster.storage.errors import DataDamaged, StorageFailed, bad_read
from cluster.storage.leveldb.batches import check_format
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.log.log_plan import Plan
from cluster.storage.log.log_records import entry_command, entry_key
from taskq.limits import KIB, MIB

# For smaller commands, the extra sync of a file would cost more than LevelDB's repeated writes.
LARGE_COMMAND_SIZE = 64 * KIB
# A file of this size gets no more commands. Disk space is released one file at a time.
FULL_FILE_SIZE = 4 * MIB

# The format byte of the records in this module. Versions before 0.5.0 refuse it.
_FORMAT = 3
_LOCATION = struct.Struct(">BQQQQI")  # the format, and a `_Location`
_FILE = struct.Struct(">BQQ")  # the format, and a `_File`
_FILE_KEY = struct.Struct(">cQ")  # the prefix, and the file's number
_FILE_PREFIX = b"a"
_FILE_STOP = b"b"


class _Location(NamedTuple):
    """The record of an entry whose command is in a file."""

    term: int  # comes first, as in every entry's record
    file_number: int
    offset: int
    size: int
    checksum: int  # the CRC-32 of the command


class _File(NamedTuple):
    """The record of a file that belongs to the log."""

    last_index: int  # no entry with a higher index refers to this file
    size: int


def read_command(database: OrderedStore, record: bytes) -> bytes:
    """Returns the command of an entry's record, from its file if necessary.

    Raises DataDamaged, NewerFormat, OlderFormat and StorageFailed.
    """
    if not record or record[0] != _FORMAT:  # an ordinary record, which contains its command
        check_format(database, record)
        return entry_command(record)
    if len(record) != _LOCATION.size:
        raise DataDamaged(database.directory, "the location of an entry is malformed")
    _format, *fields = _LOCATION.unpack(record)
    location = _Location(*fields)
    path = database.side_files.path(location.file_number)
    read_again = partial(read_command, database, record)
    try:
        command = database.side_files.read(location.file_number, location.offset, location.size)
    except OSError as error:
        raise bad_read(path, error, read_again) from error
    if len(command) < location.size:
        problem = "the file ends within an entry"
    elif crc32(command) != location.checksum:
        problem = "an entry does not match its checksum"
    else:
        return command
    raise DataDamaged(path, problem, offset=location.offset, read_again=read_again)


class EntryFiles:
    """Writes and deletes the entry files of an open log.

    The constructor deletes any files that a crash has left without a record. It raises OSError.
    """

    def __init__(self, database: OrderedStore) -> None:
        self._database = database
        self._disk = database.side_files
        # The files of the log by number, oldest first.
        self._files: dict[int, _File] = {}
        # The file that gets the next command. A log that is opened again starts a new file, because
        # the previous one may end with a torn write.
        self._current_number: int | None = None
        self.wants_new_file = False  # whether the next command starts a file; any thread may set it
        for key, record in database.iterate(_FILE_PREFIX, _FILE_STOP):
            _, number = _FILE_KEY.unpack(key)
            _format, last_index, size = _FILE.unpack(record)
            self._files[number] = _File(last_index, size)
        self.remove(sorted(self._disk.numbers() - self._files.keys()))

    def size(self) -> int:
        """Returns the total size of the files."""
        return sum(file.size for file in list(self._files.values()))

    def append(self, plan: Plan, batch_number: int) -> None:
        """Syncs the plan's large commands to a file, and adds their records to the plan.

        A new file is named after the batch. Raises OSError and StorageFailed.
        """
        number = self._current_number
        if number is None or self.wants_new_file or self._files[number].size >= FULL_FILE_SIZE:
            self.wants_new_file = False
            number = batch_number
            self._disk.create(number)
            self._current_number = number
            offset = 0
        else:
            offset = self._files[number].size
        for index, term, command in plan.large_entries:
            location = _Location(term, number, offset, len(command), crc32(command))
            plan.puts.append((entry_key(index), _LOCATION.pack(_FORMAT, *location)))
            offset += len(command)
            self._files[number] = _File(last_index=index, size=offset)
        plan.puts.append((_file_key(number), _FILE.pack(_FORMAT, *self._files[number])))
        self._disk.append([command for _, _, command in plan.large_entries])
        self._check_none_deleted()

    def _check_none_deleted(self) -> None:
        """Raises StorageFailed if a file is missing.

        This needs its own check, because writing to an open file succeeds even after its deletion.
        """
        missing = self._files.keys() - self._disk.numbers()
        if missing:
            path = self._disk.path(min(missing))
            raise StorageFailed(f"{path} was deleted while it was in use")

    def truncate_from(self, index: int) -> None:
        """Notes that the entries from `index` on are being deleted, so that they keep no file."""
        self._files = {
            number: file._replace(last_index=min(file.last_index, index - 1))
            for number, file in self._files.items()
        }

    def drop_unused(self, plan: Plan) -> list[int]:
        """Finds the oldest files that no entry needs, and makes the plan delete their records.

        Returns their numbers. Pass those to `remove` once the plan is written.
        """
        unused = []
        for number, file in self._files.items():
            if file.last_index >= plan.head.lowest:  # `lowest` is the oldest entry still stored
                break
            unused.append(number)
        for number in unused:
            del self._files[number]
            plan.deletes.append(_file_key(number))
            if number == self._current_number:
                self._current_number = None
        return unused

    def remove(self, numbers: list[int]) -> None:
        """Deletes files that no longer belong to the log. Raises OSError."""
        if self._current_number is None:
            # The file that was written last may be among `numbers`. Close it, because a deleted
            # file keeps its disk space as long as it is open.
            self._disk.close()
        for number in numbers:
            self._disk.remove(number)

    def scrub(self) -> Iterator[Path]:
        """Verifies the stored commands with `read_command`, and yields after each file."""
        start = 0
        for number, file in list(self._files.items()):
            stop = file.last_index + 1
            self._verify(start, stop)
            # After a truncation of the log, a newer file can end at a lower index.
            start = max(start, stop)
            yield self._disk.path(number)

    def _verify(self, start: int, stop: int) -> None:
        """Reads a range of entries. Ignores entries that are deleted in the meantime."""
        database = self._database
        records = database.iterate(entry_key(start), entry_key(stop), fill_cache=False)
        with closing(records):
            for key, record in records:
                try:
                    read_command(database, record)
                except DataDamaged:
                    if database.get(key) == record:
                        raise


def _file_key(number: int) -> bytes:
    return _FILE_KEY.pack(_FILE_PREFIX, number)
