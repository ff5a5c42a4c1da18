"""Reads the readable part of a damaged database from a copy. The original is not changed.

Write-ahead files are reduced to the batches that match their checksums. Then LevelDB's own repair
runs on the copy, and drops the table blocks that do not match theirs. The result may mix different
moments: if a newer record was lost, an older one of the same key may appear again. So entries are
checked again, and a salvaged state always counts as a loss.
"""

from __future__ import annotations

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
    """The files of the database. If its manifest is unreadable, all tables and write-ahead
    files."""
    try:
        manifest = read_manifest(directory)
    except DataDamaged:
        return [path for path in directory.iterdir() if path.suffix in (".ldb", ".sst", ".log")]
    tables = [table_path(directory, number) for number in manifest.tables]
    return [*(path for path in tables if is_there(path)), *live_logs(directory, manifest)]


@contextmanager
def salvaged_copy(directory: Path) -> Iterator[Database]:
    """An open, repaired copy of `directory`, which is deleted at the end. Raises StorageFailed."""
    copy = directory.with_name(directory.name + ".checking")
    discard_unfinished(copy)
    try:
        copy.mkdir()
        for path in [*_files_to_copy(directory), *side_file_paths(directory)]:
            target = copy / path.name
            if path.suffix == ".log":
                # LevelDB's repair ignores the checksums of these files, and would keep a flipped
                # bit.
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
    """Number and head of the newest readable batch. Raises NewerFormat, StorageFailed."""
    best: tuple[int, Head] | None = None
    for key, record in database.iterate(PREFIX, STOP):
        check_format(database, record)
        try:
            best = batch_number(key), decode_head(record)
        except ValueError:  # damaged: an older head is used
            continue
    return best


def readable_runs(database: Database, first: int) -> list[tuple[int, int]]:
    """Ranges of entries from `first` on without a missing one, as (first, last) index.

    If a term is lower than the one before, the walk ends: the later entries were truncated once.
    Raises NewerFormat and StorageFailed.
    """
    runs: list[tuple[int, int]] = []
    term = 0
    for key, record in database.iterate(entry_key(first), ENTRY_STOP):
        try:
            read_command(database, record)
        except DataDamaged:
            continue
        index, following = entry_index(key), entry_term(record)
        if following < term:
            break
        term = following
        if runs and runs[-1][1] == index - 1:
            runs[-1] = (runs[-1][0], index)
        else:
            runs.append((index, index))
    return runs
