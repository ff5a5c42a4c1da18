"""Writes the log to disk: one synced batch at a time, in an executor of its own.

With `durability: interval` clients do not wait for the sync. Entries count as held at once, and are
synced after the interval. Term, vote and truncation are always waited for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial

from cluster.replication.log.journal import LogJournal
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from taskq.limits import MIB

# A write may take a second longer for each so many bytes, up to a limit.
_SLOWEST_RATE = MIB
_ALLOWANCE_SECS_MAX = 10


class LogWriter:
    """Takes the journal's pending changes to the disk, and says when they are there.

    `interval_secs`: 0 for durability `fsync`, else how long an acknowledged entry may wait for the
    disk.
    `on_flushed()`: a batch is on disk.
    `on_failure(error)`: a write failed, and nothing is written any more.
    `wake()`: a round of the driver is due.
    """

    def __init__(
        self,
        journal: LogJournal,
        store: LogStore,
        executor: Executor,
        interval_secs: float,
        *,
        on_flushed: Callable[[], None],
        on_failure: Callable[[BaseException], None],
        wake: Callable[[], None],
    ) -> None:
        self._journal = journal
        self._store = store
        self._executor = executor
        self._interval_secs = interval_secs
        self._on_flushed = on_flushed
        self._on_failure = on_failure
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self.writing = False  # whether a write is under way
        self._is_at_disk = False  # the same, but the writing thread clears it
        self._settled: asyncio.Event | None = None
        self._begun_at = 0.0
        self._size = 0  # bytes of the entries in the latest write
        self._previous_size = 0  # the same for the write before it
        self.written_count = 0
        self._interval_over = True

    @property
    def busy(self) -> bool:
        """Whether an entry that is proposed now would have to wait for the current write."""
        return self.writing and not self._interval_secs

    def stuck_secs(self) -> float:
        """Seconds since the current write began, or 0 if no write is in progress. A write that
        has returned does not count while a busy loop has yet to learn of it."""
        return self._loop.time() - self._begun_at if self._is_at_disk else 0.0

    def overdue_secs(self) -> float:
        """`stuck_secs`, less the time that large values may take on a healthy disk.

        They fill LevelDB's buffer, and the next write then waits for its only background thread,
        which may be merging tables of the state. Every other member has the same work."""
        size = self._size + self._previous_size
        allowance = min(size // _SLOWEST_RATE, _ALLOWANCE_SECS_MAX)
        return max(self.stuck_secs() - allowance, 0.0)

    def begin(self) -> None:
        """Writes the pending batch, unless another one is being written."""
        journal = self._journal
        if not journal.dirty:
            return
        if self._interval_secs and journal.only_entries:
            # No client waits for these entries: they count as held, and are synced later.
            journal.count_unflushed()
            if not self._interval_over:
                return
        if self.writing:
            return
        if self._interval_secs:
            self._interval_over = False
            self._loop.call_later(self._interval_secs, self._interval_ended)
        self._previous_size = self._size
        self._size = journal.pending_size
        batch, last_index = journal.take_pending()
        self._begun_at = self._loop.time()
        self.writing = True
        self._is_at_disk = True
        self._executor.submit(partial(self._write, batch, last_index))

    def _write(self, batch: LogBatch, last_index: int) -> None:
        """In the executor."""
        failure = None
        try:
            self._store.write(batch)
        except Exception as error:  # noqa: BLE001  # handed to the loop
            failure = error
        self._is_at_disk = False
        self._loop.call_soon_threadsafe(self._written, failure, last_index)

    def hurry(self) -> None:
        """Ends the interval now."""
        self._interval_over = True
        self._wake()

    def _interval_ended(self) -> None:
        self.hurry()

    def _written(self, error: Exception | None, last_index: int) -> None:
        self.writing = False
        self.written_count += 1
        if self._settled is not None:
            self._settled.set()
        if error is not None:
            self._on_failure(error)
            return
        self._journal.flushed(last_index)
        self._on_flushed()

    async def settle(self) -> None:
        """Waits for the current write, whether it succeeds or fails."""
        if self.writing:
            self._settled = asyncio.Event()
            await self._settled.wait()

    def close(self) -> None:
        """Waits for the current write: a database must not be closed while it is written to."""
        self._executor.shutdown()
