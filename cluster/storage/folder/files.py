"""File operations that survive a power cut, for use throughout the storage package.

A new or renamed file is durable only once its folder has been synced. The functions that create or
rename files here include that sync.
"""

import os
import shutil
import stat
from datetime import UTC, datetime
from pathlib import Path

from cluster.storage.errors import StorageFailed

# The subfolder of a data folder that receives damaged or replaced data. taskq never deletes it.
SET_ASIDE = "set-aside"


def sync_directory(directory: Path) -> None:
    """Makes the file names in `directory` durable. Raises OSError."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_file(path: Path) -> None:
    """Makes the content of `path` durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_whole(path: Path, content: bytes) -> None:
    """Replaces the content of `path` atomically and durably. Raises OSError."""
    temporary = path.with_name(path.name + ".new")
    with open(temporary, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    os.replace(temporary, path)
    sync_directory(path.parent)


def is_there(path: Path) -> bool:
    """Returns whether `path` exists, and raises OSError if that cannot be determined.

    In some versions of Python, `Path.exists` would hide such an error and return False.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def is_missing(path: Path) -> bool:
    """Returns whether `path` is known to be missing. An error of the device does not show that."""
    try:
        return not is_there(path)
    except OSError:
        return False


def make_directory(path: Path) -> None:
    """Durably creates the folder `path` if it is missing. Its parent must exist. Raises OSError."""
    if not path.is_dir():
        path.mkdir()
        sync_directory(path.parent)


def free_name(folder: Path, name: str) -> Path:
    """Returns an unused path in `folder` of the form <utc time>-<name>."""
    stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%S.%fZ")
    path = folder / f"{stamp}-{name}"
    count = 1
    while path.exists():
        count += 1
        path = folder / f"{stamp}-{name}-{count}"
    return path


def set_aside(path: Path) -> Path:
    """Durably moves a file or folder into the `set-aside` folder next to it.

    Returns the new path, whose name starts with the current time. Raises OSError.
    """
    folder = path.parent / SET_ASIDE
    make_directory(folder)
    target = free_name(folder, path.name)
    os.rename(path, target)
    sync_directory(folder)
    sync_directory(path.parent)
    return target


def sync_tree(directory: Path) -> None:
    """Syncs a folder and its files, but not its subfolders. Raises OSError."""
    for path in sorted(directory.iterdir()):
        if stat.S_ISREG(path.stat().st_mode):
            sync_file(path)
    sync_directory(directory)


def is_missing_or_empty(directory: Path) -> bool:
    """Returns whether `directory` is missing or empty.

    Raises StorageFailed if that cannot be checked, for example because no file descriptor is free.
    """
    try:
        return not any(directory.iterdir())
    except FileNotFoundError:
        return True
    except OSError as error:
        raise StorageFailed(f"accessing {directory} failed: {error}") from error


def discard_unfinished(directory: Path) -> None:
    """Deletes a temporary folder, if it exists.

    Use this only for the package's temporary names, such as `*.building` and `*.checking` (see
    `swap.py`). Those folders never hold the only copy of current data.
    """
    if is_there(directory) and stat.S_ISDIR(directory.lstat().st_mode):
        shutil.rmtree(directory)
