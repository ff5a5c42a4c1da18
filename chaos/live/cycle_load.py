"""Submits, claims and completes tasks of one size, at full speed or at a given rate."""

import asyncio
import os
import time
from functools import partial

from chaos.live.actors import check, until_answered
from taskq import AsyncClient, TaskState
from taskq.client.identifier import new_task_id
from taskq.client.worker_session import completed
from taskq.commands import SubmitTask

QUEUE = "cycles"
TICK_SECS = 0.01
# After a stall, the producer makes up for at most this much time.
ARREARS_SECS_MAX = 2.0
CLAIM_WAIT_SECS = 1.0
LEASE_SECS = 60.0
TIMEOUT_SECS = 60.0


class CycleLoad:
    """Runs from the start of an `async with` block to its end.

    At most `unfinished_max` tasks are submitted but not completed, which bounds the load. Each of
    the `worker_count` workers claims up to `claim_count` tasks at a time. `rate` is in tasks per
    second. While it is None, only `unfinished_max` limits the producer.
    """

    def __init__(
        self, url: str, *, size: int, unfinished_max: int, worker_count: int, claim_count: int
    ) -> None:
        self.rate: float | None = None
        self.completed_count = 0
        self._producer = AsyncClient(url, timeout=TIMEOUT_SECS, name="producer")
        self._consumer = AsyncClient(url, timeout=TIMEOUT_SECS, name="consumer")
        # LevelDB would compress a repetitive payload.
        self._payload = os.urandom(size)
        self._unfinished_max = unfinished_max
        self._worker_count = worker_count
        self._claim_count = claim_count
        self._submitted_count = 0
        self._submit_error: BaseException | None = None
        self._actors: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> CycleLoad:
        self._actors = [asyncio.create_task(self._work()) for _ in range(self._worker_count)]
        self._actors.append(asyncio.create_task(self._produce()))
        return self

    async def __aexit__(self, *_: object) -> None:
        for actor in self._actors:
            actor.cancel()
        await asyncio.gather(*self._actors, return_exceptions=True)
        await self._producer.close()
        await self._consumer.close()

    def check(self) -> None:
        """Raises AssertionError if a request has failed."""
        check(self._actors)

    async def measure_rate(self, secs: float) -> float:
        """Returns the completions per second during the next `secs`."""
        started_at = time.monotonic()
        count_before = self.completed_count
        await asyncio.sleep(secs)
        self.check()
        return (self.completed_count - count_before) / (time.monotonic() - started_at)

    async def _produce(self) -> None:
        due_count = 0.0
        last_tick = time.monotonic()
        while self._submit_error is None:
            await asyncio.sleep(TICK_SECS)
            now = time.monotonic()
            count = self._unfinished_max - (self._submitted_count - self.completed_count)
            if self.rate is not None:
                due_count += self.rate * (now - last_tick)
                due_count = min(due_count, max(1.0, self.rate * ARREARS_SECS_MAX))
                count = min(count, int(due_count))
                due_count -= count
            last_tick = now
            self._submitted_count += count
            for _ in range(count):
                reply = self._producer.send(SubmitTask(new_task_id(), QUEUE, "", self._payload))
                reply.add_done_callback(self._note_error)
        raise self._submit_error

    def _note_error(self, reply: asyncio.Future[object]) -> None:
        if not reply.cancelled() and reply.exception() is not None:
            self._submit_error = reply.exception()

    async def _work(self) -> None:
        session = self._consumer.worker(heartbeat_interval=LEASE_SECS)
        await session.register()
        claim = partial(
            session.claim, [QUEUE], self._claim_count, wait=CLAIM_WAIT_SECS, lease=LEASE_SECS
        )
        while True:
            tasks = await until_answered(claim)
            if tasks:
                replies = await session.complete_many([completed(task) for task in tasks])
                self.completed_count += replies.count(TaskState.COMPLETED)
