"""Runs taskq for the comparison, with three nodes, default settings and the public client."""

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.harness.broker import Cluster
from bench.harness.earlier import cluster_of
from bench.peers.system import HELD_COUNT, NODE_COUNT, System
from bench.peers.tables import SINGLE_CALLS
from taskq import AsyncClient, AsyncWorkerSession, ClaimedTask, TaskqError, TaskSpec
from taskq.client.worker_session import completed
from taskq.commands import TaskResult
from taskq.compiled import BUILD

NAME = "taskq"


def start(stack: ExitStack, settings: Mapping[str, Any]) -> System:
    return system_of(stack.enter_context(Cluster(NODE_COUNT, settings)))


def start_from(stack: ExitStack, name: str, tree: Path) -> System:
    """Nodes that run the sources in this folder. The client is today's."""
    system = system_of(stack.enter_context(cluster_of(tree, NODE_COUNT)))
    return system._replace(name=name, version=build_of(tree))


def build_of(tree: Path) -> str:
    """How the sources in this folder run."""
    code = "from taskq.compiled import BUILD; print(BUILD.is_compiled)"
    said = subprocess.run([sys.executable, "-c", code], cwd=tree, capture_output=True, check=False)
    return "compiled" if said.stdout.strip() == b"True" else "pure"


def system_of(cluster: Cluster) -> System:
    """The first of its `pids` is the leader's."""
    pids = [broker.pid for broker in (cluster.brokers[cluster.leader], *cluster.followers)]
    leader = f"taskq://{cluster.brokers[cluster.leader].address}"
    return System(NAME, "compiled" if BUILD.is_compiled else "pure", leader, Batches.connect, pids)


def with_single_calls(system: System) -> System:
    """The same nodes, used by programs that make no batches."""
    return system._replace(name=SINGLE_CALLS, connect=SingleCalls.connect)


class Batches:
    """A `Connection` that uses `submit_many` and `complete_many`."""

    claim_count = 10  # the default of `broker.max_batch_claim`

    def __init__(self, url: str, queue: str) -> None:
        self._url = url
        self._client = AsyncClient(url)
        self._queue = queue
        self._outcomes: list[TaskResult] = []  # for the next report
        self._report: asyncio.Task[None]

    @classmethod
    async def connect(cls, url: str, queue: str) -> Batches:
        connection = cls(url, queue)
        await connection._client.ping()
        return connection

    async def create(self) -> str:
        await self._client.create_queue(self._queue)
        return self._url

    async def submit(self, payload: bytes, count: int) -> None:
        if count == 1:
            await self._client.submit(self._queue, payload)
        else:
            await self._submit_many(payload, count)

    async def _submit_many(self, payload: bytes, count: int) -> None:
        tasks = [TaskSpec(queue=self._queue, payload=payload) for _ in range(count)]
        await self._client.submit_many(tasks)

    async def work(self, done: Callable[[int], None]) -> None:
        session = self._client.worker(concurrency=HELD_COUNT)
        count = HELD_COUNT // self.claim_count
        try:
            await asyncio.gather(*(self._work_in_turn(session, done) for _ in range(count)))
        finally:
            await session.deregister()

    async def _work_in_turn(self, session: AsyncWorkerSession, done: Callable[[int], None]) -> None:
        """Like `Worker`, and like the workers of the peers, it claims again when its outcomes are
        sent. They are before that claim in the log, so it never holds more than one claim."""
        tasks = await self._claim(session)
        while True:
            # One request for the tasks of all claims that were answered together.
            if not self._outcomes:
                self._report = asyncio.create_task(self._send_outcomes(session, done))
            self._outcomes += map(completed, tasks)
            report = self._report
            tasks = await self._claim(session)
            await report

    def _claim(self, session: AsyncWorkerSession) -> Awaitable[list[ClaimedTask]]:
        return session.claim([self._queue], self.claim_count, wait=20)

    async def _send_outcomes(
        self, session: AsyncWorkerSession, done: Callable[[int], None]
    ) -> None:
        outcomes, self._outcomes = self._outcomes, []
        check_answers(await session.complete_many(outcomes))
        done(len(outcomes))

    async def discard(self) -> None:
        await self._client.purge_queue(self._queue)

    async def close(self) -> None:
        await self._client.close()


class LargeClaims(Batches):
    """For nodes that allow them."""

    claim_count = 100


class SingleCalls(Batches):
    """A `Connection` that awaits `submit` and `complete` in an asyncio task for each task."""

    async def _submit_many(self, payload: bytes, count: int) -> None:
        await asyncio.gather(*(self._client.submit(self._queue, payload) for _ in range(count)))

    async def _work_in_turn(self, session: AsyncWorkerSession, done: Callable[[int], None]) -> None:
        """It claims again when its outcomes are synced."""
        while True:
            tasks = await self._claim(session)
            await asyncio.gather(*map(session.complete, tasks))
            done(len(tasks))


def check_answers(answers: list[Any]) -> None:
    """Raises the first error among the answers to a batch."""
    for answer in answers:
        if isinstance(answer, TaskqError):
            raise answer
