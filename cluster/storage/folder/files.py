"""Durable operations on files: replacing a whole file, synced copies, synced folders.

A rename or a new name is durable only after its folder was synced. Every function here does that.
So a power cut leaves either the old state or the new one.
"""

from __future__ import annotations

import os
import shutil
from datetime import UTC, datetime
from pathlib import Path

from cluster.storage.errors import StorageFailed

SET_ASIDE = "set-aside"  # folder beside log/ and state/ for replaced data, which is never deleted


def sync_directory(directory: Path) -> None:
    """Make the names in `directory` durable. Raises OSError."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_file(path: Path) -> None:
    """Make the content of `path` durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_whole(path: Path, content: bytes) -> None:
    """Replace `path` by `content`, durably and in one step. Raises OSError."""
    beside = path.with_name(path.name + ".new")
    with open(beside, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    os.replace(beside, path)
    sync_directory(path.parent)


def is_there(path: Path) -> bool:
    """Whether `path` exists. Raises OSError if that cannot be checked. Some versions of Python's
    `Path.exists` return False then."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def make_directory(path: Path) -> None:
    """Create `path` (its parent exists) if it is missing, durably. Raises OSError."""
    if not path.is_dir():
        path.mkdir()
        sync_directory(path.parent)


def free_name(folder: Path, name: str) -> Path:
    """An unused path in `folder` of the form <utc time>-<name>."""
    stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%S.%fZ")
    path = folder / f"{stamp}-{name}"
    count = 1
    while path.exists():
        count += 1
        path = folder / f"{stamp}-{name}-{count}"
    return path


def set_aside(path: Path) -> Path:
    """Move `path` (file or folder) to set-aside/<utc time>-<its name> beside it, durably.

    Returns the new path. Raises OSError.
    """
    folder = path.parent / SET_ASIDE
    make_directory(folder)
    target = free_name(folder, path.name)
    os.rename(path, target)
    sync_directory(folder)
    sync_directory(path.parent)
    return target


def sync_tree(directory: Path) -> None:
    """Make every file of a flat folder and the folder itself durable. Raises OSError."""
    for path in sorted(directory.iterdir()):
        if path.is_file():
            sync_file(path)
    sync_directory(directory)


def is_missing_or_empty(directory: Path) -> bool:
    """Whether `directory` is missing or empty, so that nothing there could be lost. Raises
    StorageFailed if that cannot be checked, for instance because no file descriptor is free."""
    try:
        return not any(directory.iterdir())
    except FileNotFoundError:
        return True
    except OSError as error:
        raise StorageFailed(f"accessing {directory} failed: {error}") from error


def discard_unfinished(directory: Path) -> None:
    """Delete a folder that was being built, or that was replaced.

    Only for names that this package reserves (`*.building`, `*.checking`, those of `swap.py`).
    Their content is a copy of the data, was never part of it, or was replaced.
    """
    if directory.is_symlink() or not directory.is_dir():
        return
    shutil.rmtree(directory)
