"""Defines the interface of a *store*, which is a place where backups are kept.

`folder.py` implements it for a local folder, and `bucket.py` for a prefix in an S3 bucket. A store
is flat, so subfolders are ignored.

The methods raise FileNotFoundError for a missing backup, and FileExistsError for a name that is
taken. Other failures raise OSError or StoreError.
"""

import errno
import sys
from collections.abc import Callable
from typing import BinaryIO, Protocol

from taskq.errors import TaskqError

# An unfinished backup that has not grown for this long was left by a killed `taskq backup create`.
# A running command cannot pause for so long, because the node aborts a backup that nobody reads.
ABANDONED_SECS = 2 * 3600
# The code of a StoreError for a connection that failed.
BROKEN = "Broken"
# The code for an object that is listed, but has to be restored from an archive to be read.
ARCHIVED = "InvalidObjectState"


class StoreError(TaskqError):
    """An operation on a store has failed. `code` is the server's error code, if it sent one."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code

    @property
    def is_fatal(self) -> bool:
        """Whether the whole store is missing or unreachable. False if only one request failed."""
        # The code is empty if no server has sent an error code.
        return self.code in ("", BROKEN, "NoSuchBucket")


class Sink(Protocol):
    """The destination of a backup that is being written. The backup appears only on `commit`."""

    def expect(self, size: int) -> None:
        """Announces the backup's approximate size. It is called before the first write."""

    def write(self, data: bytes) -> None:
        """Appends bytes."""

    def commit(self) -> None:
        """Makes the content durable, and publishes it atomically under its name."""

    def close(self) -> None:
        """Removes the content unless it was committed. Raises nothing."""


class Store(Protocol):
    """The backups in one folder, or under one prefix of a bucket."""

    def path(self, name: str) -> str:
        """Returns the path or URL of a backup, in the form that `taskq backup` accepts."""

    def create(self, name: str, *, overwrite: bool) -> Sink:
        """Begins a new backup, and returns the sink to write it to."""

    def open(self, name: str) -> tuple[BinaryIO, int]:
        """Opens a backup for reading, and returns the file object and its size."""

    def read(self, name: str, start: int, size: int) -> bytes:
        """Returns `size` bytes from the offset `start`. The range must lie within the backup."""

    def sizes(self, suffix: str) -> dict[str, int]:
        """Returns the name and size of each file whose name ends in `suffix`."""

    def delete(self, name: str) -> None:
        """Deletes a backup, if it exists."""

    def remove_abandoned(self, wanted: Callable[[str], bool]) -> None:
        """Removes unfinished backups that have not grown for `ABANDONED_SECS`.

        Only backups for which `wanted(name)` is true are removed.
        """


def name_taken(path: str, advice: str = "") -> FileExistsError:
    """Returns the error to raise when a backup already exists at `path`."""
    return FileExistsError(errno.EEXIST, f"the file already exists. {advice}".rstrip(". "), path)


class StandardOutput:
    """A `Sink` that writes to standard output. It cannot remove a partial backup."""

    def expect(self, size: int) -> None:
        pass

    def write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)

    def commit(self) -> None:
        sys.stdout.buffer.flush()

    def close(self) -> None:
        pass
