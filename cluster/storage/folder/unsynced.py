"""Marks a member's log while its end may be acknowledged and not synced: durability `interval`.

    absent --opened with `interval`--> present --closed, all of it synced--> absent

If a node finds the mark when it opens the folder, it has crashed. Then acknowledged entries may be
missing, and the other members count on them. The node must tell them (rule A8, flag `uncertain`),
or the leader would never send these entries again.
"""

from __future__ import annotations

from pathlib import Path

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.files import is_there, sync_directory, write_whole

MARK_NAME = "unsynced"


class UnsyncedMark:
    """The mark in the data folder at `path`. Every method raises StorageFailed."""

    def __init__(self, path: Path) -> None:
        self._mark = path / MARK_NAME

    @property
    def is_there(self) -> bool:
        """Whether the last process ended before everything was synced."""
        try:
            return is_there(self._mark)
        except OSError as error:
            raise StorageFailed(f"checking for {self._mark} failed: {error}") from error

    def put(self) -> None:
        """Writes the mark. Call it before any entry is acknowledged."""
        try:
            if not is_there(self._mark):
                write_whole(self._mark, b"durability: interval\n")
        except OSError as error:
            raise StorageFailed(f"writing {self._mark} failed: {error}") from error

    def remove(self) -> None:
        """Deletes the mark. Call it when everything is synced."""
        try:
            if is_there(self._mark):
                self._mark.unlink()
                sync_directory(self._mark.parent)
        except OSError as error:
            raise StorageFailed(f"removing {self._mark} failed: {error}") from error
