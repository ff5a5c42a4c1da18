"""Checks once a second that the data folder exists and has free space.

The *reserve* is the free space that the broker tries to keep. Below the reserve, it refuses
commands that need more space, such as submits and large results. Commands that finish or delete
tasks are still accepted, so that the queues can drain (rule L6 in `cluster/DESIGN.md`). In a
cluster, a leader below its reserve first tries to hand over (`raft/succession.py`).
"""

import asyncio
from collections.abc import Callable

import structlog

from cluster.storage.errors import StorageFailed
from taskq.errors import ErrorCode, Refusal, refuse

log = structlog.get_logger(__name__)

# The interval between two checks.
LOOK_SECS = 1.0
# Large payloads could use up the whole reserve within a second. So `Replica` also calls `look`
# after this many bytes of log entries.
LOOK_BYTES = 1 << 20
# How long a refused client should wait before it retries.
RETRY_MS = 5_000
# Commands are accepted again once the free space reaches this multiple of the reserve. The margin
# keeps the broker from switching back and forth.
HYSTERESIS = 1.05


class DiskSpace:
    """Tracks whether the disk has enough free space for the data to grow.

    - `free`: returns the number of free bytes.
    - `check`: raises `StorageFailed` if the data folder is gone. An idle node would not notice that
      otherwise.
    """

    def __init__(
        self,
        free: Callable[[], int],
        reserve_bytes: int,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        self.free = free
        self._check = check
        # Called with the error that `check` raises.
        self.on_failure: Callable[[StorageFailed], None] = lambda _: None
        self.on_change: Callable[[], None] = lambda: None  # called when `is_full` changes
        self.on_regular_look: Callable[[], None] = lambda: None  # called once a second
        self.reserve_bytes = reserve_bytes
        # Returns the bytes that were accepted but are not written yet. They count as used.
        self.owed: Callable[[], int] = lambda: 0
        # Returns the bytes that the database (LevelDB) needs to merge its files. That much is kept
        # free even if the reserve is smaller: without merges, LevelDB rejects even deletions.
        self.merge_size: Callable[[], int] = lambda: 0
        self._task: asyncio.Task[None] | None = None
        self._last_read_error = ""  # why the free space could not be read last time
        self.free_bytes = 0
        self.refused_count = 0  # how many checks found too little space
        # The earliest loop time for the next compaction of the task database. `upkeep.py` sets it
        # when a write fails during a compaction, because the compaction may have filled the disk.
        self.compact_after = 0.0
        # The answer to commands that need space, or None while there is enough.
        self.refusal: Refusal | None = None

    def is_full(self) -> bool:
        """Returns whether the disk lacks space, as of the last check."""
        return self.refusal is not None

    def start(self) -> None:
        """Checks the free space now, and then once a second."""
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
            if str(error) != self._last_read_error:
                self._last_read_error = str(error)
                log.warning(
                    "the free disk space cannot be read; the last value is used. Check that the"
                    " data folder is mounted",
                    error=str(error),
                )
            return
        self._last_read_error = ""
        available = max(self.free_bytes - self.owed(), 0)
        needed = max(self.reserve_bytes, self.merge_size())
        if available < needed and self.refusal is None:
            shortage = f"less than the reserve of {needed} (persistence.disk_reserve_bytes)"
            if available >= self.reserve_bytes:
                shortage = f"less than the {needed} that are needed to compact the data"
            text = f"the disk has {available} bytes left, {shortage}"
            self.refusal = refuse(ErrorCode.DISK_FULL, text, RETRY_MS)
            log.error(
                "the disk is nearly full: submits and large results are refused, unless another"
                " member can lead. Free some space, or let the workers drain the queues",
                free_bytes=self.free_bytes,
                reserve_bytes=needed,
            )
            self.on_change()
        elif self.refusal is not None and available >= needed * HYSTERESIS:
            self.refusal = None
            log.warning(
                "the disk has enough free space again: all requests are accepted",
                free_bytes=self.free_bytes,
            )
            self.on_change()
        if self.refusal is not None:
            self.refused_count += 1

    def spare_bytes(self) -> int:
        """Returns the free space above the reserve, as of the last check."""
        return max(self.free_bytes - self.reserve_bytes, 0)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(LOOK_SECS)
            self.look()
            self.on_regular_look()
            try:
                self._check()
            except StorageFailed as error:
                self.on_failure(error)
