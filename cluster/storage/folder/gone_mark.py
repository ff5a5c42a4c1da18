"""Marks a data folder that disappeared while its node ran, if no other node has the data.

    the node ends and writes the mark --> the folder is back: the next start deletes the mark
                                      --> a backup is restored there: deletes the mark
                                      --> anything else: the next start is refused

Without the mark a node that is restarted automatically would begin with an empty folder, as if it
never had data. If there is an empty folder at the path (a mount point without its disk), the mark
is in it. If there is no folder, the mark is beside the path.
"""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime
from pathlib import Path

from cluster.storage.errors import DataMissing
from cluster.storage.folder.files import is_there, sync_directory, write_whole
from cluster.storage.folder.witness import Attestation, read_witness

MARK_NAME = "gone"


def _beside(path: Path) -> Path:
    return path.with_name(f"{path.name}.{MARK_NAME}")


def put_gone_mark(path: Path, synced: Attestation) -> Path:
    """Writes the mark and returns its path. `synced`: the last batch of the log that was at `path`.
    Raises OSError."""
    mark = path / MARK_NAME if path.is_dir() else _beside(path)
    moment = datetime.now(UTC).isoformat(timespec="seconds")
    write_whole(mark, f"{synced.log_id} {synced.number}\n{moment}\n".encode())
    return mark


def refuse_gone(path: Path) -> None:
    """Raises DataMissing if there is a mark and its data is not at `path`. If the data is there,
    deletes the mark. Raises NewerFormat and OSError."""
    for mark in _marks(path):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            numbers, moment = mark.read_text("utf-8").splitlines()
            if not _is_there(path / "witness", *map(int, numbers.split())):
                raise DataMissing(path, moment, mark)
            _remove(mark)


def has_gone_mark(path: Path) -> bool:
    """Whether there is a mark for `path`. Raises OSError."""
    return any(map(is_there, _marks(path)))


def remove_gone_marks(path: Path) -> None:
    """An operator put new data at `path`: deletes the marks. Raises OSError."""
    for mark in _marks(path):
        if mark.exists():
            _remove(mark)


def _marks(path: Path) -> tuple[Path, Path]:
    return path / MARK_NAME, _beside(path)


def _remove(mark: Path) -> None:
    mark.unlink()
    sync_directory(mark.parent)


def _is_there(witness: Path, log_id: int, number: int) -> bool:
    found = read_witness(witness)
    return found is not None and found.log_id == log_id and found.number >= number
