"""Real nodes whose disks fall below the reserve (rules A7 and L6)."""

import asyncio
from collections.abc import Iterator

import pytest

from chaos.live.cluster import LiveCluster
from taskq import AsyncClient, Client, QueueFull
from taskq.commands import GetCluster
from taskq.limits import MIB
from taskq.membership.condition import Condition
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(100)]

RESERVE = 256 * MIB
BELOW_RESERVE = RESERVE * 3 // 4
EXHAUSTED = RESERVE // 4


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three nodes whose free space the tests can set."""
    settings = {"persistence.disk_reserve_bytes": RESERVE}
    with LiveCluster(tmp_path_factory.mktemp("cluster"), 3, settings) as cluster:
        cluster.equip()
        cluster.start()
        yield cluster


@pytest.fixture
def client(nodes: LiveCluster) -> Iterator[Client]:
    """A client with default settings, of a cluster in which every disk has room."""
    with Client(nodes.url) as client:
        heal(nodes, *nodes.nodes)
        asyncio.run(nodes.whole())
        until(lambda: not full_members(client))
        until(lambda: not refusal(client))
        yield client


def leave_room(cluster: LiveCluster, size: int, *names: str) -> None:
    for name in names:
        disk = cluster.nodes[name].disk
        assert disk is not None
        disk.leave_room(size)


def heal(cluster: LiveCluster, *names: str) -> None:
    for name in names:
        disk = cluster.nodes[name].disk
        assert disk is not None
        disk.heal()


def leader(client: Client) -> str:
    return str(client.call(GetCluster()).leader)


def followers(client: Client) -> list[str]:
    status = client.call(GetCluster())
    return [member.node_id for member in status.members if member.node_id != status.leader]


def full_members(client: Client) -> list[str]:
    members = client.call(GetCluster()).members
    return [member.node_id for member in members if member.condition == Condition.DISK_FULL]


def refusal(client: Client) -> str:
    """Submits a task, and returns why it was refused for lack of space, or ""."""
    try:
        client.submit("mail")
    except QueueFull as error:
        return str(error)
    return ""


async def complete_a_task(url: str) -> None:
    async with AsyncClient(url) as client:
        worker = client.worker()
        [task] = await worker.claim(["mail"], 1)
        await worker.complete(task)


def test_a_leader_that_fills_up_hands_over_without_refusing_a_submit(
    nodes: LiveCluster, client: Client
) -> None:
    full_follower, with_room = followers(client)
    leave_room(nodes, BELOW_RESERVE, full_follower)
    until(lambda: full_members(client) == [full_follower])
    leave_room(nodes, BELOW_RESERVE, leader(client))
    while leader(client) != with_room:
        assert not refusal(client)
    assert not refusal(client)


def test_full_members_drain_their_queues_until_one_has_room_and_takes_over(
    nodes: LiveCluster, client: Client
) -> None:
    leave_room(nodes, BELOW_RESERVE, *nodes.nodes)
    until(lambda: len(full_members(client)) == 3)
    until(lambda: refusal(client))
    term = client.call(GetCluster()).term
    asyncio.run(complete_a_task(nodes.url))
    assert client.call(GetCluster()).term == term
    with_room = followers(client)[0]
    heal(nodes, with_room)
    until(lambda: leader(client) == with_room)
    assert not refusal(client)


def test_a_leader_with_room_does_not_fill_the_disks_of_its_majority(
    nodes: LiveCluster, client: Client
) -> None:
    first, second = followers(client)
    leave_room(nodes, EXHAUSTED, first, second)
    until(lambda: f"depends on {first}, {second}" in refusal(client))
    states = [member.state for member in client.call(GetCluster()).members]
    assert any("refuses new tasks" in state for state in states)
    heal(nodes, first)
    until(lambda: not refusal(client))
