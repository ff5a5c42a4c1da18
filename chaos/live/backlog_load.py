"""A workload that keeps a backlog, so that tasks are stored in pages and payloads in volumes.

One queue holds enough idle tasks to make the cluster use pages. Tasks pass through a second queue,
in which each waits for several seconds. Some are released or cancelled, which evicts them from
their pages. Every request is retried until it is answered, so the expected order is known.
"""

import asyncio
import random
from collections import Counter, deque
from functools import partial
from typing import Any
from uuid import uuid4

from chaos.history import Final
from chaos.live.actors import until_answered
from chaos.live.load import RANDOM_ID_SHARE, payload_of
from chaos.live.readout import leave_out
from taskq import AsyncClient
from taskq.client.identifier import new_task_id
from taskq.commands import (
    CancelTask,
    ClaimTask,
    DeregisterWorker,
    Nack,
    RegisterWorker,
    TaskResult,
    TaskResults,
)
from taskq.errors import Refusal
from taskq.machine.store.pages.rows import CLUSTER_READY_MIN
from taskq.messages.flow import Enqueue, NewTask
from taskq.results import ClaimedTask

IDLE_QUEUE = "backlog-idle"
BUSY_QUEUE = "backlog-busy"
# The last few hundred idle tasks get rows, and keep their volume until the load ends.
IDLE_COUNT = CLUSTER_READY_MIN + 300
BUSY_COUNT = 1_000
FILL_BATCH_COUNT = 500
# Each step submits and claims this many tasks, and is followed by a pause.
STEP_COUNT = 10
PAUSE_SECS = 0.1
# The share of steps that release a task, and of those that cancel one.
EVICTION_SHARE = 0.2
WORKER = b"backlog-worker-1"
# Longer than any outage, so each task runs exactly once.
LEASE_MS = 600_000
HEARTBEAT_MS = 3_600_000
REQUEST_SECS = 60.0


def _refusals_in(reply: Any) -> list[Refusal]:
    return [Refusal(*answer) for is_accepted, answer in reply.answers if not is_accepted]


class BacklogLoad:
    """Runs from `start` until `finish`. `seen` counts what has occurred."""

    def __init__(self, url: str, seed: int) -> None:
        self.seen: Counter[str] = Counter()
        self._client = AsyncClient(url, timeout=REQUEST_SECS, name="backlog")
        self._random = random.Random(f"backlog {seed}")
        # The ids of the ready tasks in each queue, in the order in which they must be claimed.
        self._ready: dict[str, deque[bytes]] = {IDLE_QUEUE: deque(), BUSY_QUEUE: deque()}
        self._claim_number = 1
        self._tokens: list[int] = []
        self._violations: list[str] = []
        self._is_over = asyncio.Event()
        self._actor: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Fills both queues, and starts to pass tasks through the busy one."""
        await self._send(RegisterWorker(WORKER, heartbeat_interval_ms=HEARTBEAT_MS))
        for queue, count in ((IDLE_QUEUE, IDLE_COUNT), (BUSY_QUEUE, BUSY_COUNT)):
            while (missing_count := count - len(self._ready[queue])) > 0:
                await self._submit(queue, min(missing_count, FILL_BATCH_COUNT))
        self._actor = asyncio.create_task(self._run())

    async def finish(self) -> list[str]:
        """Completes all tasks, and returns a sentence for each broken promise."""
        async with self._client:
            self._is_over.set()
            if self._actor is not None:
                await self._actor
            await self._drain()
            await self._send(DeregisterWorker(WORKER))
        return [f"backlog: {line}" for line in self._violations]

    def leave_out(self, final: Final) -> None:
        """Takes this load out of a read-out, because the checkers do not know its calls."""
        leave_out(final, IDLE_QUEUE, self._tokens)
        leave_out(final, BUSY_QUEUE, [])

    async def _send(self, request: Any) -> Any:
        return await until_answered(partial(self._client.send, request))

    async def _run(self) -> None:
        while not self._is_over.is_set() and not self._violations:
            await self._submit(BUSY_QUEUE, STEP_COUNT)
            if self._random.random() < EVICTION_SHARE:
                await self._cancel_one()
            tasks = await self._claim(BUSY_QUEUE)
            if tasks and self._random.random() < EVICTION_SHARE:
                await self._release(tasks.pop())
            await self._complete(tasks)
            await asyncio.sleep(PAUSE_SECS)

    async def _drain(self) -> None:
        for queue, ready in self._ready.items():
            while ready and not self._violations:
                await self._complete(await self._claim(queue))

    async def _submit(self, queue: str, count: int) -> None:
        ids = [self._new_id() for _ in range(count)]
        batch = [NewTask(task_id, queue, payload=payload_of(task_id)) for task_id in ids]
        # While the disks are low, a queue may have room only for the small tasks of a batch. An
        # atomic batch is refused as a whole, so sending it again keeps the order.
        await self._send(Enqueue(batch, atomic=True))
        self._ready[queue].extend(ids)

    def _new_id(self) -> bytes:
        return uuid4().bytes if self._random.random() < RANDOM_ID_SHARE else new_task_id()

    async def _claim(self, queue: str) -> list[ClaimedTask]:
        """Claims the next tasks of a queue that is not empty, and checks them."""
        number = self._claim_number
        self._claim_number += 1
        claimed = await self._send(
            ClaimTask(WORKER, number, number, [queue], STEP_COUNT, 0, LEASE_MS)
        )
        tasks = [ClaimedTask(*fields) for fields in claimed.tasks]
        ready = self._ready[queue]
        if not tasks:
            self._violations.append(f"{len(ready)} tasks of {queue} are lost")
        for task in tasks:
            self._tokens.append(task.token)
            if not ready or task.task_id != ready.popleft():
                self._violations.append(f"task {task.task_id.hex()} came out of order")
            if task.payload != payload_of(task.task_id):
                self._violations.append(f"task {task.task_id.hex()} has a wrong payload")
        return tasks

    async def _complete(self, tasks: list[ClaimedTask]) -> None:
        if tasks:
            outcomes = [TaskResult(task.task_id, task.token, True) for task in tasks]
            for refusal in _refusals_in(await self._send(TaskResults(outcomes))):
                self._violations.append(f"an outcome was refused: {refusal}")
            self.seen["backlog completed"] += len(tasks)

    async def _release(self, task: ClaimedTask) -> None:
        await self._send(Nack(task.task_id, task.token))
        self._ready[BUSY_QUEUE].appendleft(task.task_id)
        self.seen["backlog released"] += 1

    async def _cancel_one(self) -> None:
        ready = self._ready[BUSY_QUEUE]
        task_id = self._random.choice(ready)
        await self._send(CancelTask(task_id))
        ready.remove(task_id)
        self.seen["backlog cancelled"] += 1
