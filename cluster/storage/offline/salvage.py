"""Recovers the readable part of a damaged LevelDB database into a copy, for `taskq repair`.

First, batches with bad checksums are removed from the copy's write-ahead files. Then LevelDB's own
repair drops the table blocks with bad checksums.

The result may be inconsistent: if the newest value of a key was lost, an older value can reappear.
Salvaged log entries are therefore checked again, and a salvaged state is always reported as a loss
of data.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import discard_unfinished, is_there
from cluster.storage.leveldb.batches import PREFIX, STOP, batch_number, check_format
from cluster.storage.leveldb.binding import plyvel
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.manifest import live_logs, read_manifest, table_path
from cluster.storage.leveldb.side_files import side_file_paths
from cluster.storage.leveldb.wal import frame_records, readable_records
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.log_records import (
    ENTRY_STOP,
    Head,
    decode_head,
    entry_index,
    entry_key,
    entry_term,
)


def _files_to_copy(directory: Path) -> list[Path]:
    """Returns the data files that the manifest lists, or all data files if it is unreadable."""
    try:
        manifest = read_manifest(directory)
    except DataDamaged:
        return [path for path in directory.iterdir() if path.suffix in (".ldb", ".sst", ".log")]
    tables = [table_path(directory, number) for number in manifest.tables]
    existing_tables = [path for path in tables if is_there(path)]
    return [*existing_tables, *live_logs(directory, manifest)]


@contextmanager
def salvaged_copy(directory: Path) -> Iterator[Database]:
    """Opens a repaired copy of `directory`, and deletes the copy on exit. Raises StorageFailed."""
    copy = directory.with_name(directory.name + ".checking")
    discard_unfinished(copy)
    try:
        copy.mkdir()
        for path in [*_files_to_copy(directory), *side_file_paths(directory)]:
            target = copy / path.name
            if path.suffix == ".log":
                # LevelDB's repair ignores the checksums of write-ahead files, so it would keep
                # corrupted records.
                target.write_bytes(frame_records(readable_records(path.read_bytes())))
                continue
            try:
                os.link(path, target)
            except OSError:
                shutil.copyfile(path, target)
        plyvel.repair_db(str(copy), paranoid_checks=True, compression=None)
        database = Database.open(copy, create=False)
        try:
            yield database
        finally:
            database.close()
    except (OSError, plyvel.Error) as error:
        raise StorageFailed(f"a copy of {directory} could not be repaired: {error}") from error
    finally:
        discard_unfinished(copy)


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
