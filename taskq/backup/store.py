"""A place for backups: a folder, or a prefix in a bucket. Names are those directly in it.

Methods raise FileNotFoundError for a missing backup, FileExistsError for a name that is taken, and
otherwise OSError or StoreError.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable
from typing import BinaryIO, Protocol

from taskq.errors import TaskqError

# An unfinished backup that has not grown for this time belongs to a command that was killed. A
# running one cannot pause for so long: its node would have closed the state. Seconds.
ABANDONED_SECS = 2 * 3600
# The code of a StoreError for a connection that failed.
BROKEN = "Broken"
# The code for an object that is listed, but has to be restored from an archive to be read.
ARCHIVED = "InvalidObjectState"


class StoreError(TaskqError):
    """A store cannot be used. `code`: the server's name for the error, if it sent one."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code

    @property
    def is_fatal(self) -> bool:
        """Whether the store is missing or cannot be reached, as opposed to one refused request."""
        return self.code in ("", BROKEN, "NoSuchBucket")


class Sink(Protocol):
    """A backup that is being written. It has no name until `commit`."""

    def expect(self, size: int) -> None:
        """Tells the approximate size, before the first write."""

    def write(self, data: bytes) -> None:
        """Appends bytes."""

    def commit(self) -> None:
        """Makes the content durable, and gives it its name in one step."""

    def close(self) -> None:
        """Removes the content unless it was committed. Raises nothing."""


class Store(Protocol):
    """The backups in one folder, or under one prefix of a bucket."""

    def path(self, name: str) -> str:
        """The path or URL of a backup, as the commands accept it."""

    def create(self, name: str, *, overwrite: bool) -> Sink:
        """Begins a backup."""

    def open(self, name: str) -> tuple[BinaryIO, int]:
        """A backup to be read from its beginning, and its size."""

    def read(self, name: str, start: int, size: int) -> bytes:
        """A piece of a backup. It must not reach past the end."""

    def sizes(self, suffix: str) -> dict[str, int]:
        """The sizes of the files whose names end in `suffix`, by name."""

    def delete(self, name: str) -> None:
        """Deletes a backup, if it exists."""

    def remove_abandoned(self, wanted: Callable[[str], bool]) -> None:
        """Removes the unfinished backups with a wanted name, after `ABANDONED_SECS`."""


def name_taken(path: str, advice: str = "") -> FileExistsError:
    """The error for a name that is taken."""
    return FileExistsError(errno.EEXIST, f"the file already exists. {advice}".rstrip(". "), path)


class StandardOutput:
    """A `Sink` that cannot take back what it was given."""

    def expect(self, size: int) -> None:
        pass

    def write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)

    def commit(self) -> None:
        sys.stdout.buffer.flush()

    def close(self) -> None:
        pass
