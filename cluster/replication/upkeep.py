"""Slow work on the disk beside the driver: gives back space, searches for silent damage and for
deleted keys that slow scans down.

It runs in a thread of its own at a low pace. LevelDB works outside the interpreter lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import structlog

from cluster.replication.core import Core
from cluster.storage.errors import DataDamaged, StorageError
from taskq.machine.flow.records import KEY_DUE
from taskq.machine.maps import memory as maps
from taskq.machine.records import keys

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

# Families whose keys are deleted from the front, because they are ordered by time, place or id.
_DRAINED = (
    keys.READY,
    keys.DUE_ELAPSED,
    keys.DUE_WALL,
    keys.WAITING,
    keys.TTL,
    keys.CLAIM,
    keys.FINISHED,
    keys.DEAD,
    keys.FORGOTTEN,
    keys.FORGOTTEN_TOGETHER,
    keys.FORGET_DUE,
    KEY_DUE,
    keys.TASK,
    keys.BUNDLE,
    keys.PAYLOAD,
    keys.RESULT,
    keys.ATTEMPT,
    maps.DUE,
    maps.DUE_EVICTABLE,
)


def compaction(core: Core) -> Iterator[int]:
    """Gives back the space of dropped log entries and of emptied ranges of the state. Each step
    blocks, and the node can stop between two steps.

    Only ranges before the first remaining key are compacted (L7): the rest would be rewritten for
    nothing.
    """
    yield from core.log.compaction()
    yield from core.state.compaction(_DRAINED)


class Upkeep:
    """Compacts every `compact_secs` (None: never), scrubs once a day, and searches for gaps."""

    def __init__(self, core: Core, compact_secs: float | None) -> None:
        self._core = core
        self._compact_secs = compact_secs
        self._executor = ThreadPoolExecutor(1, "upkeep")
        self.compactions = 0

    async def run(self) -> None:
        """Until cancelled. Raises DataDamaged when the scrub finds damage."""
        duties = [asyncio.create_task(self._scrub_daily()), asyncio.create_task(self._search())]
        if self._compact_secs is not None:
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
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(interval_secs)
            started, steps = loop.time(), compaction(self._core)
            try:
                while await loop.run_in_executor(self._executor, next, steps, None) is not None:
                    pass
            except DataDamaged:
                raise
            except StorageError as error:
                log.warning(
                    "the data folder could not be compacted; this will be retried. Check the disk",
                    error=str(error),
                )
                continue
            self.compactions += 1
            log.debug("compacted", secs=round(loop.time() - started, 3))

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
