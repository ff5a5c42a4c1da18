"""Slow work on the disk beside the driver: gives back space, searches for silent damage and for
deleted keys that slow scans down.

It runs in a thread of its own at a low pace. LevelDB works outside the interpreter lock.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import structlog

from cluster.replication.core import Core
from cluster.replication.disk_space import LOOK_SECS, DiskSpace
from cluster.replication.log.checkpoint import SHORT_TAIL_SIZE, TAIL_SIZE
from cluster.storage.errors import DataDamaged, StorageError
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore

log = structlog.get_logger(__name__)

# L3: all data is read once a day: one table (2 MiB) at a time, with a pause after each.
SCRUB_INTERVAL_SECS = 86_400.0
# The first scrub comes sooner, because a node that is restarted every day would never run one.
SCRUB_FIRST_SECS = 3_600.0
SCRUB_PAUSE_SECS = 0.05
# How often the state is asked whether a scan was slow, and the pause between steps of a search.
SEARCH_INTERVAL_SECS = 0.25
SEARCH_PAUSE_SECS = 0.005
# After a read that failed.
SEARCH_RETRY_SECS = 60.0
# L7: after a pass of compaction a node rests this many times as long as the pass has worked, and at
# least `REST_SECS`. So small states are compacted soon, and large ones every `compact_secs`.
REST_FACTOR = 100
REST_SECS = 30.0
# The longest rest below the reserve.
URGENT_REST_SECS = 3.0
# Steps compete with the loop for the interpreter. So above the reserve, each is followed by a pause
# that is this many times as long.
PAUSE_FACTOR = 3
# Between two batches that delete dropped entries of the log.
DELETE_PAUSE_SECS = 0.01


class Upkeep:
    """Compacts at least every `compact_secs` (None: never), scrubs once a day, and searches for
    gaps."""

    def __init__(self, core: Core, space: DiskSpace, compact_secs: float | None) -> None:
        self._core = core
        self._space = space
        self._compact_secs = compact_secs
        self._executor = ThreadPoolExecutor(1, "upkeep")
        self._stuck: set[LogStore | StateStore] = set()  # their last pass failed, mostly for room

    async def run(self) -> None:
        """Until cancelled. Raises DataDamaged, and StorageFailed if the folder must be reopened."""
        duties = [asyncio.create_task(self._scrub_daily()), asyncio.create_task(self._search())]
        if self._compact_secs is not None and self._core.raft.applies:
            duties.append(asyncio.create_task(self._compact_regularly(self._compact_secs)))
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
                # A database must not be closed during a compaction, even if this is cancelled
                # twice.
                self._executor.shutdown(wait=True)

    async def _compact_regularly(self, interval_secs: float) -> None:
        loop, space, work_secs = asyncio.get_running_loop(), self._space, 0.0
        ended_at, urgent_until, refused_count = loop.time(), 0.0, 0
        while True:
            await asyncio.sleep(min(interval_secs, LOOK_SECS))
            rest_secs = max(work_secs * REST_FACTOR, REST_SECS)
            if space.refused_count != refused_count:
                refused_count = space.refused_count
                urgent_until = loop.time() + REST_SECS  # a deletion may go on above the reserve
            if loop.time() < urgent_until:
                rest_secs = min(work_secs, URGENT_REST_SECS)
            if loop.time() + LOOK_SECS / 2 < ended_at + min(rest_secs, interval_secs):
                continue
            # The log is first: it needs little room, and makes room for the state.
            await self._delete_entries()
            try:
                work_secs = await self._compact(self._core.log)
                if loop.time() >= space.compact_after:
                    work_secs += await self._compact(self._core.state)
            except DataDamaged as damage:
                self._core.on_damage(damage)
                return
            ended_at = loop.time()
            log.debug("compacted", secs=round(work_secs, 3))

    async def _delete_entries(self) -> None:
        core, journal = self._core, self._core.raft.journal
        if self._space.refusal is not None:
            core.shorten_log(SHORT_TAIL_SIZE if self._stuck else TAIL_SIZE)
        first = journal.first_index
        while 0 < core.log.lowest_index < first and len(journal):
            journal.delete_dropped()
            core.driver.wake()
            await asyncio.sleep(DELETE_PAUSE_SECS)

    async def _compact(self, store: LogStore | StateStore) -> float:
        """One pass. Returns how long its steps took."""
        loop, space, work_secs = asyncio.get_running_loop(), self._space, 0.0
        steps = store.compactor.steps(space.free)
        try:
            is_done: bool | None = False
            while not is_done:
                began = loop.time()
                is_done = await loop.run_in_executor(self._executor, next, steps, True)
                secs = loop.time() - began
                work_secs += secs
                if space.refusal is None:
                    await asyncio.sleep(min(secs * PAUSE_FACTOR, LOOK_SECS))
            self._stuck.discard(store)
        except (StorageError, OSError) as error:
            if isinstance(error, DataDamaged) or (isinstance(error, StorageError) and store.failed):
                raise
            if store not in self._stuck:
                self._stuck.add(store)
                log.warning(
                    "the data folder could not be compacted; this will be retried. Check the disk",
                    error=str(error),
                )
        finally:
            if store is self._core.state and (store.failed or self._core.log.failed):
                space.compact_after = loop.time() + REST_SECS
        return work_secs

    async def _search(self) -> None:
        loop, state = asyncio.get_running_loop(), self._core.state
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
                        if not await loop.run_in_executor(self._executor, next, tables, None):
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
                pause_secs = SCRUB_FIRST_SECS
