"""Writes the state to disk after the log, and lets the log drop entries that the state includes.

It writes about once a second (`WRITE_BEHIND_SECS`), in an executor of its own. The driver calls
`begin` once per round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

import structlog

from cluster.replication.log.checkpoint import Checkpoints
from cluster.replication.log.journal import LogJournal
from cluster.replication.state.applier import WRITE_BEHIND_SECS, Applier
from cluster.storage.errors import StorageError

log = structlog.get_logger(__name__)

# A write that takes longer than this is waiting for the disk. Seconds.
BUILD_SECS = 0.15


class StateWriter:
    """Decides when the applied changes are written, and has one write under way at most.

    `on_written()`: the state was written. The log may have dropped entries.
    `on_failure(error)`: a write failed, and nothing is written any more.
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
        # A frozen layer of the state, and the index that the log must hold before it is written.
        self._frozen: tuple[int, Callable[[], None]] | None = None
        self._written_at = self._loop.time()
        self.write: asyncio.Future[None] | None = None  # under way
        self.written_count = 0

    def begin(self) -> None:
        """Writes the changes if there are enough or they are old enough, unless a write is under
        way."""
        if self.write is not None:
            return
        applier = self._applier
        if self._frozen is None:
            now = self._loop.time()
            if not applier.unwritten:
                self._written_at = now  # a burst after a pause is not written at its first entry
                return
            is_old = now - self._written_at >= WRITE_BEHIND_SECS * applier.write_delay_factor
            if not (is_old or applier.wants_write):
                return
            self._written_at = now
            self._frozen = (applier.index, applier.begin_write())
        index, write = self._frozen
        # The state must never be ahead of the synced log. With durability `interval` and load the
        # applied index always is, so a frozen layer waits until the log has caught up.
        if self._journal.synced_index < index:
            return
        self.write = self._loop.run_in_executor(self._executor, write)
        self._frozen = None
        self.write.add_done_callback(self._written)

    def has_just_begun(self) -> bool:
        """Whether a write probably still builds its batch, which takes the interpreter lock."""
        return self.write is not None and self._loop.time() < self._written_at + BUILD_SECS

    def stuck_secs(self) -> float:
        """Seconds since the current write began, or 0 if no write is in progress."""
        return 0.0 if self.write is None else self._loop.time() - self._written_at

    def _written(self, future: asyncio.Future[None]) -> None:
        self.write = None
        self.written_count += 1
        error = future.exception()
        if error is not None:
            self._on_failure(error)
            return
        self._applier.end_write()
        now, written = self._loop.time(), self._applier.written_index
        start = self._checkpoints.due(now, self._journal, written)
        if start is not None:
            self._journal.drop_below(start)
        self._on_written()

    async def finish(self) -> None:
        """The last writes of a clean stop, after the log was flushed. Entries that the log has not
        flushed are not written here either: with durability `interval` there may be some. No other
        write is under way."""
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
        if index > self._journal.synced_index:
            return False
        await self._loop.run_in_executor(self._executor, write)
        self._applier.end_write()
        return True

    def close(self) -> None:
        """Waits for the current write: a database must not be closed while it is written to."""
        self._executor.shutdown(wait=True)
