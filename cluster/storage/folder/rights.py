"""Keeps other users from reading a data folder, which holds payloads in plain text.

A new data folder belongs to its owner alone. An existing folder keeps its mode, because it may be a
mount point or hold other programs' files. There, taskq's own files and subfolders have no rights
for others. Their group keeps its rights, which backup agents and Kubernetes' `fsGroup` rely on.

LevelDB chooses the modes of its files itself, so new files are restricted with the umask.
"""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

# The names that taskq uses in a data folder. `swap.py` explains the suffixes of the databases.
_OWN_NAME = re.compile(
    r"(log|state)(\.(ready|building|checking|incoming|received|replaced|dropped))*"
    r"|(witness|history|gone|unfinished|unsynced|(node|peers|skip)\.json)(\.new)?"
    r"|lock|audit\.log|set-aside"
)
_ROOT = 0


def create_private_folder(path: Path) -> None:
    """Creates a folder that only its owner can enter, unless it exists. Raises OSError."""
    path.mkdir(mode=stat.S_IRWXU, parents=True, exist_ok=True)


def restrict_new_files() -> int:
    """Gives others no rights to what this process creates from now on. Returns the old umask."""
    previous = os.umask(0o077)  # the umask can be read only by replacing it
    os.umask(previous | stat.S_IRWXO)
    return previous


def restrict_own_files(folder: Path) -> None:
    """Removes others' rights from taskq's files in a data folder, as far as that is permitted."""
    for parent_fd, name, status in _own_files(folder):
        if status.st_mode & stat.S_IRWXO:
            with suppress(OSError):  # the file has another owner, or the file system has no modes
                os.chmod(name, stat.S_IMODE(status.st_mode) & ~stat.S_IRWXO, dir_fd=parent_fd)


@contextmanager
def new_files_restricted() -> Iterator[None]:
    """Applies `restrict_new_files` while the block runs."""
    previous = restrict_new_files()
    try:
        yield
    finally:
        os.umask(previous)


@contextmanager
def writing_privately(folder: Path) -> Iterator[None]:
    """Restricts a data folder's old and new files, for a command that changes it offline.

    If root runs the command, the folder's owner gets the new files. The node could not read them
    otherwise.
    """
    restrict_own_files(folder)
    try:
        with new_files_restricted():
            yield
    finally:
        if os.geteuid() == _ROOT:
            _give_to_owner(folder)


def _give_to_owner(folder: Path) -> None:
    with suppress(OSError):  # the folder was deleted, or the file system has no owners
        owner = folder.stat()
        if owner.st_uid == _ROOT:
            return
        for parent_fd, name, status in _own_files(folder):
            # The folder's owner could have made a hard link to any of root's files.
            is_linked = status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode)
            if status.st_uid == _ROOT and not is_linked:
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=parent_fd, follow_symlinks=False)


def _own_files(folder: Path) -> Iterator[tuple[int, str, os.stat_result]]:
    """Yields taskq's files and subfolders at any depth, as (the parent's descriptor, name, status).

    Skips symbolic links, even one that replaces a subfolder meanwhile, and what cannot be read.
    """
    top = os.path.realpath(folder)
    with suppress(OSError):
        for parent, subfolders, files, parent_fd in os.fwalk(top):
            if parent == top:
                subfolders[:] = filter(_OWN_NAME.fullmatch, subfolders)
                files[:] = filter(_OWN_NAME.fullmatch, files)
            for name in (*subfolders, *files):
                with suppress(OSError):
                    status = os.lstat(name, dir_fd=parent_fd)
                    if not stat.S_ISLNK(status.st_mode):
                        yield parent_fd, name, status
