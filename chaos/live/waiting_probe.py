"""Measures how soon waiting calls resume after a change of leader.

One client only waits for tasks, and another only waits for results. They send nothing else, so no
failed submit can tell them that the leader has changed. A third client makes all other calls. The
two waiting clients use separate queues, so they do not delay each other.
"""

import asyncio
import time

from chaos.history import Final
from chaos.live.readout import leave_out
from taskq import AsyncClient, OutcomeUnknown, QueueFull
from taskq.client.identifier import new_task_id

CLAIMS_QUEUE = "probe-claims"
RESULTS_QUEUE = "probe-results"
TIMEOUT_SECS = 60.0
# Each task is delayed by this time, so that a fault almost always finds both calls waiting.
DELAY_SECS = 0.1
RETRY_SECS = 0.01


class WaitingProbe:
    """Keeps a claim and a read waiting at `url`, between `start` and `stop`.

    `feeder` is the third client. It should be busy, so that it is the first to find a new leader.
    """

    def __init__(self, url: str, feeder: AsyncClient) -> None:
        self._feeder = feeder
        self._claimer = AsyncClient(url, timeout=TIMEOUT_SECS, name="claiming probe")
        self._reader = AsyncClient(url, timeout=TIMEOUT_SECS, name="reading probe")
        self._running: list[asyncio.Task[None]] = []
        self._stopping = False
        self._tokens: list[int] = []
        self.claimed: list[float] = []  # when claims were answered, on the monotonic clock
        self.read: list[float] = []  # when results arrived

    def start(self) -> None:
        """Submits the first tasks at once."""
        self._running.append(asyncio.create_task(self._wait_for_tasks()))
        self._running.append(asyncio.create_task(self._wait_for_results()))

    async def stop(self) -> None:
        """Waits for the present tasks. Raises the error that ended the probe early."""
        self._stopping = True
        await asyncio.gather(*self._running)
        await self._claimer.close()
        await self._reader.close()

    def leave_out(self, final: Final) -> None:
        """Takes the probe's tasks out of a read-out, because the history does not have them."""
        leave_out(final, CLAIMS_QUEUE, self._tokens)
        leave_out(final, RESULTS_QUEUE, [])

    async def _submit(self, queue: str) -> bytes:
        """Submits a delayed task, and returns its id. Tries again while the disk is full."""
        task_id = new_task_id()
        while True:
            try:
                await self._feeder.submit(queue, delay=DELAY_SECS, task_id=task_id)
            except QueueFull, OutcomeUnknown:
                await asyncio.sleep(RETRY_SECS)
            else:
                return task_id

    async def _wait_for_tasks(self) -> None:
        claiming = self._claimer.worker()
        completing = self._feeder.worker()
        while not self._stopping:
            await self._submit(CLAIMS_QUEUE)
            (task,) = await claiming.claim([CLAIMS_QUEUE], wait=TIMEOUT_SECS)
            self.claimed.append(time.monotonic())
            self._tokens.append(task.token)
            await completing.complete(task, b"")

    async def _wait_for_results(self) -> None:
        working = self._feeder.worker()
        while not self._stopping:
            task_id = await self._submit(RESULTS_QUEUE)
            result = asyncio.create_task(self._reader.task(task_id).result(timeout=TIMEOUT_SECS))
            (task,) = await working.claim([RESULTS_QUEUE], wait=TIMEOUT_SECS)
            self._tokens.append(task.token)
            await working.complete(task, b"")
            await result
            self.read.append(time.monotonic())
