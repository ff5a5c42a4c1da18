"""Fills a backlog, and then submits and completes equally many tasks, in taskq or in a peer."""

import asyncio
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Protocol

from bench.peers.jetstream import Stream
from bench.peers.loads import Figures
from bench.peers.ours import check_answers
from bench.peers.rabbitmq import Channel
from bench.speed.ledger import Ledger
from bench.speed.shapes import BATCH_COUNT, CLAIM_COUNT, LOOP_COUNT, Task, Traffic
from taskq import AsyncClient, TaskSpec
from taskq.client.worker_session import completed

TIMEOUT_SECS = 60
_RESULT = b"r" * 100
_CLAIM_WAIT_SECS = 5
_PROBE_PAUSE_SECS = 0.01


class Target(Protocol):
    """The system under load."""

    ledger: Ledger

    def connected(self) -> AbstractAsyncContextManager[None]:
        """Opens the connections for `submit` and `complete`."""

    async def submit(self, tasks: Sequence[Task]) -> None:
        """Returns when the system has acknowledged all tasks."""

    async def complete(self, queues: Sequence[str]) -> None:
        """Claims from each queue once, and completes those tasks."""

    async def count(self) -> Figures:
        """Returns the system's own counts, to be recorded with a turn."""


async def fill(target: Target, traffic: Traffic, count: int) -> Figures:
    """Submits at least `count` tasks."""
    batches = range(traffic.shape.fill_batch_count)
    async with target.connected():
        began = time.monotonic()
        while target.ledger.waiting < count:
            await asyncio.gather(*(target.submit(traffic.next_batch()) for _ in batches))
        return {"rate": target.ledger.waiting / (time.monotonic() - began)}


async def work(target: Target, traffic: Traffic, secs: float) -> Figures:
    """Runs the load for about `secs`. Returns the count and rate of completed tasks."""

    async def loop(until: float) -> None:
        while time.monotonic() < until:
            await target.submit(traffic.next_batch())
            await target.complete(traffic.next_claims())

    completed_before = target.ledger.completed
    async with target.connected():
        began = time.monotonic()
        async with asyncio.timeout(secs + 3 * TIMEOUT_SECS):
            await asyncio.gather(*(loop(began + secs) for _ in range(LOOP_COUNT)))
        count = target.ledger.completed - completed_before
        return {"count": count, "rate": count / (time.monotonic() - began)}


class Taskq:
    """A `Target` with one connection."""

    def __init__(self, url: str) -> None:
        self.ledger = Ledger()
        self._url = url

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        async with AsyncClient(self._url, timeout=TIMEOUT_SECS) as client:
            await client.ping()
            self._client = client
            self._session = client.worker(concurrency=LOOP_COUNT * BATCH_COUNT)
            yield
            await self._session.deregister()

    async def submit(self, tasks: Sequence[Task]) -> None:
        await self._client.submit_many(map(_spec_of, tasks))
        self.ledger.submitted += len(tasks)

    async def complete(self, queues: Sequence[str]) -> None:
        claims = await asyncio.gather(
            *(self._session.claim([queue], CLAIM_COUNT, wait=_CLAIM_WAIT_SECS) for queue in queues)
        )
        outcomes = [completed(task, _RESULT) for tasks in claims for task in tasks]
        check_answers(await self._session.complete_many(outcomes))
        self.ledger.completed += len(outcomes)

    async def count(self) -> Figures:
        """Raises RuntimeError unless every acknowledged task is accounted for."""
        async with AsyncClient(self._url, timeout=TIMEOUT_SECS) as client:
            stats = await client.stats()
        self.ledger.check(stats)
        return {
            "ready": stats.states["ready"],
            "leased": stats.states["leased"],
            "term": stats.term,
        }

    async def probe(self, secs: float) -> Figures:
        """Submits one task at a time on a connection of its own. Returns the longest wait."""
        longest_secs = 0.0
        async with AsyncClient(self._url, timeout=TIMEOUT_SECS) as client:
            await client.ping()
            until = time.monotonic() + secs
            while time.monotonic() < until:
                began = time.monotonic()
                await client.submit("probe", b"", task_id=uuid.uuid4())
                longest_secs = max(longest_secs, time.monotonic() - began)
                self.ledger.submitted += 1
                await asyncio.sleep(_PROBE_PAUSE_SECS)
        return {"longest_submit_ms": longest_secs * 1000}


def _spec_of(task: Task) -> TaskSpec:
    if task.has_uuid4:
        return TaskSpec(queue=task.queue, payload=task.payload, task_id=uuid.uuid4())
    return TaskSpec(queue=task.queue, payload=task.payload)


class Peer:
    """A `Target` for RabbitMQ or NATS. Each queue has a connection to the node that leads it."""

    def __init__(
        self,
        connect: Callable[[str, str], Awaitable[Channel | Stream]],
        address: str,
        queues: Sequence[str],
    ) -> None:
        self.ledger = Ledger()
        self._connect = connect
        self._address = address
        self._queues = queues
        self._leaders: dict[str, str] = {}
        self._connections: dict[str, Channel | Stream] = {}

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for queue in self._queues:
                if queue not in self._leaders:
                    await self._create(queue)
                self._connections[queue] = await self._connect(self._leaders[queue], queue)
                stack.push_async_callback(self._connections[queue].close)
            yield

    async def _create(self, queue: str) -> None:
        connection = await self._connect(self._address, queue)
        self._leaders[queue] = await connection.create()
        await connection.close()

    async def submit(self, tasks: Sequence[Task]) -> None:
        payloads = defaultdict(list)
        for task in tasks:
            payloads[task.queue].append(task.payload)
        await asyncio.gather(
            *(self._connections[queue].submit_each(payloads[queue]) for queue in payloads)
        )
        self.ledger.submitted += len(tasks)

    async def complete(self, queues: Sequence[str]) -> None:
        await asyncio.gather(*(self._connections[queue].take(CLAIM_COUNT) for queue in queues))
        self.ledger.completed += CLAIM_COUNT * len(queues)

    async def count(self) -> Figures:
        async with self.connected():
            ready = sum([await queue.count_waiting() for queue in self._connections.values()])
        return {"ready": ready, "unaccounted": self.ledger.waiting - ready}
