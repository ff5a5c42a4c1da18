"""Detects that a folder, or a database file in it, has disappeared while in use.

Writes and syncs to an open file still succeed after its folder was deleted, moved, unmounted or
hidden by another mount. The next start would not find that data. So the folder's path is checked
after each synced write, before the write is acknowledged.

The check normally costs one `stat`. The folder is listed only when its modification time shows that
a file was added or deleted.
"""

import os
import re
import time
from collections.abc import Callable, Collection
from pathlib import Path

from cluster.storage.errors import FolderGone, StorageFailed

# The kernel's clock for modification times ticks only every 1 to 10 ms, so a second change within
# one tick leaves the time unchanged. For this many seconds after a change, every check therefore
# lists the folder.
SETTLE_SECS = 0.05
# O_PATH opens a folder without reading or locking it. macOS does not have this flag.
_NAME_ONLY = getattr(os, "O_PATH", os.O_RDONLY)
# The minimum time between checks for missing table files. A large database has thousands of tables.
TABLES_SECS = 10.0
_WRITE_AHEAD = re.compile(r"^(\d+)\.log$")
_TABLE = re.compile(r"^(\d+)\.(?:ldb|sst)$")


class HeldFolder:
    """Remembers a folder's inode, to check later that the same folder is still at its path.

    The folder is kept open until `release`, so that its inode number cannot be reused. The
    constructor raises OSError if the folder cannot be opened.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = os.fsencode(directory)  # converted once, not for each write
        self._fd = os.open(directory, _NAME_ONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        stat = os.fstat(self._fd)
        self._identity = stat.st_dev, stat.st_ino

    def check(self) -> os.stat_result:
        """Checks that the folder is still at its path, and returns the result of `stat`.

        Raises FolderGone if it is not, and StorageFailed if the check itself fails.
        """
        try:
            stat = os.stat(self._path)
        except FileNotFoundError, NotADirectoryError:
            raise FolderGone(self.directory, "it was deleted, moved or unmounted") from None
        except OSError as error:
            raise StorageFailed(f"accessing {self.directory} failed: {error}") from error
        if (stat.st_dev, stat.st_ino) != self._identity:
            raise FolderGone(self.directory, "it was replaced by another folder")
        return stat

    def release(self) -> None:
        """Closes the folder. A second call does nothing."""
        if self._fd >= 0:
            fd = self._fd
            self._fd = -1
            os.close(fd)


class HeldDatabase(HeldFolder):
    """The folder of an open LevelDB database. Also checks the files needed to reopen it.

    `tables` is a function that returns the numbers of the table files in use.
    """

    def __init__(self, directory: Path, tables: Callable[[], set[int]]) -> None:
        super().__init__(directory)
        self._tables = tables
        self._next_table_check_at = 0.0  # the earliest time for the next check of the tables
        self._table_check_mtime_ns = 0  # the folder's modification time at the last such check
        # The file CURRENT, and the manifest that it names. LevelDB creates both while opening.
        self._required_names = ("CURRENT", (directory / "CURRENT").read_text("ascii").strip())
        self._mtime_ns = 0  # the folder's last known modification time
        self._settled_at = 0.0  # until this time, every check lists the folder
        self._write_ahead = 0  # the number of the newest write-ahead file seen so far

    def check(self) -> os.stat_result:
        """Like `HeldFolder.check`. Also raises StorageFailed if a file is missing."""
        stat = super().check()
        now = time.monotonic()
        if stat.st_mtime_ns != self._mtime_ns:
            self._mtime_ns = stat.st_mtime_ns
            self._settled_at = now + SETTLE_SECS
        if now < self._settled_at:
            self._check_names()
        elif self._table_check_mtime_ns != self._mtime_ns and now >= self._next_table_check_at:
            # The folder has changed since the tables were last checked, and a check is due.
            self._table_check_mtime_ns = self._mtime_ns
            self._next_table_check_at = now + TABLES_SECS
            self._check_tables()
        return stat

    def tables_on_disk(self) -> set[int]:
        """Returns the numbers of all table files, including unused ones. Raises StorageFailed."""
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
        if missing:
            # Ignore tables that a compaction has replaced in the meantime.
            missing = missing & self._tables()
        if missing:
            raise StorageFailed(
                f"{len(missing)} of {len(used)} tables of {self.directory} were deleted while they"
                " were in use"
            )

    def _check_names(self) -> None:
        # Read this before the listing, during which another thread's check may see a newer file.
        seen_before = self._write_ahead
        names = self._names()
        for name in self._required_names:
            if name not in names:
                raise StorageFailed(f"{self.directory / name} was deleted while it was in use")
        # LevelDB deletes a write-ahead file only after creating a newer one, so the highest
        # number never decreases. `newest` is 0 if no write-ahead file exists.
        newest = max(_numbers(_WRITE_AHEAD, names), default=0)
        if newest < seen_before or not newest:
            raise StorageFailed(
                f"the newest write-ahead file of {self.directory} was deleted while it was in use"
            )
        self._write_ahead = newest


def _numbers(pattern: re.Pattern[str], names: Collection[str]) -> set[int]:
    return {int(match[1]) for match in map(pattern.match, names) if match}
