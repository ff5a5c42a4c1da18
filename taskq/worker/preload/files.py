"""Handles the files that the app has opened during its import.

Forked processes share the position of each open file, so a read in one process moves it for all.
Each pool process therefore opens the read-only files again. Files that are open for writing keep
their shared position, because the processes would otherwise overwrite each other's data.
"""

import contextlib
import fcntl
import gc
import io
import os
import stat
import sys
from collections.abc import Iterator
from typing import NamedTuple

from taskq.worker.logs.stream import flush_streams

assert sys.platform != "win32", "imported only where there is a fork"

_STANDARD_STREAMS = (0, 1, 2)
# The size of the buffer that F_GETPATH fills on macOS.
_PATH_SIZE_MAX = 1024


class ReadOnlyFile(NamedTuple):
    """A file that was open only for reading when the template was forked."""

    descriptor: int
    status: os.stat_result
    position: int


def open_descriptors() -> Iterator[tuple[int, os.stat_result]]:
    """Yields each file descriptor with its status, except the standard streams and their copies.

    The standard streams are meant to be shared, even if they are sockets, as under systemd.
    """
    statuses = {}
    for name in os.listdir("/dev/fd"):
        with contextlib.suppress(OSError):  # the descriptor of the listing itself
            statuses[int(name)] = os.fstat(int(name))
    standard = [statuses[number] for number in _STANDARD_STREAMS if number in statuses]
    for descriptor, status in statuses.items():
        if not any(os.path.samestat(status, other) for other in standard):
            yield descriptor, status


def read_only_files() -> list[ReadOnlyFile]:
    """Returns the regular files that are open only for reading.

    Call it before the fork, because the worker's own program may go on reading afterwards.
    """
    files = []
    for descriptor, status in open_descriptors():
        with contextlib.suppress(OSError):  # it has just been closed, or has no position
            access_mode = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
            if stat.S_ISREG(status.st_mode) and access_mode == os.O_RDONLY:
                position = os.lseek(descriptor, 0, os.SEEK_CUR)
                files.append(ReadOnlyFile(descriptor, status, position))
    return files


def reopen(files: list[ReadOnlyFile]) -> None:
    """Gives this process a position of its own in each file. The descriptors keep their numbers."""
    for file in files:
        with contextlib.suppress(OSError), _open_again(file) as copy:  # see `shared_files`
            copy.seek(file.position)
            os.dup2(copy.fileno(), file.descriptor, os.get_inheritable(file.descriptor))


def shared_files(read_only: list[ReadOnlyFile]) -> list[str]:
    """Returns the paths of the files that pool processes can read only at a shared position."""
    descriptors = set()
    for file in read_only:
        try:
            _open_again(file).close()
        except OSError:  # for example, the program has given up its privileges since
            descriptors.add(file.descriptor)
    # Only Python's file objects count. Libraries such as SQLite pass a position with each access.
    for value in gc.get_objects():
        if type(value) is io.FileIO and not value.closed and value.mode in ("rb+", "xb+"):
            descriptors.add(value.fileno())
    paths = set()
    for descriptor, status in open_descriptors():
        if descriptor in descriptors and stat.S_ISREG(status.st_mode):
            with contextlib.suppress(OSError):  # it has just been closed
                paths.add(os.path.realpath(_path_of(descriptor)))
    return sorted(paths)


def _open_again(file: ReadOnlyFile) -> io.FileIO:
    """Opens the same file once more. Raises OSError."""
    path = _path_of(file.descriptor)
    # A library's fork handler may have closed the file, and its number may be in use again.
    if not os.path.samestat(os.stat(path), file.status):
        raise FileNotFoundError(path)
    return io.FileIO(path)


def _path_of(descriptor: int) -> str:
    """Returns a path that opens a descriptor's file. On Linux, it even opens a deleted file."""
    if sys.platform == "darwin":
        buffer = fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(_PATH_SIZE_MAX))
        path = os.fsdecode(buffer.rstrip(b"\0"))
    else:
        path = f"/proc/self/fd/{descriptor}"
    return path


def flush() -> None:
    """Flushes all files that are open for writing."""
    writers = (io.BufferedWriter, io.BufferedRandom)
    # Python has no list of open files, so search all objects. Avoid `isinstance`, which would force
    # lazy objects, such as Django's `SimpleLazyObject`, to load.
    file_types = (io.TextIOWrapper, *writers)
    files = [value for value in gc.get_objects() if type(value) in file_types]
    for file in files:
        with contextlib.suppress(OSError, ValueError):  # a closed file or a broken pipe
            binary_file = getattr(file, "buffer", file)
            # Skip read-only files. A thread that did not survive the fork may hold their locks.
            if isinstance(binary_file, writers):
                file.flush()
    flush_streams()
