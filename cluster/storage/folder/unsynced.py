"""Detects that a cluster member may have lost acknowledged log entries in a crash.

With `persistence.durability: interval`, a node acknowledges entries before it syncs them. Such a
node writes a marker file when it opens its log, and deletes the marker after its final sync.

A marker that exists at the start therefore means that the node crashed. The node must then tell the
leader that it may have lost entries (rule A8 in `cluster/DESIGN.md`). Otherwise the leader would
rely on the earlier acknowledgements, and never resend those entries.
"""

from pathlib import Path

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.files import is_there, sync_directory, write_whole

MARK_NAME = "unsynced"


class UnsyncedMark:
    """The marker file in the data folder at `path`. Every method may raise StorageFailed."""

    def __init__(self, path: Path) -> None:
        self._mark = path / MARK_NAME

    @property
    def is_there(self) -> bool:
        """Whether the marker exists."""
        try:
            return is_there(self._mark)
        except OSError as error:
            raise StorageFailed(f"checking for {self._mark} failed: {error}") from error

    def put(self) -> None:
        """Writes the marker. Call this before any entry is acknowledged."""
        try:
            if not is_there(self._mark):
                write_whole(self._mark, b"durability: interval\n")
        except OSError as error:
            raise StorageFailed(f"writing {self._mark} failed: {error}") from error

    def remove(self) -> None:
        """Deletes the marker. Call this once the whole log is synced."""
        try:
            if is_there(self._mark):
                self._mark.unlink()
                sync_directory(self._mark.parent)
        except OSError as error:
            raise StorageFailed(f"removing {self._mark} failed: {error}") from error
