"""Keeps nodes from opening a data folder while a restore or a recovery is rewriting it.

Such a command calls `put_mark` before its first change, and `remove_mark` after its last. Both
calls are durable. If the command is killed, the marker file remains. `refuse_unfinished` then stops
the node from starting, and tells the operator what to do.
"""

from pathlib import Path

from cluster.storage.errors import Unfinished
from cluster.storage.folder.files import sync_directory, write_whole

MARK_NAME = "unfinished"


def put_mark(path: Path, act: str, remedy: str) -> None:
    """Writes the marker into the folder at `path`. Raises OSError.

    `act` names the operation, such as "the restore". `remedy` tells the operator what to do if the
    operation is interrupted.
    """
    write_whole(path / MARK_NAME, f"{act}\n{remedy}\n".encode())


def remove_mark(path: Path) -> None:
    """Deletes the marker. Call this once all changes are synced. Raises OSError."""
    (path / MARK_NAME).unlink()
    sync_directory(path)


def marked(path: Path) -> str:
    """Returns the operation that the marker names, or "" if there is no marker. Raises OSError."""
    try:
        return (path / MARK_NAME).read_text("utf-8").partition("\n")[0]
    except FileNotFoundError:
        return ""


def refuse_unfinished(path: Path) -> None:
    """Raises Unfinished if the folder has a marker, and OSError if the marker is unreadable."""
    act = marked(path)
    if act:
        remedy = (path / MARK_NAME).read_text("utf-8").splitlines()[1:]
        raise Unfinished(f"{act} of {path} was interrupted: {' '.join(remedy)}")
