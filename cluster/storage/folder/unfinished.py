"""Marks a folder while a command makes it or changes all of it. No node opens it meanwhile.

    put --> steps, in any order --> remove
                `--> killed in between: `refuse_unfinished` tells what to do

The mark is written first and deleted last, and both are synced. So after a crash the folder is
either complete, or no node opens it.
"""

from __future__ import annotations

from pathlib import Path

from cluster.storage.errors import Unfinished
from cluster.storage.folder.files import sync_directory, write_whole

MARK_NAME = "unfinished"


def put_mark(path: Path, act: str, remedy: str) -> None:
    """From now on no node opens the folder at `path`. `act`: what is done, such as "the restore".
    `remedy`: what to do after an interruption. Raises OSError."""
    write_whole(path / MARK_NAME, f"{act}\n{remedy}\n".encode())


def remove_mark(path: Path) -> None:
    """The command is done, and all its changes are synced. Raises OSError."""
    (path / MARK_NAME).unlink()
    sync_directory(path)


def marked(path: Path) -> str:
    """The act that was interrupted; empty if there is no mark. Raises OSError."""
    try:
        return (path / MARK_NAME).read_text("utf-8").partition("\n")[0]
    except FileNotFoundError:
        return ""


def refuse_unfinished(path: Path) -> None:
    """Raises Unfinished if the folder has a mark, and OSError."""
    act = marked(path)
    if act:
        remedy = (path / MARK_NAME).read_text("utf-8").splitlines()[1:]
        raise Unfinished(f"{act} of {path} was interrupted: {' '.join(remedy)}")
