"""A worker missed its heartbeats once. It is known again as it had registered.

When it dies, its task comes back as soon as before."""

import asyncio
import time

import pytest

from chaos.live.cluster import LiveCluster
from taskq import AsyncClient
from taskq import commands as c
from taskq.results import TaskState, WorkerView

WORKER = b"w" * 16
INTERVAL_MS = 500


async def known(client: AsyncClient) -> list[WorkerView]:
    page = await client.call(c.ListWorkers())
    return [WorkerView(*one) for one in page.workers]


@pytest.mark.parametrize("leader_dies", [False, True])
@pytest.mark.slow
async def test_its_task_comes_back_as_soon_as_before(
    cluster: LiveCluster, leader_dies: bool
) -> None:
    """Messages are sent as by a client that registers once and never again."""
    async with AsyncClient(cluster.url, timeout=30) as client:
        await client.call(c.RegisterWorker(WORKER, "host:1", 4, INTERVAL_MS))
        async with asyncio.timeout(20):
            while await known(client):  # noqa: ASYNC110  # the cluster notices it by itself
                await asyncio.sleep(0.05)
        leader = await cluster.leader()
        if leader_dies:
            cluster.kill(leader)
        await client.call(c.Heartbeat(WORKER, [], 1))
        (worker,) = await known(client)
        assert (worker.name, worker.concurrency) == ("host:1", 4)

        handle = await client.submit("dying", b"x")
        claimed = await client.call(c.ClaimTask(WORKER, 1, 1, ["dying"]))
        assert len(claimed.tasks) == 1
        held_since = time.monotonic()
        async with asyncio.timeout(20):
            while (await handle.status()).state != TaskState.READY:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        assert time.monotonic() - held_since < 10, "half of the default: it was 30 s"
        await handle.cancel()
    if leader_dies:
        cluster.start([leader])
        await cluster.whole()
