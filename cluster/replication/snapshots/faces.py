"""Defines the storage interfaces that snapshot transfers use.

All methods may block. They are called in an executor, one at a time for each object.
"""

from typing import Protocol


class StateExport(Protocol):
    """A read-only snapshot of a node's state. Later changes to the state do not affect it."""

    @property
    def index(self) -> int:
        """The index of the last log entry that the snapshot includes."""

    @property
    def terms(self) -> tuple[int, int]:
        """The terms of the log entries at `index - 1` and `index`."""

    @property
    def digest(self) -> int:
        """The checksum of everything that the entries up to `index` have written."""

    def read(self, size: int) -> bytes:
        """Returns the next chunk of encoded key-value pairs, or b"" at the end.

        Every chunk but the last has at least `size` bytes. Raises `DataDamaged` or `StorageFailed`
        if the data cannot be read.
        """

    def close(self) -> None:
        """Closes the snapshot. A second call does nothing."""


class IncomingState(Protocol):
    """A received snapshot that is being written next to the current state.

    Each method raises `StorageFailed` if the disk fails.
    """

    def add(self, chunk: bytes) -> None:
        """Writes the next chunk from `StateExport.read`. Raises `ValueError` if it is invalid."""

    def finish(self) -> None:
        """Syncs the snapshot. It replaces the state when the data folder is next opened."""

    def discard(self) -> None:
        """Deletes the snapshot. A second call does nothing.

        This also works after `finish`, as long as the data folder has not been reopened.
        """
