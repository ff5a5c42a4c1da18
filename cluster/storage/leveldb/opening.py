"""Opens a LevelDB folder only after a copy of it passed every check. Creates new databases in one
step.

Opening changes a folder: LevelDB turns write-ahead files into tables and deletes them. But a folder
that is refused must stay unchanged. So the checks run on a copy beside it, without unreadable ends.
Tables are hard links there, because LevelDB never writes to them. If all checks pass, torn ends are
cut off in the folder itself, and their bytes are kept in set-aside/.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster.storage.errors import DataDamaged, NewerFormat, OlderFormat, StorageFailed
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
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.manifest import Manifest, live_logs, read_manifest, table_path
from cluster.storage.leveldb.side_files import side_file_paths
from cluster.storage.leveldb.wal import Scan, scan


@dataclass(frozen=True, slots=True)
class Condition:
    """A folder before it is opened. `cuts`: files with a torn end -> the number of their good
    bytes."""

    directory: Path
    manifest: Manifest
    logs: list[Scan]
    cuts: dict[Path, int]

    def end(self) -> tuple[Path, int]:
        """File and offset at which the readable data ends, for messages about missing data."""
        if self.logs:
            return self.logs[-1].path, self.logs[-1].end
        return self.manifest.path, self.manifest.end


Verify = Callable[[Database, Condition], None]


def examine_folder(directory: Path) -> Condition:
    """Read the folder's manifest and write-ahead files, without opening or changing anything.

    Raises DataDamaged for all damage that a power cut during the last write cannot have caused: a
    missing or short table, or an unreadable record with readable later ones. Raises OSError.
    """
    manifest = read_manifest(directory)
    for number, size in sorted(manifest.tables.items()):
        path = table_path(directory, number)
        if not is_there(path):
            raise DataDamaged(path, "the file is missing")
        found = path.stat().st_size
        if found < size:
            raise DataDamaged(path, f"the file ends after {found} of {size} bytes", offset=found)
    cuts: dict[Path, int] = {}
    if manifest.bad is not None:
        cuts[manifest.path] = manifest.end
    logs: list[Scan] = []
    following: int | None = None
    broken: Scan | None = None
    for path in live_logs(directory, manifest):
        found_log = scan(path, following)
        if broken is not None and found_log.count:
            raise _later_batches(broken)
        if found_log.bad is not None:
            if found_log.later_survives:
                raise _later_batches(found_log)
            cuts[path] = found_log.end
            broken = broken or found_log
        following = found_log.next_sequence or following
        logs.append(found_log)
    return Condition(directory, manifest, logs, cuts)


def _later_batches(broken: Scan) -> DataDamaged:
    return DataDamaged(
        broken.path,
        "a batch is unreadable or missing here, but later batches are readable",
        offset=broken.bad,
    )


def copy_folder(condition: Condition, target: Path) -> None:
    """Make a copy of the examined folder at `target`, without torn ends. `target` must be missing.

    Tables and side files are hard links if the file system supports them. Raises OSError.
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
    for path in [condition.manifest.path, *(found.path for found in condition.logs)]:
        content = path.read_bytes()
        (target / path.name).write_bytes(content[: condition.cuts.get(path, len(content))])


def relocated(damage: DataDamaged, directory: Path) -> DataDamaged:
    """The damage that was found in a copy, with the path of the original file. If only the copy has
    the file, the folder is named."""
    if damage.path.parent == directory or damage.path == directory:
        return damage
    original = directory / damage.path.name
    if original.is_file():
        return DataDamaged(original, damage.problem, offset=damage.offset)
    return DataDamaged(directory, damage.problem)


def check_copy(condition: Condition, verify: Verify) -> None:
    """Run `verify` on a copy of the examined folder. Raises its errors, and OSError."""
    directory = condition.directory
    checking = directory.with_name(directory.name + ".checking")
    discard_unfinished(checking)
    try:
        copy_folder(condition, checking)
        database = Database.open(checking, create=False)
        try:
            verify(database, condition)
        finally:
            database.close()
    except DataDamaged as damage:
        raise relocated(damage, directory) from damage
    except (NewerFormat, OlderFormat) as error:
        raise type(error)(directory, error.found, error.known) from error
    finally:
        discard_unfinished(checking)


def cut_torn_ends(condition: Condition) -> None:
    """Cut the torn end off each file, after its bytes were copied to set-aside/. Raises OSError.

    After a crash each file is either unchanged or cut.
    """
    folder = condition.directory.parent / SET_ASIDE
    make_directory(folder)
    for path, end in condition.cuts.items():
        with open(path, "rb") as file:
            file.seek(end)
            tail = file.read()
        kept = free_name(folder, f"{condition.directory.name}-{path.name}-from-{end}")
        kept.write_bytes(tail)
        sync_file(kept)
        sync_directory(folder)
        os.truncate(path, end)
        sync_file(path)


def check_folder(directory: Path, verify: Verify) -> Condition:
    """Examine an existing database and run `verify` on a copy of it. Changes nothing.

    `verify` gets the open copy, and raises DataDamaged or FolderRefused to refuse the folder.
    Returns the condition for `open_folder`. Also raises StorageFailed.
    """
    try:
        condition = examine_folder(directory)
        check_copy(condition, verify)
    except OSError as error:
        raise StorageFailed(f"opening {directory} failed: {error}") from error
    return condition


def open_folder(condition: Condition, **options: int) -> Database:
    """Cut off torn ends, and open a folder that `check_folder` accepted. `options`: those of
    `Database.open`. Raises StorageFailed."""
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
    """Create a database at `directory`, which must be missing or empty. `fill` writes its first
    data.

    It is built under another name and then renamed. So after a crash there is no database, or a
    complete one. Raises StorageFailed, and DataDamaged if there is data.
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
