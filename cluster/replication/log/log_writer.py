"""Writes the Raft log to disk in a separate thread, one synced batch at a time.

With `durability: interval`, clients do not wait for the sync. Entries count as stored immediately,
and are synced after the interval. A new term, a vote or a truncation is always synced without
delay.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from cluster.replication.links.write_thread import Writer
from cluster.replication.log.journal import LogJournal
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from taskq.limits import MIB

# A write is allowed one extra second per `_SLOWEST_RATE` bytes before it counts as overdue.
_SLOWEST_RATE = MIB
_ALLOWANCE_SECS_MAX = 10


class LogWriter:
    """Writes the journal's pending changes, and reports when they are on disk.

    - `interval_secs`: how long an acknowledged entry may stay unsynced; 0 with `durability: fsync`.
    - `on_flushed`: called when a batch is on disk.
    - `on_failure`: called with the error of a failed write. The owner must not write again.
    - `wake`: asks the owner to call `begin` soon.
    """

    def __init__(
        self,
        journal: LogJournal,
        store: LogStore,
        executor: Writer,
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
        self.writing = False  # true until the event loop has handled the write's result
        self._is_thread_writing = False  # true only until the write returns in its thread
        self._settled: asyncio.Event | None = None  # `settle` waits for this event
        self._begun_at = 0.0  # when the latest write began
        self._size = 0  # bytes of the entries in the latest write
        self._previous_size = 0  # bytes of the entries in the write before it
        self.written_count = 0
        self._has_failed = False
        self._interval_over = True  # whether the sync interval has passed since the last write

    @property
    def busy(self) -> bool:
        """Whether an entry that is proposed now would have to wait for the current write."""
        # With a sync interval, entries count as stored without waiting for any write.
        return self.writing and not self._interval_secs

    def stuck_secs(self) -> float:
        """Returns how long the current write has been running, or 0 if there is none.

        A finished write does not count, even if a busy event loop has not handled its result yet.
        """
        return self._loop.time() - self._begun_at if self._is_thread_writing else 0.0

    def overdue_secs(self) -> float:
        """Returns `stuck_secs` minus the time that large entries may take on a healthy disk.

        The previous write's size counts too. Large entries fill LevelDB's buffer, and the next
        write must wait until LevelDB has emptied that buffer in the background.
        """
        size = self._size + self._previous_size
        allowance = min(size // _SLOWEST_RATE, _ALLOWANCE_SECS_MAX)
        return max(self.stuck_secs() - allowance, 0.0)

    def begin(self) -> None:
        """Writes the pending batch, unless another one is being written."""
        journal = self._journal
        if not journal.dirty:
            return
        if self._interval_secs and journal.only_entries:
            # Clients do not wait for the sync. The entries count as stored, and are synced later.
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
        self._is_thread_writing = True
        self._executor.submit(partial(self._write, batch, last_index))

    def _write(self, batch: LogBatch, last_index: int) -> None:
        """Writes a batch, and passes the outcome to the event loop. Runs in the executor."""
        failure = None
        try:
            self._store.write(batch)
        except Exception as error:  # noqa: BLE001  # handed to the loop
            failure = error
        self._is_thread_writing = False
        self._loop.call_soon_threadsafe(self._written, failure, last_index)

    def hurry(self) -> None:
        """Ends the sync interval, so that waiting entries are written now."""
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
            self._has_failed = True
            self._on_failure(error)
            return
        self._journal.flushed(last_index)
        self._on_flushed()

    async def settle(self) -> None:
        """Waits for the current write, whether it succeeds or fails."""
        if self.writing:
            self._settled = asyncio.Event()
            await self._settled.wait()

    async def finish(self) -> None:
        """Writes the pending changes and waits for that, unless a write has failed."""
        await self.settle()
        if not self._has_failed:
            self._interval_over = True
            self.begin()
            await self.settle()

    @property
    def is_finished(self) -> bool:
        """Whether the whole log is on disk."""
        journal = self._journal
        return not self._has_failed and journal.synced_index == journal.last_index

    def close(self) -> None:
        """Waits for the current write and stops the executor.

        Call this before closing the store.
        """
        self._executor.shutdown()
