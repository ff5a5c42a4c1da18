"""Maps on three nodes, through the clients."""

import asyncio
import re
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from taskq import AsyncClient, Client, InvalidRequest
from taskq.messages.maps import GetKeys


@pytest.mark.slow
async def test_adds_count_once_and_waits_go_on_through_a_killed_leader(
    cluster: LiveCluster,
) -> None:
    async with AsyncClient(cluster.url) as client:
        counters, leader = client.maps["counters"], await cluster.leader()
        waiting = asyncio.create_task(counters.get("done", wait=600))
        reading = asyncio.create_task(anext(client.maps["log"].pairs(wait=600)))
        sums: list[int] = []

        async def count() -> None:
            for _ in range(20):
                sums.append(await counters.add("n"))
                if len(sums) == 300:
                    cluster.kill(leader)

        await asyncio.gather(*(count() for _ in range(50)))
        assert sorted(sums) == list(range(1, 1001))
        await counters.set("done", b"yes")
        key = await client.maps["log"].append(b"line")
        assert await waiting == b"yes"
        assert (await reading)[:2] == (key, b"line")
    cluster.start([leader])
    await cluster.whole()


async def test_a_follower_passes_a_wait_on_and_a_ttl_ends(cluster: LiveCluster) -> None:
    follower = min(cluster.nodes.keys() - {await cluster.leader()})
    question = GetKeys("short", ["k"], wait_ms=300_000)
    waiting = asyncio.create_task(cluster.ask(follower, question, timeout_secs=300))
    async with AsyncClient(cluster.url) as client:
        short = client.maps["short"]
        assert await short.get("k", wait=0.05) is None
        await short.set("k", b"v")
        assert len((await waiting)[0].pairs) == 1
        await short.set("k", b"v", ttl=0.05)
        while "short" in [one.map for one in await client.maps.list()]:  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def test_more_keys_than_one_request_holds(cluster: LiveCluster) -> None:
    async with AsyncClient(cluster.url) as client:
        many, keys = client.maps["many"], [f"ü/{number:04}" for number in range(1_050)]
        await asyncio.gather(*(many.set(key, b"") for key in keys))
        assert [pair.key async for pair in many.pairs(prefix="ü/")] == keys
        assert list(await many.get_many(["none", *keys])) == keys
        assert await many.clear() == len(keys)


@pytest.mark.lengthy
def test_mistakes_name_the_argument(cluster: LiveCluster) -> None:
    with Client(cluster.url) as client:
        with pytest.raises(TypeError, match="value"):
            client.maps["m"].set("k", "text")
        with pytest.raises(InvalidRequest, match="map"):
            client.maps["no name"].get("k")
        with pytest.raises(InvalidRequest, match="key"):
            client.maps["m"].add("")


@pytest.mark.slow
def test_the_page(cluster: LiveCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQ_URL", cluster.url)
    page = (Path(__file__).parents[3] / "docs/guides/maps.md").read_text("utf-8")
    names: dict = {}
    exec("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), names)
    with names["client"] as client:
        assert client.maps["shop.settings"].get("colour") == b"GREEN"
        assert client.maps["shop.locks"].get("report") is None
