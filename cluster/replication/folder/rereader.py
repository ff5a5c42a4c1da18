"""Repeats a read that has failed or returned wrong data, so that no verdict rests on one read.

Storage behind a network can fail for minutes, on all members at once, and lose nothing. A bad
sector gives the same error. Only time tells the two apart.
"""

import asyncio
import errno

import structlog

from cluster.replication.folder.retries import REPEAT_WARNING_SECS
from cluster.replication.links.environment import Environment
from cluster.storage.errors import DataDamaged, StorageError, Unreadable

# The name of a logger appears in its lines, so all parts of the keeper share one name.
log = structlog.get_logger("cluster.replication.keeper")

# Data counts as damaged once its reads have ended in input/output errors for this long.
UNREADABLE_SECS = 900.0


class Rereader:
    """Follows one bad read until it succeeds, or until its data is replaced."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.error: DataDamaged | Unreadable | None = None  # the read's latest error
        self._failing_since = 0.0
        self._logged_at = 0.0

    def follow(self, error: DataDamaged | Unreadable) -> None:
        """Begins to follow the read that raised `error`, instead of any earlier one."""
        self.error = error
        self._failing_since = asyncio.get_running_loop().time()
        self._logged_at = self._failing_since

    def verdict(self) -> DataDamaged | None:
        """Returns the damage that the reads so far have shown, or None."""
        error = self.error
        if not isinstance(error, Unreadable):
            return error
        failing_secs = asyncio.get_running_loop().time() - self._failing_since
        is_bad_sector = error.errno == errno.EIO and failing_secs >= UNREADABLE_SECS
        return error.as_damage() if is_bad_sector else None

    async def has_passed(self) -> bool:
        """Repeats the read in another thread, and returns whether its error has passed."""
        error = self.error
        if error is None or error.read_again is None:
            return False
        new_error: StorageError | None = None
        try:
            await self._environment.aside(error.read_again)
        except StorageError as raised:
            new_error = raised
        if error is not self.error:
            return False  # another read is being followed by now
        # The device answers again if it reports that the file is missing, which it may rightly be
        # by now. If the data is needed, its next read finds the damage.
        has_answered = isinstance(error, Unreadable) and isinstance(new_error, DataDamaged)
        if new_error is None or has_answered:
            log.warning("the error of the disk has passed; nothing was lost", error=str(error))
            return True
        if isinstance(error, Unreadable) and isinstance(new_error, Unreadable):
            self._note_unreadable(new_error)
        return False

    def _note_unreadable(self, error: Unreadable) -> None:
        now = asyncio.get_running_loop().time()
        self.error = error
        if error.errno != errno.EIO:
            self._failing_since = now  # other errors say nothing about the sector
        if now - self._logged_at >= REPEAT_WARNING_SECS:
            self._logged_at = now
            log.error("data on disk is still unreadable. Check the disk", error=str(error))
