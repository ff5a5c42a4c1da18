"""Recovers the readable part of a damaged LevelDB database into a copy, for `taskq repair`.

The copy may be inconsistent, because the older value of a key reappears if its newest was lost. So
salvaged log entries are checked again here, and a salvaged state is checked by its reader.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.storage.errors import DataDamaged
from cluster.storage.folder.files import discard_unfinished
from cluster.storage.leveldb.batches import PREFIX, STOP, batch_number, check_format
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.side_files import ENTRIES_SUFFIX, VOLUME_SUFFIX, DiskSideFiles
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.log_records import (
    ENTRY_STOP,
    Head,
    decode_head,
    entry_index,
    entry_key,
    entry_term,
)
from cluster.storage.offline.readable import ReadableFiles
from taskq.limits import MIB

CHUNK_SIZE = 4 * MIB  # bytes per write batch while a database is built


class Salvaged(NamedTuple):
    """An open copy of a damaged database."""

    database: Database
    is_complete: bool  # false if LevelDB's files are known to have held more


@contextmanager
def salvaged_copy(directory: Path) -> Iterator[Salvaged]:
    """Opens a copy of the readable records, and deletes it on exit.

    The copy reads the original's side files. Raises StorageFailed or OSError.
    """
    copy = directory.with_name(directory.name + ".checking")
    discard_unfinished(copy)
    try:
        files = ReadableFiles(directory)
        with closing(Database.open(copy, create=True)) as database:
            for chunk in in_chunks(files.pairs()):
                database.write(chunk)
            database.side_files = DiskSideFiles(directory, ENTRIES_SUFFIX)
            database.volume_files = DiskSideFiles(directory, VOLUME_SUFFIX)
            yield Salvaged(database, files.is_complete)
    finally:
        discard_unfinished(copy)


def in_chunks(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Groups pairs into lists of about `CHUNK_SIZE` bytes."""
    chunk = []
    size = 0
    for key, value in pairs:
        chunk.append((key, value))
        size += len(key) + len(value)
        if size >= CHUNK_SIZE:
            yield chunk
            chunk = []
            size = 0
    if chunk:
        yield chunk


def newest_readable_head(database: Database) -> tuple[int, Head] | None:
    """Returns the number of a log's newest readable batch, and the metadata stored with it.

    Returns None if no batch is readable. Raises NewerFormat or StorageFailed.
    """
    newest: tuple[int, Head] | None = None
    for key, record in database.iterate(PREFIX, STOP):
        check_format(database, record)
        try:
            newest = batch_number(key), decode_head(record)
        except ValueError:  # the record is damaged
            continue
    return newest


def readable_runs(database: Database, first: int) -> list[tuple[int, int]]:
    """Returns the ranges of consecutive readable log entries, starting at the index `first`.

    Each range is (first index, last index). Terms never decrease in a valid log. An entry with a
    lower term than its predecessor is therefore a deleted entry that has reappeared, and the search
    ends there. Raises NewerFormat or StorageFailed.
    """
    runs: list[tuple[int, int]] = []
    previous_index: int | None = None
    previous_term = 0
    for key, record in database.iterate(entry_key(first), ENTRY_STOP):
        try:
            read_command(database, record)
        except DataDamaged:
            continue
        index = entry_index(key)
        term = entry_term(record)
        if term < previous_term:
            break
        if previous_index == index - 1:
            run_start, _ = runs[-1]
            runs[-1] = (run_start, index)
        else:
            runs.append((index, index))
        previous_index = index
        previous_term = term
    return runs
