"""One client follows more results, streams and keys than fit on a connection."""

import asyncio
import gc
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import taskq
from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq import AsyncClient, TaskCancelled
from taskq.client.calls.call import Call
from taskq.client.network.address import Address
from taskq.testing import Broker
from tests.integration.probes import asked
from tests.nodes import serving_node
from tests.waiting import until_async

pytestmark = pytest.mark.slow

COUNT = 1_200  # three connections
Read = Callable[[AsyncClient, Any], Awaitable[Any]]


@pytest.fixture(autouse=True)
def _long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """No place becomes free by itself while a test runs."""
    monkeypatch.setattr("taskq.client.result.RESULT_WAIT_SECONDS", 300)
    monkeypatch.setattr("taskq.client.output.WAIT_SECONDS", 300)


async def result(client: AsyncClient, task_id: Any) -> None:
    with pytest.raises(TaskCancelled):
        await client.result(task_id)


async def stream(client: AsyncClient, task_id: Any) -> None:
    assert [item async for item in client.task(task_id).stream(progress=True)] == []


async def key(client: AsyncClient, task_id: Any) -> None:
    assert await client.maps["readers"].get(str(task_id), wait=300) is not None


async def until_gauge(node: LiveNode, name: str, wanted: int) -> None:
    async def has_value() -> bool:
        _, page = await asked(node.addresses()["monitoring"], "/metrics", timeout_secs=30)
        (value,) = [line.split()[1] for line in page.splitlines() if line.startswith(f"{name} ")]
        return float(value) == wanted

    await until_async(has_value, f"{name} is {wanted}", within_secs=60)


@asynccontextmanager
async def readers(
    client: AsyncClient, read: Read, count: int = COUNT
) -> AsyncIterator[tuple[Any, list[asyncio.Future[Any]]]]:
    """The id of a task that waits, and its readers. They are cancelled at the end."""
    task_id = (await client.submit("idle")).id
    waiting = [asyncio.ensure_future(read(client, task_id)) for _ in range(count)]
    try:
        yield task_id, waiting
    finally:
        for one in waiting:
            one.cancel()
        await asyncio.wait(waiting)
        waiting.clear()


async def ended(client: AsyncClient) -> Any:
    task = await client.submit("ended")
    await task.cancel()
    return task.id


@pytest.mark.parametrize("read", [result, stream, key])
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_they_hold_up_nothing_and_leave_nothing(
    cluster: LiveCluster, read: Read, role: str
) -> None:
    leader = cluster.nodes[await cluster.leader()]
    node = next(one for one in cluster.nodes.values() if (one is leader) == (role == "leader"))
    async with AsyncClient(node.url) as client:
        client.channel = client.channel.to_node(Address(node.host, node.port), 30)
        async with readers(client, read):
            await until_gauge(leader, "tq_parked_queries", COUNT)
            stored = await ended(client)
            await client.maps["readers"].set(str(stored), b"x")
            await read(client, stored)
            await client.submit(str(stored))
            assert await client.worker().claim([str(stored)], wait=300)
        await until_gauge(leader, "tq_parked_queries", 0)
        await until_gauge(node, "tq_forwarded_open", 0)


async def test_the_client_keeps_nothing_of_cancelled_reads(cluster: LiveCluster) -> None:
    def call_count() -> int:
        gc.collect()
        return sum(type(one) is Call for one in gc.get_objects())

    leader, before = cluster.nodes[await cluster.leader()], call_count()
    app = taskq.App(leader.url)

    async def of_app(_: AsyncClient, task_id: Any) -> None:
        await app.async_handle(task_id)

    with app:
        async with AsyncClient(leader.url) as client, readers(client, of_app):
            await until_gauge(leader, "tq_parked_queries", COUNT)
        await until_gauge(leader, "tq_parked_queries", 0)
        await until_gauge(leader, "tq_connections", 1)
        assert call_count() < before + 10


async def test_ten_thousand_outlast_the_leader(cluster: LiveCluster) -> None:
    leader = await cluster.leader()
    async with AsyncClient(cluster.url) as client, readers(client, stream, 10_000) as (task, all_):
        await until_gauge(cluster.nodes[leader], "tq_parked_queries", 10_000)
        cluster.kill(leader)
        await stream(client, await ended(client))
        await client.cancel(task)
        await asyncio.gather(*all_)
    cluster.start([leader])
    await cluster.whole()


async def test_a_full_node_prefers_other_clients_and_the_reader_says_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with serving_node(tmp_path, {"broker.max_connections": 3}) as node:
        async with AsyncClient(node.url) as client, readers(client, result) as (task, all_):
            await until_gauge(node, "tq_parked_queries", COUNT)
            async with AsyncClient(node.url) as other:
                while "max_connections" not in caplog.text:
                    await other.ping()
                    await asyncio.sleep(0.05)
                await result(client, await ended(client))
            await until_gauge(node, "tq_parked_queries", COUNT)
            await client.cancel(task)
            await asyncio.gather(*all_)
    assert len(caplog.records) == 1


async def test_on_the_test_broker() -> None:
    with Broker() as broker:
        async with broker.async_client() as client, readers(client, result, 5_100):
            await result(client, await ended(client))
