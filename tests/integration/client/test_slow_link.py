"""A large value on a slow link holds up neither a worker's heartbeats nor its own delivery."""

import asyncio

import pytest

from taskq import AsyncClient
from taskq import commands as c
from taskq.client.network import bypass, liveness
from taskq.commands import SubmitTask
from taskq.protocol.frame import pack_frame
from tests.integration.client.scripted_node import Raw, ScriptedNode, Silent
from tests.integration.client.test_leader import led_from_out_of_reach
from tests.waiting import until_async

LARGE = c.SubmitTask(bytes(16), "q", payload=bytes(1_000_000))
HEARTBEAT = c.Heartbeat(bytes(16), [1], 1)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bypass, "PATIENCE_SECONDS", 0.01)


def carries_large_value(client: AsyncClient) -> bool:
    link = client.channel._link
    return link.connected and link._connection.carries_large_value


async def test_a_heartbeat_passes_a_large_request():
    async with ScriptedNode() as node, AsyncClient(node.url, timeout=600) as client:
        await client.send(HEARTBEAT)
        (main,) = node.peers
        main.transport.pause_reading()
        upload = client.send(LARGE)
        await until_async(lambda: carries_large_value(client))

        await client.send(HEARTBEAT)
        await client.send(HEARTBEAT)

        assert node.connection_count == 2
        main.transport.resume_reading()
        await upload
        await client.send(HEARTBEAT)
        await until_async(lambda: node.peers == {main})


async def test_a_heartbeat_passes_a_large_reply():
    async with ScriptedNode() as node, AsyncClient(node.url, timeout=600) as client:
        beginning = pack_frame(0xFF, LARGE.payload)[:1_000]
        node.script = lambda command: Raw(beginning) if type(command) is c.QueryStatus else None
        download = client.send(c.QueryStatus(bytes(16)))
        await until_async(lambda: carries_large_value(client))

        await client.send(HEARTBEAT)

        assert not download.done()
        download.cancel()


async def test_a_heartbeat_uses_the_main_connection_if_the_node_takes_no_other():
    async with ScriptedNode() as node, AsyncClient(node.url, timeout=600) as client:
        await client.send(HEARTBEAT)
        committed = asyncio.get_running_loop().create_future()
        node.script = lambda command: committed if type(command) is c.SubmitTask else None
        node.greeting = b"\0\0\0\0\0"  # no frame
        upload = client.send(LARGE)
        await until_async(lambda: node.count(c.SubmitTask))

        await client.send(HEARTBEAT)

        assert node.connection_count == 2
        committed.set_result(None)
        await upload


async def test_a_slow_upload_is_not_taken_for_a_dead_node(monkeypatch: pytest.MonkeyPatch):
    """The client has to stay at a follower, which is silent for longer than a node may be."""
    monkeypatch.setattr(liveness, "TICKS", 1_000)
    monkeypatch.setattr(liveness, "SUSPECT_SECONDS", 0.01)
    async with ScriptedNode("a") as follower, ScriptedNode("b") as other:
        led_from_out_of_reach(follower, other, leader=follower)
        follower.hello["idle_timeout_ms"] = 10_000
        async with AsyncClient(follower.url, timeout=600) as client:
            await client.send(HEARTBEAT)
            (main,) = follower.peers
            main.transport.pause_reading()
            upload = client.send(LARGE)
            # The client asks the other node once in each tick, and would give up after four.
            await until_async(lambda: upload.done() or other.connection_count > 8)
            main.transport.resume_reading()
            await upload
        assert follower.count(c.SubmitTask) == 1
        assert not other.count(c.SubmitTask)


async def test_a_heartbeat_passes_a_burst_that_fills_the_connection():
    async with ScriptedNode(requests_in_flight_max=4) as node, AsyncClient(node.url) as client:
        session = client.worker()
        await session.register()
        node.script = lambda command: Silent() if type(command) is SubmitTask else None
        burst = [client.send(SubmitTask(bytes([number]) * 16, "q")) for number in range(6)]
        await until_async(lambda: node.count(SubmitTask) >= 3)  # one place is kept for pings
        reply = await session.heartbeat([], timeout=10)
        assert reply.invalid == []
        assert not any(future.done() for future in burst)
        for future in burst:
            future.cancel()
