"""Two clients that only wait, one for tasks and one for results: they tell when such calls resume.

They send nothing else, so no failed submit shows them that their node has lost its leadership. A
third client submits one task at a time, and completes it when the first has claimed it.
"""

from __future__ import annotations

import asyncio
import time

from chaos.history import Final
from chaos.live.readout import leave_out
from taskq import AsyncClient

QUEUE = "waiting-probe"
TIMEOUT_SECS = 60.0
# Each task is delayed by this time, so that a fault almost always finds both calls waiting.
DELAY_SECS = 0.1


class WaitingProbe:
    """Keeps a claim and a read waiting at `url`, between `start` and `stop`.

    `feeder` is the third client. It should be busy, so that it is the first to find a new leader.
    """

    def __init__(self, url: str, feeder: AsyncClient) -> None:
        self._feeder = feeder
        self._claimer = AsyncClient(url, timeout=TIMEOUT_SECS, name="claiming probe")
        self._reader = AsyncClient(url, timeout=TIMEOUT_SECS, name="reading probe")
        self._running: asyncio.Task[None] | None = None
        self._stopping = False
        self._tokens: list[int] = []
        self.claimed: list[float] = []  # when claims were answered, on the monotonic clock
        self.read: list[float] = []  # when results arrived

    def start(self) -> None:
        """Submits the first task at once."""
        self._running = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Waits for the present task's result. Raises the error that ended the probe early."""
        assert self._running is not None
        self._stopping = True
        await self._running
        await self._claimer.close()
        await self._reader.close()

    def leave_out(self, final: Final) -> None:
        """Takes the probe's tasks out of a read-out, because the history does not have them."""
        leave_out(final, QUEUE, self._tokens)

    async def _run(self) -> None:
        claiming = self._claimer.worker()
        completing = self._feeder.worker()
        while not self._stopping:
            handle = await self._feeder.submit(QUEUE, delay=DELAY_SECS)
            result = asyncio.create_task(self._reader.task(handle.id).result(timeout=TIMEOUT_SECS))
            (task,) = await claiming.claim([QUEUE], wait=TIMEOUT_SECS)
            self.claimed.append(time.monotonic())
            self._tokens.append(task.token)
            await completing.complete(task, b"")
            await result
            self.read.append(time.monotonic())
