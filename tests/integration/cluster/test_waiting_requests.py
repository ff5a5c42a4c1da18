"""A claim and a query wait at a follower while the leader is killed.

The client repeats nothing: the next leader answers both on the same connection."""

import asyncio
from typing import Any

import pytest

from chaos.live.cluster import LiveCluster
from taskq import AsyncClient
from taskq import commands as c
from taskq.protocol.codec import Reply
from taskq.protocol.connection import ClientConnection
from taskq.results import Claimed, TaskState, TaskView


class PlainClient:
    """Sends each request once."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._wire = ClientConnection()
        self.answers: dict[int, Any] = {}

    async def greet(self) -> None:
        self._writer.write(self._wire.greet("plain", None))
        await self.answer(1)

    def send(self, command: Any) -> int:
        request_id, frame = self._wire.request(command, 40_000)
        self._writer.write(frame)
        return request_id

    async def answer(self, request_id: int) -> Any:
        while request_id not in self.answers:
            data = await self._reader.read(1 << 16)
            assert data, "the node closed the connection"
            for event in self._wire.receive(data):
                if isinstance(event, Reply):
                    self.answers[event.request_id] = event.value
        return self.answers[request_id]


@pytest.mark.slow
async def test_they_are_carried_over_to_the_next_leader(cluster: LiveCluster) -> None:
    leader = await cluster.leader()
    follower = next(node for name, node in cluster.nodes.items() if name != leader)
    async with AsyncClient(cluster.url, timeout=30) as client:
        ends = await client.submit("idle")
        plain = PlainClient(*await asyncio.open_connection(follower.host, follower.port))
        await plain.greet()
        claim = plain.send(c.ClaimTask(b"w" * 16, 1, 1, ["carried"], 1, 30_000))
        query = plain.send(c.QueryStatus(ends.id.bytes, 30_000))
        await asyncio.sleep(0.2)  # both wait at the leader
        cluster.kill(leader)
        task = await client.submit("carried", b"x")
        await client.cancel(ends.id)
        async with asyncio.timeout(15):
            claimed, ended = await plain.answer(claim), await plain.answer(query)
    assert isinstance(claimed, Claimed), claimed
    assert [one[0] for one in claimed.tasks] == [task.id.bytes]
    assert isinstance(ended, TaskView), ended
    assert ended.state == TaskState.CANCELLED
    cluster.start([leader])
    await cluster.whole()


@pytest.mark.slow
async def test_a_withdrawn_claim_leaves_no_task_leased_if_the_leader_dies(
    cluster: LiveCluster,
) -> None:
    """The leader has granted the claim, and its answer never arrives."""
    leader = await cluster.leader()
    # A client that began at a follower could send the claim before it moves to the leader.
    leader_first = cluster.urls[list(cluster.nodes).index(leader)]
    async with AsyncClient(cluster.url) as client, AsyncClient(leader_first) as deaf:
        worker = deaf.worker()
        await worker.register()
        claim = asyncio.create_task(worker.claim(["withdrawn"], wait=20, lease=600))
        await asyncio.sleep(0.2)  # it waits at the leader
        transport = deaf.channel._link._connection._transport
        transport.pause_reading()
        task = await client.submit("withdrawn")
        while (await client.status(task.id)).state != TaskState.LEASED:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        cluster.kill(leader)
        assert claim.cancel(), "the answer has arrived"
        await asyncio.wait([claim])
        transport.abort()
        await worker.heartbeat([], timeout=15)
        (again,) = await client.worker().claim(["withdrawn"], wait=15)
    assert (again.task_id, again.attempt) == (task.id.bytes, 1)
    cluster.start([leader])
    await cluster.whole()
