"""Runs the background maintenance of the two LevelDB databases: the Raft log and the state.

- *Compaction* frees the disk space of deleted records (rule L7 in `cluster/DESIGN.md`). It also
  empties the state's wasteful volumes, and deletes the unused ones.
- *Erasure* removes the data that users have deleted from all files (`erasure.py`).
- The *scrub* reads all data to detect silent corruption (rule L3).
- The *gap search* finds ranges of deleted keys, so that scans can skip them.

The work runs slowly, in its own thread. LevelDB releases the interpreter lock while it works.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Executor
from itertools import chain
from typing import Any

import structlog

from cluster.replication.core import Core
from cluster.replication.disk_space import LOOK_SECS, DiskSpace
from cluster.replication.erasure import Eraser
from cluster.replication.log.checkpoint import SHORT_TAIL_SIZE, TAIL_SIZE
from cluster.storage.errors import DataDamaged, StorageError, Unreadable
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore

log = structlog.get_logger(__name__)

# The scrub runs once a day. It reads one table (2 MiB) at a time, with a pause after each.
SCRUB_INTERVAL_SECS = 86_400.0
# The delay before the first scrub, and before retrying a failed scrub. It is less than a day,
# because a node that is restarted daily would otherwise never scrub.
SCRUB_FIRST_SECS = 3_600.0
SCRUB_PAUSE_SECS = 0.05
# How often to check whether a slow scan calls for a gap search.
SEARCH_INTERVAL_SECS = 0.25
# The pause between two steps of a gap search.
SEARCH_PAUSE_SECS = 0.005
# The pause after a gap search has failed to read the disk.
SEARCH_RETRY_SECS = 60.0
# A *rest* is the time between two compactions. It lasts this many times as long as the last
# compaction took, so small states are compacted often.
REST_FACTOR = 100
# The shortest normal rest. A lower `compact_secs` (see `Upkeep`) overrides it.
REST_SECS = 30.0
# The longest rest while the disk is nearly full.
URGENT_REST_SECS = 3.0
# How long the rests stay that short after the disk was last found nearly full.
_URGENT_PERIOD_SECS = REST_SECS
# How long the state is not compacted after a store has failed during the state's compaction.
_COMPACTION_RETRY_SECS = REST_SECS
# Compaction competes with the event loop for the interpreter lock. So each step is followed by a
# pause of this multiple of its duration, unless the disk is nearly full.
PAUSE_FACTOR = 3
# The pause between two batches that delete old log entries.
DELETE_PAUSE_SECS = 0.01


class Upkeep:
    """Runs compaction, erasure, the scrub and the gap search on an open data folder.

    - `compact_secs`: the longest interval between compactions. None disables them, and erasure.
    - `executor`: runs one step at a time. `run` shuts it down.
    - `wall`: returns the system time in seconds.
    """

    def __init__(
        self,
        core: Core,
        space: DiskSpace,
        compact_secs: float | None,
        executor: Executor,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._core = core
        self._space = space
        self._compact_secs = compact_secs
        self._executor = executor
        # The stores whose last compaction failed, usually for lack of space.
        self._stuck: set[LogStore | StateStore] = set()
        self._eraser = Eraser(
            core,
            space,
            executor,
            wall=wall,
            run_step=self._run_step,
            delete_entries=self._delete_entries,
        )

    async def run(self) -> None:
        """Runs the maintenance until it is cancelled.

        Raises `DataDamaged` if it finds corruption, and `StorageFailed` if the folder must be
        reopened.
        """
        duties = [asyncio.create_task(duty) for duty in self._duties()]
        try:
            await asyncio.gather(*duties)
        finally:
            for duty in duties:
                duty.cancel()
            try:
                await asyncio.gather(*duties, return_exceptions=True)
                loop = asyncio.get_running_loop()
                await loop.run_in_executor(None, self._executor.shutdown)
            finally:
                # A second cancellation can interrupt the waits above. So also wait here, blocking,
                # because a database must not be closed during a compaction.
                self._executor.shutdown(wait=True)

    def _duties(self) -> list[Coroutine[Any, Any, None]]:
        """Returns the work to run. A node that runs with a damaged state has none.

        Each duty would find the damage again. The folder would then be reopened, which interrupts
        the members that need this node's log.
        """
        if not self._core.raft.applies:
            return []
        duties = [self._scrub_daily(), self._search(), self._delete_volumes()]
        if self._compact_secs is not None:
            duties += [self._compact_regularly(self._compact_secs), self._eraser.run()]
        return duties

    async def _compact_regularly(self, interval_secs: float) -> None:
        """Compacts both databases repeatedly, and more often while the disk is nearly full."""
        loop = asyncio.get_running_loop()
        space = self._space
        work_secs = 0.0
        ended_at = loop.time()
        urgent_until = 0.0
        seen_refused_count = 0
        while True:
            await asyncio.sleep(min(interval_secs, LOOK_SECS))
            rest_secs = max(work_secs * REST_FACTOR, REST_SECS)
            # `space.refused_count` rises whenever a check of the disk finds too little free space.
            if space.refused_count != seen_refused_count:
                seen_refused_count = space.refused_count
                # The disk is nearly full. Keep compacting often for a while, because a large
                # deletion may still be in progress after the first space has been freed.
                urgent_until = loop.time() + _URGENT_PERIOD_SECS
            if loop.time() < urgent_until:
                rest_secs = min(work_secs, URGENT_REST_SECS)
            due_at = ended_at + min(rest_secs, interval_secs)
            # This loop wakes every `LOOK_SECS`. Compact at the wake-up that is nearest to `due_at`.
            if loop.time() + LOOK_SECS / 2 < due_at:
                continue
            # Start with the log. Compacting it needs little space, and frees space for the state.
            await self._delete_entries()
            try:
                raft_log = self._core.log
                work_secs = await self._compact(raft_log, raft_log.compactor.steps(space.free))
                if loop.time() >= space.compact_after:
                    work_secs += await self._compact(self._core.state, self._state_steps())
            except DataDamaged as damage:
                self._core.on_damage(damage)  # the next pass runs if the keeper keeps the data
            ended_at = loop.time()
            log.debug("compacted", secs=round(work_secs, 3))

    def _state_steps(self) -> Iterator[None]:
        """Returns the steps of a pass over the state. Volumes come first: they need less space."""
        state = self._core.state
        free = self._space.free
        is_urgent = self._space.refusal is not None
        return chain(state.reclaimer.steps(free, is_urgent=is_urgent), state.compactor.steps(free))

    async def _delete_volumes(self) -> None:
        """Deletes unused volumes between the compactions, if they take much space."""
        state = self._core.state
        while True:
            await asyncio.sleep(LOOK_SECS)
            if state.reclaimer.wants_deletion(self._space.free_bytes):
                await self._compact(state, state.reclaimer.deletion_steps(self._space.free))

    async def _delete_entries(self) -> None:
        """Deletes the entries that the log no longer needs from the disk, in batches."""
        core = self._core
        journal = self._core.raft.journal
        if self._space.refusal is not None:
            # The disk is nearly full, so keep only the log's tail, which lagging members need.
            # After a failed compaction, keep an even shorter tail.
            core.shorten_log(SHORT_TAIL_SIZE if self._stuck else TAIL_SIZE)
        first_used_index = journal.first_index
        # `lowest_index` is the oldest entry that is still on disk, or 0 if there is none.
        # Each iteration requests one batch of deletions, which the driver writes.
        while 0 < core.log.lowest_index < first_used_index and len(journal):
            journal.delete_dropped()
            core.driver.wake()
            await asyncio.sleep(DELETE_PAUSE_SECS)

    async def _compact(self, store: LogStore | StateStore, steps: Iterator[None]) -> float:
        """Runs the steps that compact a store. Returns the seconds spent, not counting pauses."""
        loop = asyncio.get_running_loop()
        space = self._space
        work_secs = 0.0
        try:
            is_done = False
            while not is_done:
                is_done, secs = await self._run_step(steps)
                work_secs += secs
            self._stuck.discard(store)
        except (StorageError, OSError) as error:
            must_reopen = isinstance(error, StorageError) and store.failed
            if isinstance(error, DataDamaged) or must_reopen:
                raise
            self._report_unreadable(error)
            if store not in self._stuck:
                self._stuck.add(store)
                log.warning(
                    "the data folder could not be compacted; this will be retried. Check the disk",
                    error=str(error),
                )
        finally:
            if store is self._core.state:
                has_any_store_failed = store.failed or self._core.log.failed
                if has_any_store_failed:
                    # The compaction may have filled the disk, so do not repeat it immediately.
                    space.compact_after = loop.time() + _COMPACTION_RETRY_SECS
        return work_secs

    async def _run_step(self, steps: Iterator[None]) -> tuple[bool, float]:
        """Runs one step and pauses. Returns whether none was left, and the seconds of work."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        # Each step yields None. After the last step, `next` returns its default, True.
        is_done = await loop.run_in_executor(self._executor, next, steps, True)
        secs = loop.time() - began
        if self._space.refusal is None:
            await asyncio.sleep(min(secs * PAUSE_FACTOR, LOOK_SECS))
        return bool(is_done), secs

    async def _search(self) -> None:
        """Runs the gap search whenever a slow scan has requested it."""
        loop = asyncio.get_running_loop()
        state = self._core.state
        while True:
            try:
                while state.wants_search:
                    await loop.run_in_executor(self._executor, state.search_gaps)
                    await asyncio.sleep(SEARCH_PAUSE_SECS)
            except DataDamaged:
                raise
            except StorageError as error:
                log.warning(
                    "the scan for deleted keys stopped, because the disk could not be read. It"
                    " will be retried in a minute. Check the disk",
                    error=str(error),
                )
                self._report_unreadable(error)
                await asyncio.sleep(SEARCH_RETRY_SECS)
            await asyncio.sleep(SEARCH_INTERVAL_SECS)

    async def _scrub_daily(self) -> None:
        loop = asyncio.get_running_loop()
        pause_secs = SCRUB_FIRST_SECS
        while True:
            await asyncio.sleep(pause_secs)
            pause_secs = SCRUB_INTERVAL_SECS
            try:
                for store in (self._core.log, self._core.state):
                    tables = store.scrub()
                    while True:
                        checked = await loop.run_in_executor(self._executor, next, tables, None)
                        if not checked:  # there are no more files
                            break
                        await asyncio.sleep(SCRUB_PAUSE_SECS)
            except DataDamaged:
                raise
            except StorageError as error:
                # The data could not be read, which does not show that it is damaged.
                log.warning(
                    "the daily check of all data stopped, because the disk could not be read. It"
                    " will be retried in an hour. Check the disk",
                    error=str(error),
                )
                self._report_unreadable(error)
                pause_secs = SCRUB_FIRST_SECS

    def _report_unreadable(self, error: Exception) -> None:
        """Passes a failed read to the keeper, which finds out whether the error lasts."""
        if isinstance(error, Unreadable):
            self._core.on_damage(error)
