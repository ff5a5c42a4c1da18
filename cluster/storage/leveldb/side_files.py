"""Numbered, append-only files in the folder of a database.

LevelDB ignores these *side files*. They are in the database's folder, so that renaming the folder
moves them, too. The log has entry files (`log/entry_files.py`), and the state has volumes
(`state/volumes/`).
"""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from cluster.storage.errors import FolderGone
from cluster.storage.folder.files import is_missing, sync_directory

ENTRIES_SUFFIX = ".entries"
VOLUME_SUFFIX = ".volume"
_NAME = re.compile(r"(\d+)(\.entries|\.volume)")


class SideFiles(Protocol):
    """The files of one kind on a real or simulated disk. Every method may raise OSError.

    One thread at a time may create and append, while any thread may read or remove files.
    """

    def path(self, number: int) -> Path:
        """Returns the path of the file with this number."""

    def numbers(self) -> set[int]:
        """Returns the numbers of the files that exist."""

    def create(self, number: int) -> None:
        """Creates an empty file, to which `append` writes from now on."""

    def append(self, parts: Iterable[bytes]) -> None:
        """Appends to the file that was created last, and syncs it."""

    def size(self, number: int) -> int:
        """Returns the size of a file. Raises FolderGone if the whole folder is missing."""

    def read(self, number: int, offset: int, size: int) -> bytes:
        """Reads a range of a file. The result is shorter if the file ends within that range.

        Raises FolderGone if the whole folder is missing.
        """

    def remove(self, number: int) -> None:
        """Deletes a file, if it exists. It may reappear after a power cut."""

    def close(self) -> None:
        """Closes the file that was created last."""


def side_file_paths(directory: Path) -> list[Path]:
    """Returns the paths of all side files in a folder. Raises OSError."""
    return [path for path in directory.iterdir() if _NAME.fullmatch(path.name)]


class DiskSideFiles:
    """Implements `SideFiles` in a real folder."""

    def __init__(self, directory: Path, suffix: str) -> None:
        self._directory = directory
        self._suffix = suffix
        self._descriptor: int | None = None  # of the file that was created last

    def path(self, number: int) -> Path:
        return Path(self._name(number))

    def _name(self, number: int) -> str:
        """Returns a file's path as a string. Building a `Path` would take longer than a read."""
        return f"{self._directory}/{number:06}{self._suffix}"

    def numbers(self) -> set[int]:
        matches = map(_NAME.fullmatch, os.listdir(self._directory))
        return {int(match[1]) for match in matches if match and match[2] == self._suffix}

    def create(self, number: int) -> None:
        self.close()
        self._descriptor = os.open(self._name(number), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
        sync_directory(self._directory)

    def append(self, parts: Iterable[bytes]) -> None:
        assert self._descriptor is not None
        synced_size = os.lseek(self._descriptor, 0, os.SEEK_CUR)
        try:
            for part in parts:
                unwritten = memoryview(part)
                while unwritten:
                    written_size = os.write(self._descriptor, unwritten)
                    unwritten = unwritten[written_size:]
            os.fsync(self._descriptor)
        except OSError:
            # If this write has filled the disk, reopening the database will need its space.
            with suppress(OSError):
                os.ftruncate(self._descriptor, synced_size)
            raise

    def size(self, number: int) -> int:
        try:
            return os.stat(self._name(number)).st_size
        except FileNotFoundError:
            self._check_folder(number)
            raise

    def read(self, number: int, offset: int, size: int) -> bytes:
        try:
            descriptor = os.open(self._name(number), os.O_RDONLY)
        except FileNotFoundError:
            self._check_folder(number)
            raise
        try:
            data = os.pread(descriptor, size, offset)
            # A read may return fewer bytes even if the file has more.
            while len(data) < size:
                more = os.pread(descriptor, size - len(data), offset + len(data))
                if not more:
                    break
                data += more
            return data
        finally:
            os.close(descriptor)

    def _check_folder(self, number: int) -> None:
        """Raises FolderGone if the file `number` is missing because its whole folder is."""
        if is_missing(self._directory):
            raise FolderGone(self._directory, f"reading {self.path(number).name} failed")

    def remove(self, number: int) -> None:
        self.path(number).unlink(missing_ok=True)

    def close(self) -> None:
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            os.close(descriptor)
