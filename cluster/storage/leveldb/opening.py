"""Checks a LevelDB database before it is opened, and creates new databases atomically.

A damaged database must stay unchanged, so that it can be repaired. But LevelDB rewrites files when
it opens a database. `check_folder` therefore reads the files without LevelDB (`closed.py`), which
needs no disk space. If the checks pass, `open_folder` opens the database.

A power cut can leave a "torn end": an incomplete last record in a write-ahead file or in the
manifest. That is not damage, because the record was never acknowledged. The checks ignore torn
ends. Later they are cut off, and their bytes are saved in `set-aside/`.
"""

import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import (
    SET_ASIDE,
    discard_unfinished,
    free_name,
    is_missing_or_empty,
    is_there,
    make_directory,
    sync_directory,
    sync_file,
    sync_tree,
)
from cluster.storage.leveldb.closed import ClosedDatabase
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.manifest import Manifest, live_logs, read_manifest, table_path
from cluster.storage.leveldb.side_files import side_file_paths
from cluster.storage.leveldb.wal import Scan, scan


@dataclass(frozen=True, slots=True)
class Condition:
    """The result of examining the files of a closed database."""

    directory: Path
    manifest: Manifest
    logs: list[Scan]  # the write-ahead files, oldest first
    cuts: dict[Path, int]  # for each file with a torn end, the size to which it must be truncated

    def end(self) -> tuple[Path, int]:
        """Returns the file and the offset at which the readable data ends, for error messages."""
        if self.logs:
            return self.logs[-1].path, self.logs[-1].end
        return self.manifest.path, self.manifest.end


# A function that checks the content of a database, and raises an error to refuse it.
Verify = Callable[[Database, Condition], None]


def examine_folder(directory: Path) -> Condition:
    """Reads a database's manifest and write-ahead files, without changing anything.

    Raises DataDamaged for damage that a power cut cannot explain: a missing or truncated table, or
    an unreadable record that is followed by readable records. May also raise OSError.
    """
    manifest = read_manifest(directory)
    for number, size in sorted(manifest.tables.items()):
        path = table_path(directory, number)
        if not is_there(path):
            raise DataDamaged(path, "the file is missing")
        actual_size = path.stat().st_size
        if actual_size < size:
            raise DataDamaged(
                path, f"the file ends after {actual_size} of {size} bytes", offset=actual_size
            )
    cuts: dict[Path, int] = {}
    if manifest.bad is not None:
        cuts[manifest.path] = manifest.end
    logs: list[Scan] = []
    next_sequence: int | None = None
    torn_log: Scan | None = None
    for path in live_logs(directory, manifest):
        log = scan(path, next_sequence)
        if torn_log is not None and log.count:  # valid records follow an earlier file's torn end
            raise _damage_in_the_middle(torn_log)
        if log.bad is not None:  # the offset of an unreadable record
            if log.later_survives:  # a later record in this file is readable
                raise _damage_in_the_middle(log)
            cuts[path] = log.end
            torn_log = torn_log or log
        # The batches' sequence numbers continue across files. An empty file changes nothing.
        next_sequence = log.next_sequence or next_sequence
        logs.append(log)
    return Condition(directory, manifest, logs, cuts)


def _damage_in_the_middle(torn_log: Scan) -> DataDamaged:
    return DataDamaged(
        torn_log.path,
        "a batch is unreadable or missing here, but later batches are readable",
        offset=torn_log.bad,
    )


def copy_folder(condition: Condition, target: Path) -> None:
    """Copies an examined database to the new folder `target`, leaving out torn ends.

    Only a repair needs this. Tables are hard-linked if the file system allows it, and so are the
    "side files" that taskq keeps in the database's folder. This is safe because LevelDB modifies
    neither. Raises OSError.
    """
    target.mkdir()
    source = condition.directory
    tables = [table_path(source, number) for number in condition.manifest.tables]
    for path in [*tables, *side_file_paths(source)]:
        try:
            os.link(path, target / path.name)
        except OSError:
            shutil.copyfile(path, target / path.name)
    shutil.copyfile(source / "CURRENT", target / "CURRENT")
    for path in [condition.manifest.path, *(log.path for log in condition.logs)]:
        content = path.read_bytes()
        valid_size = condition.cuts.get(path, len(content))
        (target / path.name).write_bytes(content[:valid_size])


def check_content(condition: Condition, verify: Verify) -> None:
    """Runs `verify` on the content that the database has without its torn ends.

    Raises DataDamaged, OSError, or the errors that `verify` raises.
    """
    logs = {log.path: condition.cuts.get(log.path, log.size) for log in condition.logs}
    verify(ClosedDatabase(condition.directory, condition.manifest, logs), condition)


def cut_torn_ends(condition: Condition) -> None:
    """Saves each torn end in `set-aside/`, and then truncates its file. Raises OSError.

    A crash leaves each file either unchanged or fully truncated.
    """
    folder = condition.directory.parent / SET_ASIDE
    make_directory(folder)
    for path, end in condition.cuts.items():
        with open(path, "rb") as file:
            file.seek(end)
            tail = file.read()
        saved_tail = free_name(folder, f"{condition.directory.name}-{path.name}-from-{end}")
        saved_tail.write_bytes(tail)
        sync_file(saved_tail)
        sync_directory(folder)
        os.truncate(path, end)
        sync_file(path)


def check_folder(directory: Path, verify: Verify) -> Condition:
    """Examines a database and runs `verify` on its content, without changing any file.

    Returns the argument for `open_folder`. Raises DataDamaged or FolderRefused if the database is
    refused, and StorageFailed if it cannot be checked.
    """
    try:
        condition = examine_folder(directory)
        check_content(condition, verify)
    except OSError as error:
        raise StorageFailed(f"opening {directory} failed: {error}") from error
    return condition


def open_folder(condition: Condition, **options: int) -> Database:
    """Cuts off torn ends, and opens a database that `check_folder` has accepted.

    `options` are passed to `Database.open`. Raises StorageFailed.
    """
    directory = condition.directory
    if condition.cuts:
        try:
            cut_torn_ends(condition)
        except OSError as error:
            raise StorageFailed(f"opening {directory} failed: {error}") from error
    return Database.open(directory, create=False, **options)


def create_whole(
    directory: Path, fill: Callable[[Database], None], *, bloom_filter_bits: int = 0
) -> None:
    """Creates a database in `directory`, and calls `fill` to write its initial data.

    The database is built under another name and then renamed, so a crash never leaves a partial
    database. Raises DataDamaged if `directory` is not empty, and StorageFailed if writing fails.
    """
    if not is_missing_or_empty(directory):
        raise DataDamaged(directory, "there is data where a new database was to be created")
    building = directory.with_name(directory.name + ".building")
    try:
        discard_unfinished(building)
        database = Database.open(building, create=True, bloom_filter_bits=bloom_filter_bits)
        try:
            fill(database)
        finally:
            database.close()
        sync_tree(building)
        if is_there(directory):
            directory.rmdir()
        os.rename(building, directory)
        sync_directory(directory.parent)
    except OSError as error:
        raise StorageFailed(f"creating {directory} failed: {error}") from error
