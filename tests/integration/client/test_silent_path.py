"""A client leaves a connection that has gone silent, and stays with one that is only slow."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from taskq import AsyncClient
from taskq import commands as c
from taskq.client.network import leader_search, liveness
from tests.integration.client.scripted_node import ScriptedNode, Silent
from tests.integration.client.test_leader import group
from tests.integration.tls.files import Files
from tests.integration.tls.test_client_port import bare
from tests.waiting import until_async

TASK_ID = bytes(16)
SUBMIT = c.SubmitTask(TASK_ID, "q")
UPLOAD = c.SubmitTask(TASK_ID, "q", payload=bytes(1_000_000))
READ = c.QueryStatus(TASK_ID, 300_000)
CLAIM = c.ClaimTask(bytes(16), 1, 1, ["q"], 1, 300_000)
# With this timeout, no connection counts as dead within the time limit of a test.
PATIENT = {"idle_timeout_ms": 3_600_000}

Nodes = tuple[ScriptedNode, ScriptedNode]


@pytest.fixture(autouse=True)
def _short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PROBE_SECONDS", "SUSPECT_SECONDS", "SILENT_SECONDS", "FAST_TICK_SECONDS"):
        monkeypatch.setattr(liveness, name, getattr(liveness, name) / 10)
    for name in ("WATCH_SECONDS", "RETRY_SECONDS", "MOVE_SECONDS"):
        monkeypatch.setattr(leader_search, name, getattr(leader_search, name) / 10)
    monkeypatch.setattr(liveness, "STALL_SECONDS", 600.0)
    monkeypatch.setattr(leader_search, "AVOID_SECONDS", 600.0)


@pytest.fixture
async def nodes() -> AsyncIterator[Nodes]:
    """The leader and a follower."""
    async with ScriptedNode("a", **PATIENT) as leader, ScriptedNode("b", **PATIENT) as follower:
        group(leader, follower, leader=leader)
        leader.tasks[TASK_ID] = SUBMIT
        yield leader, follower


def forget_connections(node: ScriptedNode) -> None:
    """Stops the present connections from reaching the node, as a firewall may."""
    for peer in node.peers:
        peer.transport.pause_reading()


def cut_path(node: ScriptedNode) -> None:
    forget_connections(node)
    node.greeting = b""


def node_of(client: AsyncClient) -> str:
    return client.channel._link.hello.node_id


@pytest.mark.parametrize(
    "command", [SUBMIT, UPLOAD, READ, CLAIM], ids=["submit", "upload", "read", "claim"]
)
async def test_a_call_goes_to_a_follower_if_the_path_to_the_leader_is_silent(nodes: Nodes, command):
    leader, follower = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        cut_path(leader)
        await client.send(command)
    assert follower.count(type(command)) == 1


@pytest.mark.parametrize("command", [SUBMIT, READ], ids=["submit", "read"])
async def test_a_client_with_one_address_replaces_a_forgotten_connection(command):
    async with ScriptedNode(**PATIENT) as node, AsyncClient(node.url, timeout=600) as client:
        await client.send(SUBMIT)
        forget_connections(node)
        await client.send(command)


async def test_a_forgotten_connection_with_tls_is_replaced(tmp_path: Path):
    files = Files(tmp_path)
    node = ScriptedNode(**PATIENT)
    node.tls = bare(*files.node("node1"))
    async with node, AsyncClient(f"taskqs://{node.address}", ca_file=files.ca) as client:
        await client.ping()
        forget_connections(node)
        await client.send(SUBMIT, 600)
    assert node.count(c.SubmitTask) == 1


async def test_an_upload_on_a_forgotten_connection_is_started_again(nodes: Nodes, monkeypatch):
    monkeypatch.setattr(liveness, "STALL_SECONDS", 0.3)
    leader, follower = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        forget_connections(leader)
        await client.send(UPLOAD)
    assert leader.count(c.SubmitTask) + follower.count(c.SubmitTask) == 1


async def test_replies_to_long_polls_do_not_hide_that_nothing_reaches_the_node(nodes: Nodes):
    leader, follower = nodes
    loop = asyncio.get_running_loop()
    results = [loop.create_future() for _ in range(100)]
    held = iter(results)
    leader.script = lambda command: next(held) if type(command) is c.QueryStatus else None
    async with AsyncClient(leader.url, timeout=600) as client:
        reads = [client.send(READ) for _ in results]
        await until_async(lambda: leader.count(c.QueryStatus) == len(reads))
        cut_path(leader)
        submitted = client.send(SUBMIT)
        for result in results:
            result.set_result(None)
            await asyncio.wait([submitted], timeout=liveness.PROBE_SECONDS)
        assert follower.count(c.SubmitTask) == 1
        await asyncio.gather(*reads)


async def test_the_client_avoids_a_silent_leader_that_still_answers_handshakes(nodes: Nodes):
    leader, follower = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        cut_path(leader)
        await client.send(SUBMIT)
        leader.greeting = None
        ping_count = follower.count(c.Ping)
        await until_async(lambda: follower.count(c.Ping) >= ping_count + 3)
        assert node_of(client) == follower.node_id


async def test_the_client_returns_to_the_leader_and_waits_longer_after_a_relapse(
    nodes: Nodes, monkeypatch
):
    monkeypatch.setattr(leader_search, "AVOID_SECONDS", 0.05)
    leader, _ = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        for seconds in (0.05, 0.1):
            cut_path(leader)
            await client.send(SUBMIT)
            assert client.channel._link._search._avoid_seconds == seconds
            leader.greeting = None
            await until_async(lambda: node_of(client) == leader.node_id)


async def test_a_leader_that_answers_pings_is_not_left_for_being_slow(nodes: Nodes):
    leader, follower = nodes
    leader.script = lambda command: Silent() if type(command) is c.SubmitTask else None
    async with AsyncClient(leader.url, timeout=600) as client:
        submitted = client.send(SUBMIT)
        await until_async(lambda: leader.count(c.Ping) >= 10)
        submitted.cancel()
    assert not follower.count(c.SubmitTask)


async def test_a_leader_that_shows_life_is_not_left_while_it_does_not_read(nodes: Nodes):
    leader, follower = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        (main,) = leader.peers
        main.transport.pause_reading()
        submitted = client.send(SUBMIT)
        for _ in range(20):
            leader.announce()
            await asyncio.sleep(liveness.SILENT_SECONDS / 5)
        main.transport.resume_reading()
        await submitted
    assert not follower.count(c.SubmitTask)


async def test_a_stalled_upload_stays_while_the_leader_is_reachable(nodes: Nodes):
    leader, follower = nodes
    async with AsyncClient(leader.url, timeout=600) as client:
        await client.ping()
        (main,) = leader.peers
        main.transport.pause_reading()
        upload = client.send(UPLOAD)
        await until_async(lambda: leader.connection_count >= 3)  # two probes have been answered
        main.transport.resume_reading()
        await upload
    assert not follower.count(c.SubmitTask)
