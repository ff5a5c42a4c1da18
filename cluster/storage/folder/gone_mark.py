"""Prevents a node from silently starting empty after its data folder has disappeared.

If the folder disappears and no other node has the data, the node writes a marker file and exits.
Later starts are refused until the original folder is back, a backup is restored, or an operator
deletes the marker. Otherwise an automatic restart would hide the loss.

The marker names the last write batch that was synced to the Raft log. For a folder named `data`,
the marker is `data.gone`. If a folder remains at that path, such as an empty mount point, the
marker is `data/gone` instead.
"""

import contextlib
from datetime import UTC, datetime
from pathlib import Path

from cluster.storage.errors import DataMissing
from cluster.storage.folder.files import is_there, sync_directory, write_whole
from cluster.storage.folder.witness import Attestation, read_witness

MARK_NAME = "gone"


def _sibling_mark(path: Path) -> Path:
    return path.with_name(f"{path.name}.{MARK_NAME}")


def put_gone_mark(path: Path, synced: Attestation) -> Path:
    """Writes the marker for the folder at `path`, and returns the marker's path.

    `synced` identifies the lost log and its last synced batch. Raises OSError.
    """
    mark = path / MARK_NAME if path.is_dir() else _sibling_mark(path)
    moment = datetime.now(UTC).isoformat(timespec="seconds")
    write_whole(mark, f"{synced.log_id} {synced.number}\n{moment}\n".encode())
    return mark


def refuse_gone(path: Path) -> None:
    """Raises DataMissing if there is a marker and the data is still missing.

    If the data is back, deletes the marker. May also raise NewerFormat or OSError.
    """
    for mark in _marks(path):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            first_line, moment = mark.read_text("utf-8").splitlines()
            log_id_and_batch = map(int, first_line.split())
            if not _has_batch(path / "witness", *log_id_and_batch):
                raise DataMissing(path, moment, mark)
            _remove(mark)


def has_gone_mark(path: Path) -> bool:
    """Returns whether there is a marker for the folder at `path`. Raises OSError."""
    return any(map(is_there, _marks(path)))


def remove_gone_marks(path: Path) -> None:
    """Deletes the markers, after an operator has put new data at `path`. Raises OSError."""
    for mark in _marks(path):
        if mark.exists():
            _remove(mark)


def _marks(path: Path) -> tuple[Path, Path]:
    return path / MARK_NAME, _sibling_mark(path)


def _remove(mark: Path) -> None:
    mark.unlink()
    sync_directory(mark.parent)


def _has_batch(witness: Path, log_id: int, number: int) -> bool:
    """Returns whether the log `log_id` is back, and includes the batch `number`.

    The answer comes from the witness file, which records a log's id and its last synced batch.
    """
    found = read_witness(witness)
    return found is not None and found.log_id == log_id and found.number >= number
