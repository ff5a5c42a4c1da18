"""Checks that a folder with open files is still at its path.

An open file accepts writes and syncs, even after its folder was deleted, moved, unmounted or hidden
by another mount. The next start would not find that data. So the path is checked after each synced
write, before any answer that waited for it goes out.

That costs one `stat`. Adding or deleting a file changes the time of its folder, and only then the
names in the folder are read.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Collection
from pathlib import Path

from cluster.storage.errors import FolderGone, StorageFailed

# The kernel's clock for folder times ticks every 1 to 10 ms, so two changes may have the same time.
# After each noticed change the names are read for this long. Seconds.
SETTLE_SECS = 0.05
# Opens the folder only by its name, without reading or locking it. macOS does not have this flag.
_NAME_ONLY = getattr(os, "O_PATH", os.O_RDONLY)
# How often the tables are checked. It is less often, because a large database has thousands.
# Seconds.
TABLES_SECS = 10.0
_WRITE_AHEAD = re.compile(r"^(\d+)\.log$")
_TABLE = re.compile(r"^(\d+)\.(?:ldb|sst)$")


class HeldFolder:
    """Keeps `directory` open until `release`. So no other folder gets its inode number meanwhile.
    Raises OSError."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = os.fsencode(directory)  # converted once, not for each write
        self._fd = os.open(directory, _NAME_ONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        held = os.fstat(self._fd)
        self._identity = held.st_dev, held.st_ino

    def check(self) -> os.stat_result:
        """Raises FolderGone if the folder is not at its path, and StorageFailed if that cannot be
        checked."""
        try:
            found = os.stat(self._path)
        except (FileNotFoundError, NotADirectoryError):
            raise FolderGone(self.directory, "it was deleted, moved or unmounted") from None
        except OSError as error:
            raise StorageFailed(f"accessing {self.directory} failed: {error}") from error
        if (found.st_dev, found.st_ino) != self._identity:
            raise FolderGone(self.directory, "it was replaced by another folder")
        return found

    def release(self) -> None:
        """Closes the folder. A second call does nothing."""
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            os.close(fd)


class HeldDatabase(HeldFolder):
    """The folder of an open LevelDB. Also checks the files that the next opening needs. `tables()`:
    the numbers of the tables in use. Raises OSError."""

    def __init__(self, directory: Path, tables: Callable[[], set[int]]) -> None:
        super().__init__(directory)
        self._tables = tables
        self._tables_at = 0.0  # when the tables are checked next, if the folder has changed
        self._tables_looked_ns = 0  # the folder's time at the last check
        # LevelDB writes both once, while it opens the folder.
        self._fixed = ("CURRENT", (directory / "CURRENT").read_text("ascii").strip())
        self._changed_ns = 0
        self._settled_at = 0.0
        self._write_ahead = 0

    def check(self) -> os.stat_result:
        """Like `HeldFolder.check`. Also raises StorageFailed if a file is missing."""
        found = super().check()
        now = time.monotonic()
        if found.st_mtime_ns != self._changed_ns:
            self._changed_ns = found.st_mtime_ns
            self._settled_at = now + SETTLE_SECS
        if now < self._settled_at:
            self._check_names()
        elif self._tables_looked_ns != self._changed_ns and now >= self._tables_at:
            self._tables_looked_ns, self._tables_at = self._changed_ns, now + TABLES_SECS
            self._check_tables()
        return found

    def tables_on_disk(self) -> set[int]:
        """The numbers of all table files, in use or not. Raises like `HeldFolder.check`."""
        super().check()
        return _numbers(_TABLE, self._names())

    def _names(self) -> set[str]:
        try:
            return set(os.listdir(self.directory))
        except OSError as error:
            raise StorageFailed(f"reading {self.directory} failed: {error}") from error

    def _check_tables(self) -> None:
        used = self._tables()
        missing = used - _numbers(_TABLE, self._names())
        # A compaction may have replaced some meanwhile.
        missing = missing and missing & self._tables()
        if missing:
            raise StorageFailed(
                f"{len(missing)} of {len(used)} tables of {self.directory} were deleted while they"
                " were in use"
            )

    def _check_names(self) -> None:
        names = self._names()
        for name in self._fixed:
            if name not in names:
                raise StorageFailed(f"{self.directory / name} was deleted while it was in use")
        # LevelDB replaces the write-ahead file by a newer one, and deletes the old one later.
        newest = max(_numbers(_WRITE_AHEAD, names), default=0)
        if newest < self._write_ahead or not newest:
            raise StorageFailed(
                f"the newest write-ahead file of {self.directory} was deleted while it was in use"
            )
        self._write_ahead = newest


def _numbers(pattern: re.Pattern[str], names: Collection[str]) -> set[int]:
    return {int(match[1]) for match in map(pattern.match, names) if match}
