"""Checks that a snapshot is complete while it is sent or received.

A node's state stores counters of its own contents. `Contents` recounts the records in a snapshot's
chunks, and compares the totals with those counters. An incomplete snapshot is thus never installed.

The two classes wrap the storage objects that `faces.py` describes. They run in the thread that
accesses the disk.
"""

from pathlib import Path

from cluster.replication.snapshots.faces import IncomingState, StateExport
from cluster.storage.errors import DataDamaged
from taskq.backup.contents import Contents
from taskq.backup.file_format import NotWhole


class AccountedExport:
    """Reads a snapshot of this node's state. `directory` is the state's folder, for errors."""

    def __init__(self, state: StateExport, directory: Path) -> None:
        self._state = state
        self._directory = directory
        self._contents = Contents()
        self.index = state.index
        self.terms = state.terms
        self.digest = state.digest

    def read(self, size: int) -> bytes:
        """Returns the next chunk, or b"" at the end. Raises `DataDamaged` if the check fails."""
        chunk = self._state.read(size)
        try:
            if chunk:
                self._contents.add(chunk)
            else:
                self._contents.check()
        except NotWhole as error:
            raise DataDamaged(self._directory, str(error)) from error
        return chunk

    def close(self) -> None:
        """Closes the snapshot."""
        self._state.close()


class AccountedIncoming:
    """Writes a received snapshot next to the current state."""

    def __init__(self, state: IncomingState) -> None:
        self._state = state
        self._contents = Contents()

    def add(self, chunk: bytes) -> None:
        """Writes a chunk. Raises `NotWhole`, a `ValueError`, if it contains invalid records."""
        self._contents.add(chunk)
        self._state.add(chunk)

    def finish(self) -> None:
        """Makes the snapshot ready to install. Raises `NotWhole` instead if it is incomplete."""
        self._contents.check()
        self._state.finish()

    def discard(self) -> None:
        """Deletes the received data."""
        self._state.discard()
