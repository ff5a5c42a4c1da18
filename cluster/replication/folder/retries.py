"""Retries work on a failing disk, with exponential backoff."""

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

import structlog

from cluster.storage.errors import FolderGone, StorageFailed

# The name of a logger appears in its lines, so all parts of the keeper share one name.
log = structlog.get_logger("cluster.replication.keeper")

# The first and the longest pause before the disk is tried again.
REOPEN_SECS = (0.2, 1.0)
# After a disk has worked for this long, the pauses are short again.
RECOVERED_SECS = 30.0
# How often the log repeats that the disk still fails in the same way.
REPEAT_WARNING_SECS = 60.0


class DiskRetries:
    """Paces the attempts to reopen the data folder.

    - `on_error`: called with the error of each failed attempt. It may raise to end the retries.
    """

    def __init__(self, on_error: Callable[[StorageFailed], None]) -> None:
        self._on_error = on_error
        first_pause_secs = REOPEN_SECS[0]
        self._pause_secs = first_pause_secs
        self._reopened_at = 0.0  # when the folder was last reopened after a failure
        self.folder_gone = False  # whether the last attempt to open the folder did not find it

    async def pause_before_reopening(self) -> None:
        """Pauses after a failure. The pause is short if the disk has worked for a while."""
        if asyncio.get_running_loop().time() - self._reopened_at > RECOVERED_SECS:
            first_pause_secs = REOPEN_SECS[0]
            self._pause_secs = first_pause_secs
        # The pause also grows if the folder opens each time but later writes keep failing.
        await self._pause()

    def note_reopened(self) -> None:
        """Records that the disk works again."""
        self._reopened_at = asyncio.get_running_loop().time()

    async def until_done(self, step: Callable[[], object], *, is_start: bool = False) -> Any:
        """Retries a step that uses the disk until it succeeds, and returns its result.

        With `is_start`, errors that need an operator are raised, such as a missing permission.
        """
        logged_error = ""
        logged_at = 0.0
        while True:
            try:
                result = step()
                if isawaitable(result):
                    result = await result
                self.folder_gone = False
                return result
            except StorageFailed as error:
                if is_start and not error.may_pass:
                    raise
                self.folder_gone = isinstance(error, FolderGone)
                self._on_error(error)
                now = asyncio.get_running_loop().time()
                if str(error) != logged_error or now - logged_at >= REPEAT_WARNING_SECS:
                    logged_error = str(error)
                    logged_at = now
                    log.warning(
                        "the disk still fails; the node will retry. Check free space and the disk",
                        error=logged_error,
                    )
            await self._pause()

    async def _pause(self) -> None:
        await asyncio.sleep(self._pause_secs)
        longest_pause_secs = REOPEN_SECS[1]
        self._pause_secs = min(self._pause_secs * 2, longest_pause_secs)
