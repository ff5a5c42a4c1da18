"""Locks a data folder, so that only one process uses it at a time.

The lock is an `flock` on a file that contains the holder's process id. The kernel releases the lock
when the process ends.
"""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path

from cluster.storage.errors import FolderInUse

LOCK_NAME = "lock"
_PID_SIZE_MAX = 20  # bytes; enough for any process id as text


class FolderLock:
    """Locks `directory` until `release` is called.

    Raises FolderInUse if the folder is already locked, and OSError if the lock file cannot be
    created.
    """

    def __init__(self, directory: Path) -> None:
        self._fd = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.truncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)
        except BlockingIOError:
            content = os.pread(self._fd, _PID_SIZE_MAX, 0).strip()
            os.close(self._fd)
            holder_pid = int(content) if content.isdigit() else None
            raise FolderInUse(directory, holder_pid) from None
        except OSError:
            os.close(self._fd)  # otherwise the lock would refuse this process's next attempt
            raise

    def is_at(self, directory: Path) -> bool:
        """Returns whether the lock file in `directory` is still the file that was locked.

        If the file was deleted or replaced, another process could lock the folder.
        """
        try:
            return os.path.samestat(os.fstat(self._fd), os.stat(directory / LOCK_NAME))
        except OSError as error:
            # On a network file system, the handle of a deleted file is stale.
            if error.errno in (errno.ENOENT, errno.ESTALE):
                return False
            raise

    def release(self) -> None:
        """Releases the lock. A second call does nothing."""
        if self._fd >= 0:
            fd = self._fd
            self._fd = -1
            with suppress(OSError):  # the process id is only a hint
                os.truncate(fd, 0)
            with suppress(OSError):  # the descriptor is closed even after an error
                os.close(fd)
