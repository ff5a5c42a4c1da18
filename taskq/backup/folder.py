"""Stores backups in a local folder.

A backup is written to NAME.PID.part, and renamed once it is completely on disk. `store.py`
documents the interfaces `Store` and `Sink`, which are implemented here.
"""

import contextlib
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from taskq.backup.store import ABANDONED_SECS, name_taken

# The file is synced after this many bytes, so that the sync at the end is short.
SYNC_SIZE = 32 * 1024 * 1024
# Only the owner may read a backup, because it contains the payloads of all tasks.
MODE = 0o600
_PARTIAL = re.compile(r"(?P<final_name>.+)\.\d+\.part")


class Folder:
    """A `Store` for the files in one folder."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def path(self, name: str) -> str:
        return str(self._path / name)

    def create(self, name: str, *, overwrite: bool) -> NewFile:
        return NewFile(self._path / name, overwrite=overwrite)

    def open(self, name: str) -> tuple[BinaryIO, int]:
        file = (self._path / name).open("rb")
        return file, os.fstat(file.fileno()).st_size

    def read(self, name: str, start: int, size: int) -> bytes:
        with (self._path / name).open("rb") as file:
            file.seek(start)
            return file.read(size)

    def sizes(self, suffix: str) -> dict[str, int]:
        return {name: status.st_size for name, status in self._files(suffix)}

    def delete(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    def remove_abandoned(self, wanted: Callable[[str], bool]) -> None:
        for name, status in self._files(".part"):
            partial = _PARTIAL.fullmatch(name)
            is_abandoned = time.time() - status.st_mtime > ABANDONED_SECS
            if partial and wanted(partial["final_name"]) and is_abandoned:
                self.delete(name)

    def _files(self, suffix: str) -> Iterator[tuple[str, os.stat_result]]:
        for path in list(self._path.iterdir()):
            with contextlib.suppress(FileNotFoundError):  # Another process may delete the file.
                if path.name.endswith(suffix) and path.is_file():
                    yield path.name, path.stat()


class NewFile:
    """A `Sink` that writes to a temporary file, and renames the file on commit."""

    def __init__(self, path: Path, *, overwrite: bool) -> None:
        if not overwrite and path.exists():
            raise name_taken(str(path))
        self._path = path
        self._overwrite = overwrite
        # The number of bytes written since the last sync.
        self._unsynced = 0
        self._partial = path.with_name(f"{path.name}.{os.getpid()}.part")
        descriptor = _create_file(self._partial)
        self._file = open(descriptor, "wb")  # noqa: SIM115 - closed by `close`

    def expect(self, size: int) -> None:
        pass

    def write(self, data: bytes) -> None:
        self._unsynced += self._file.write(data)
        if self._unsynced >= SYNC_SIZE:
            self._sync()

    def commit(self) -> None:
        self._sync()
        self._file.close()  # Windows cannot rename an open file
        self._give_name()
        _sync_folder(self._path.parent)

    def close(self) -> None:
        # Errors are ignored. A committed backup is already on disk, and any other is discarded.
        with contextlib.suppress(OSError):
            self._file.close()
        with contextlib.suppress(OSError):
            self._partial.unlink()

    def _sync(self) -> None:
        self._unsynced = 0
        self._file.flush()
        os.fsync(self._file.fileno())

    def _give_name(self) -> None:
        """Gives the temporary file its final name."""
        if not self._overwrite:
            try:
                # Unlike a rename, a hard link fails if the name is taken.
                os.link(self._partial, self._path)
                return  # `close` removes the temporary name.
            except OSError:
                # Either the name is taken, or the file system does not support hard links.
                if self._path.exists():
                    raise name_taken(str(self._path)) from None
        os.replace(self._partial, self._path)


def _create_file(partial: Path) -> int:
    """Creates the temporary file, and returns its descriptor.

    If the folder is missing or not writable, the OSError names the folder. Users would not
    recognize the name of the temporary file.
    """
    try:
        return os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, MODE)
    except (FileNotFoundError, NotADirectoryError, PermissionError) as error:
        raise OSError(error.errno, error.strerror, str(partial.parent)) from None


def _sync_folder(folder: Path) -> None:
    """Makes a rename durable. Windows does that by itself, and cannot open folders."""
    if sys.platform != "win32":
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
