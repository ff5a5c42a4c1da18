"""Writes the state machine's changes to disk in the background, about once a second.

Changes are written only after their entries are synced in the Raft log. After a write, the log may
drop old entries that the state now includes. The replication driver calls `begin` in every
iteration of its loop.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

import structlog

from cluster.replication.log.checkpoint import Checkpoints
from cluster.replication.log.journal import LogJournal
from cluster.replication.state.applier import WRITE_BEHIND_SECS, Applier
from cluster.storage.errors import StorageError

log = structlog.get_logger(__name__)

# A write first builds its batch in Python, and then waits for the disk. Building is assumed to take
# at most this long. That is the time for a full batch while the event loop competes for the GIL.
BUILD_SECS = 0.4


class StateWriter:
    """Decides when to write the applied changes, and runs one write at a time in `executor`.

    - `on_written()`: is called once for each successful write.
    - `on_failure(error)`: is called if a write fails. No further write may be started.
    """

    def __init__(
        self,
        applier: Applier,
        journal: LogJournal,
        checkpoints: Checkpoints,
        executor: Executor,
        *,
        on_written: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._applier = applier
        self._journal = journal
        self._checkpoints = checkpoints
        self._executor = executor
        self._on_written = on_written
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        # A prepared write: the log index that must be synced first, and the function that writes.
        self._frozen: tuple[int, Callable[[], None]] | None = None
        # When the latest write was prepared. The age of newer changes is counted from this time,
        # so `begin` also resets it while there is nothing to write.
        self._prepared_at = self._loop.time()
        self.write: asyncio.Future[None] | None = None  # the write in progress
        self.written_count = 0  # the number of writes that have ended

    def begin(self) -> None:
        """Starts a write if the changes are large or old enough, and none is in progress."""
        if self.write is not None:
            return
        applier = self._applier
        if self._frozen is None:
            now = self._loop.time()
            if not applier.unwritten:
                # Idle time must not count as age, or the next entry would trigger a write at once.
                self._prepared_at = now
                return
            is_old = now - self._prepared_at >= WRITE_BEHIND_SECS * applier.write_delay_factor
            if not (is_old or applier.wants_write):
                return
            self._prepared_at = now
            self._frozen = (applier.index, applier.begin_write())
        index, write = self._frozen
        # The state on disk must never be ahead of the synced log. With the durability setting
        # `interval`, entries are applied before they are synced, so the write may have to wait.
        if self._journal.synced_index < index:
            return
        self.write = self._loop.run_in_executor(self._executor, write)
        self._frozen = None
        self.write.add_done_callback(self._written)

    def has_just_begun(self) -> bool:
        """Returns whether a write is probably still building its batch, which needs the GIL."""
        return self.write is not None and self._loop.time() < self._prepared_at + BUILD_SECS

    def stuck_secs(self) -> float:
        """Returns the seconds since the current write began, or 0 if none is in progress."""
        return 0.0 if self.write is None else self._loop.time() - self._prepared_at

    def _written(self, future: asyncio.Future[None]) -> None:
        """Handles the end of a write, and shortens the log if that is due."""
        self.write = None
        self.written_count += 1
        error = future.exception()
        if error is not None:
            self._on_failure(error)
            return
        self._applier.end_write()
        now = self._loop.time()
        first_kept_index = self._checkpoints.due(now, self._journal, self._applier.written_index)
        if first_kept_index is not None:
            self._journal.drop_below(first_kept_index)
        self._on_written()

    async def finish(self) -> None:
        """Writes the remaining changes during a clean shutdown.

        Call it after the log was flushed, and while no write is in progress. Changes are skipped if
        their entries are still not synced, which can happen with the durability setting `interval`.
        """
        applier = self._applier
        try:
            if self._frozen is not None and not await self._finish(*self._frozen):
                return
            if applier.unwritten and applier.index <= self._journal.synced_index:
                await self._finish(applier.index, applier.begin_write())
        except StorageError as error:
            log.error(
                "the state could not be written while the node stopped. Nothing is lost: the next"
                " start reads it from the log. Check the disk",
                error=str(error),
            )

    async def _finish(self, index: int, write: Callable[[], None]) -> bool:
        """Runs `write` if the log is synced up to `index`. Returns whether it ran."""
        if index > self._journal.synced_index:
            return False
        await self._loop.run_in_executor(self._executor, write)
        self._applier.end_write()
        return True

    def close(self) -> None:
        """Waits for the current write: a database must not be closed while it is written to."""
        self._executor.shutdown(wait=True)
