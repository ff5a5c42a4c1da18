"""The exceptions that the storage package raises. "Folder" means a node's data folder.

    StorageError
    |-- StorageFailed      a disk operation failed (full disk, input/output error)
    |   |-- Unreadable     a read of stored data failed; the data may well be intact
    |   `-- FolderGone     the folder is not at its path any more
    |-- DataDamaged        stored data was altered, or some of it is missing
    `-- FolderRefused      the folder is readable, but must not be used as it is
        |-- FolderInUse    another process holds it
        |-- OtherNode      it belongs to another node
        |-- NoIdentity     it has data but no identity file
        |-- DataMissing    its data disappeared while the node ran, and is still missing
        |-- Unfinished     a restore or a recovery of the folder was interrupted
        |-- NotEmpty       it must be empty for a restore, but is not
        |-- NewerFormat    a later version of taskq wrote it
        `-- OlderFormat    an earlier version wrote it, in a format that is no longer supported

The package never deletes data in response to an error.
"""

import errno
from collections.abc import Callable
from pathlib import Path

# The errors of a device, of the network behind it, or of a busy machine. They can end by
# themselves, unlike a wrong path or a missing permission.
PASSING_ERRNOS = frozenset(
    {
        errno.EIO,
        errno.ESTALE,
        errno.ETIMEDOUT,
        errno.ENOTCONN,
        errno.ECONNABORTED,
        errno.ECONNRESET,
        errno.EHOSTDOWN,
        errno.EHOSTUNREACH,
        errno.ENETUNREACH,
        errno.EAGAIN,
        errno.EMFILE,
        errno.ENFILE,
        errno.ENOMEM,
    }
)

# Repeats the read that raised an error, and raises a `StorageError` if it goes wrong again. It
# blocks. Any thread may call it, even after the database was closed.
type ReadAgain = Callable[[], object]


class StorageError(Exception):
    """The base class of all errors that this package raises."""


class StorageFailed(StorageError):
    """A disk operation failed, or a database was used after a failed write.

    The data of a failed write is not durable, so the caller must not acknowledge it.
    """

    @property
    def errno(self) -> int | None:
        """The number of the system's error that caused this one, or None if it is unknown."""
        cause = self.__cause__
        while cause is not None:
            # plyvel's `IOError` is an `OSError` without a number.
            if isinstance(cause, OSError) and cause.errno is not None:
                return cause.errno
            cause = cause.__cause__
        return None

    @property
    def may_pass(self) -> bool:
        """Whether the cause can end without an operator's help."""
        return self.errno in PASSING_ERRNOS


class Unreadable(StorageFailed):
    """Reading the file `path` failed with `error`, which says nothing about its content."""

    def __init__(self, path: Path, error: OSError, read_again: ReadAgain) -> None:
        super().__init__(f"reading {path} failed: {error}")
        self.__cause__ = error
        self.path = path
        self.read_again = read_again

    def as_damage(self) -> DataDamaged:
        """Returns the error for a caller that has given up on the file."""
        problem = f"the file is unreadable: {self.__cause__}"
        return DataDamaged(self.path, problem, read_again=self.read_again)


class FolderGone(StorageFailed):
    """A folder that was in use is no longer at `path`."""

    def __init__(self, path: Path, why: str) -> None:
        super().__init__(f"the folder {path} is missing: {why}")
        self.path = path


class DataDamaged(StorageError):
    """Stored data is missing or altered.

    - `path`: the damaged file, or the folder if no single file is the cause.
    - `offset`: the position of the first bad byte in the file, or None if it is unknown.
    - `read_again`: None if no single read shows the damage.
    """

    def __init__(
        self,
        path: Path,
        problem: str,
        *,
        offset: int | None = None,
        read_again: ReadAgain | None = None,
    ) -> None:
        place = str(path) if offset is None else f"{path}, byte {offset}"
        super().__init__(f"damaged data in {place}: {problem}")
        self.path = path
        self.offset = offset
        self.problem = problem
        self.read_again = read_again


def bad_read(path: Path, error: OSError, read_again: ReadAgain) -> StorageError:
    """Returns the error to raise if reading `path` has failed. Only a missing file is damage."""
    if isinstance(error, FileNotFoundError):
        return DataDamaged(path.parent, f"the file {path.name} is missing", read_again=read_again)
    return Unreadable(path, error, read_again)


class FolderRefused(StorageError):
    """The data folder cannot be used as it is; nothing in it was changed."""


class FolderInUse(FolderRefused):
    """Another process has locked the folder. `pid` is its process id, or None if unknown."""

    def __init__(self, path: Path, pid: int | None) -> None:
        holder = "another process" if pid is None else f"process {pid}"
        super().__init__(f"{path} is in use by {holder}; two nodes cannot share one data folder")
        self.pid = pid


class OtherNode(FolderRefused):
    """The folder belongs to a node with another id."""


class NoIdentity(FolderRefused):
    """The folder has data, but not the identity file that every data folder has."""


class DataMissing(FolderRefused):
    """The data disappeared while the node ran, and is still missing.

    `mark` is the path of the marker file in which the node recorded the loss.
    """

    def __init__(self, path: Path, moment: str, mark: Path) -> None:
        super().__init__(
            f"the data in {path} was deleted, moved or unmounted at {moment}, while the node was"
            " running, and is still missing. Restore the folder, or mount its disk. To start with"
            f" the current contents instead, delete {mark}"
        )
        self.mark = mark


class Unfinished(FolderRefused):
    """A command that was creating or rewriting the folder, such as a restore, was interrupted."""


class NotEmpty(FolderRefused):
    """A new data folder cannot be created, because its path already has content."""


class NewerFormat(FolderRefused):
    """The folder was written by a later version of this software."""

    def __init__(self, path: Path, found: int, known: int) -> None:
        super().__init__(
            f"{path} has storage format {found}, and this version reads formats up to {known}. "
            "Nothing was changed. Start the newer version"
        )
        self.found = found
        self.known = known


class OlderFormat(FolderRefused):
    """The folder was written by an earlier version, in a format that this one does not read."""

    def __init__(self, path: Path, found: int, known: int) -> None:
        super().__init__(
            f"{path} has storage format {found}, and this version reads only format {known}."
            f" Nothing was changed. Start the version that wrote it, or use an empty folder"
        )
        self.found = found
        self.known = known
