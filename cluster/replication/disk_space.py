"""Checks once a second that the data folder exists and has free space (L6).

The free space is also checked after each MiB of entries. If it is below the reserve, the broker
refuses commands that need more space: submits, redrives and large results. Completions, releases,
heartbeats, expiry and retention go on and use the reserve, so that the queues drain.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from cluster.storage.errors import StorageFailed
from taskq.errors import ErrorCode, Refusal, refuse

log = structlog.get_logger(__name__)

LOOK_SECS = 1.0
# Large payloads could use up the whole reserve within a second. So the space is also checked after
# this many bytes.
LOOK_BYTES = 1 << 20
RETRY_MS = 5_000
# Commands that need space are accepted again when the free space is the reserve times this. So the
# broker does not switch back and forth.
HYSTERESIS = 1.05


class DiskSpace:
    """Knows whether the disk has room for the state to grow.

    `refusal`: the answer to commands that need space, or None.

    `free()`: free bytes.
    `check()`: raises StorageFailed if the folder is gone. An idle node would not notice it.
    `on_failure(error)`: gets that error.
    `owed()`: bytes that were accepted and are not written yet. They count as used.
    `merge_size()`: bytes that LevelDB's next merge needs. They stay free even if the reserve is
    smaller: a database that cannot merge accepts no writes, not even deletions.
    """

    def __init__(
        self,
        free: Callable[[], int],
        reserve_bytes: int,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        self.free = free
        self._check = check
        self.on_failure: Callable[[StorageFailed], None] = lambda _: None
        self._reserve_bytes = reserve_bytes
        self.owed: Callable[[], int] = lambda: 0
        self.merge_size: Callable[[], int] = lambda: 0
        self._task: asyncio.Task[None] | None = None
        self._unreadable = ""  # why the free space could not be read last time
        self.free_bytes = 0
        self.refused_count = 0  # checks that ended with a refusal
        # The state is not compacted before this loop time, because that has filled the disk.
        self.compact_after = 0.0
        self.refusal: Refusal | None = None

    def start(self) -> None:
        """Checks now, and then once a second."""
        self.look()
        self._task = asyncio.create_task(self._watch())

    async def stop(self) -> None:
        """Ends the checks."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def look(self) -> None:
        """Reads the free space and sets `refusal`."""
        try:
            self.free_bytes = self.free()
        except OSError as error:
            if str(error) != self._unreadable:
                self._unreadable = str(error)
                log.warning(
                    "the free disk space cannot be read; the last value is used. Check that the"
                    " data folder is mounted",
                    error=str(error),
                )
            return
        self._unreadable = ""
        left = max(self.free_bytes - self.owed(), 0)
        needed = max(self._reserve_bytes, self.merge_size())
        if left < needed and self.refusal is None:
            what = f"less than the reserve of {needed} (persistence.disk_reserve_bytes)"
            if left >= self._reserve_bytes:
                what = f"less than the {needed} that are needed to compact the data"
            text = f"the disk has {left} bytes left, {what}"
            self.refusal = refuse(ErrorCode.DISK_FULL, text, RETRY_MS)
            log.error(
                "the disk is nearly full: submits and large results are refused. Free some space,"
                " or let the workers drain the queues",
                free_bytes=self.free_bytes,
                reserve_bytes=needed,
            )
        elif self.refusal is not None and left >= needed * HYSTERESIS:
            self.refusal = None
            log.warning(
                "the disk has enough free space again: all requests are accepted",
                free_bytes=self.free_bytes,
            )
        self.refused_count += self.refusal is not None

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(LOOK_SECS)
            self.look()
            try:
                self._check()
            except StorageFailed as error:
                self.on_failure(error)
