"""Submits tasks with random payloads, and later drains them to show that none is lost."""

import asyncio
import os
import zlib
from collections.abc import Iterable
from functools import partial

from chaos.history import Call
from chaos.live.actors import until_answered
from taskq import AsyncClient, AsyncWorkerSession, ClaimedTask
from taskq.client.identifier import new_task_id
from taskq.client.worker_session import completed, failed
from taskq.errors import TaskqError

PRODUCER_COUNT = 16
WORKER_COUNT = 4
CLAIM_COUNT = 10
LEASE_SECS = 300.0


class BulkLoad:
    """Remembers the checksum of every acknowledged task, until `drain` has seen that task."""

    def __init__(self) -> None:
        self.acknowledged_count = 0
        self.acknowledged_bytes = 0
        self._checksums: dict[bytes, int] = {}
        self._damaged_count = 0

    async def submit(self, client: AsyncClient, queue: str, size: int, name: str = "") -> bytes:
        """Submits one task, and returns its id. Raises TaskqError."""
        task_id = new_task_id()
        payload = os.urandom(size)
        await client.submit(queue, payload, name=name, task_id=task_id)
        self._acknowledge(task_id, zlib.crc32(payload), size)
        return task_id

    def add_probes(self, calls: Iterable[Call]) -> None:
        """Expects the acknowledged tasks of a `Probe`, too."""
        for call in calls:
            if call.ok:
                self._acknowledge(
                    bytes.fromhex(call.args["id"]), call.args["crc"], call.args["size"]
                )

    def _acknowledge(self, task_id: bytes, checksum: int, size: int) -> None:
        self._checksums[task_id] = checksum
        self.acknowledged_count += 1
        self.acknowledged_bytes += size

    async def fill(
        self, client: AsyncClient, queue: str, size: int, count: int
    ) -> TaskqError | None:
        """Submits `count` tasks, but stops at the first error, and returns it."""
        numbers = iter(range(count))
        errors: list[TaskqError] = []

        async def produce() -> None:
            while not errors and next(numbers, None) is not None:
                try:
                    await self.submit(client, queue, size)
                except TaskqError as error:
                    errors.append(error)

        await asyncio.gather(*(produce() for _ in range(PRODUCER_COUNT)))
        return errors[0] if errors else None

    async def fail_all(self, client: AsyncClient, queue: str) -> None:
        """Makes dead letters of a queue's ready tasks."""
        session = await _register(client)
        while tasks := await _claim(session, [queue]):
            await session.complete_many([failed(task, "broken", retry=False) for task in tasks])
        await session.deregister()

    async def drain(self, client: AsyncClient, queues: list[str]) -> list[str]:
        """Completes all ready tasks of these queues. Describes the lost and the damaged ones."""

        async def work() -> None:
            session = await _register(client)
            while tasks := await _claim(session, queues):
                for task in tasks:
                    # A submit whose outcome was unknown has no checksum here.
                    checksum = self._checksums.pop(task.task_id, None)
                    self._damaged_count += checksum not in (None, zlib.crc32(task.payload))
                await session.complete_many([completed(task) for task in tasks])
            await session.deregister()

        await asyncio.gather(*(work() for _ in range(WORKER_COUNT)))
        states = (await client.stats()).states
        counts = {
            "acknowledged tasks are lost": len(self._checksums),
            "payloads are damaged": self._damaged_count,
            "tasks have not completed": sum(states.values()) - states["completed"],
        }
        return [f"drain: {count} {what}" for what, count in counts.items() if count]


async def _register(client: AsyncClient) -> AsyncWorkerSession:
    session = client.worker(heartbeat_interval=LEASE_SECS)
    await until_answered(session.register)
    return session


async def _claim(session: AsyncWorkerSession, queues: list[str]) -> list[ClaimedTask]:
    return await until_answered(partial(session.claim, queues, CLAIM_COUNT, lease=LEASE_SECS))
