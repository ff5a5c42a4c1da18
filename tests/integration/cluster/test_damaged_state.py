"""One bit of a node's state flips where nothing readable follows it: nobody gets less for it.

The nodes are real ones. Their logs have been cut, so that a member with an empty disk needs the
state of another one.
"""

import asyncio
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from chaos.live.rot import FLIP, LAST_BLOCK, damage, volumes_in
from taskq import AsyncClient
from tests.nodes import serving_node, whole_cluster
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]

COUNT, SIZE = 600, 100
VOLUME_PAYLOAD_SIZE = 20_000
HEALED_SECS = 60.0
CUT_EARLY = {"raft.snapshot_interval_secs": 1, "persistence.checkpoint_log_bytes": 65_536}


async def submit_all(url: str, size: int = SIZE) -> set[str]:
    """In many entries: a log of few large ones may not be cut, and then no state is sent."""
    async with AsyncClient(url) as client:
        handles = []
        for _ in range(COUNT // 5):
            handles += await asyncio.gather(*(client.submit("q", b"x" * size) for _ in range(5)))
        return {str(handle.id) for handle in handles}


async def held(url: str) -> set[str]:
    async with AsyncClient(url) as client:
        return {str(task.id) async for task in client.tasks()}


def flip_at_the_end(node: LiveNode) -> Path:
    """A bit in the last data block of the state's largest table; the file."""
    done = damage(node.folder, LAST_BLOCK, FLIP, random.Random(1))
    assert done is not None, "the state has no table"
    return done.path


async def restart(cluster: LiveCluster) -> None:
    """What was in write-ahead files is in tables afterwards."""
    for node in cluster.nodes.values():
        node.ask_to_stop()
    for node in cluster.nodes.values():
        node.wait(20.0)
    cluster.start()
    await cluster.whole()


async def sets_its_state_aside(node: LiveNode) -> None:
    aside = node.folder / "set-aside"
    await until_async(
        lambda: list(aside.glob("*-state")), within_secs=HEALED_SECS, seen=node.log_tail
    )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    with whole_cluster(tmp_path, settings=CUT_EARLY) as made:
        yield made


async def test_a_leader_with_a_damaged_state_and_a_member_with_an_empty_disk(
    cluster: LiveCluster,
) -> None:
    """Two of three disks are bad, and the third has no majority: the leader keeps its log until the
    others are whole, and lets one lead that can give the state."""
    submitted = await submit_all(cluster.url)
    await cluster.same_index(still_secs=2.5)
    await restart(cluster)
    await cluster.same_index(still_secs=2.5)
    leader = await cluster.leader()
    empty = next(name for name in cluster.nodes if name != leader)
    cluster.kill(empty)
    cluster.wipe(empty)
    flip_at_the_end(cluster.nodes[leader])
    cluster.start([empty])
    await cluster.whole()
    await sets_its_state_aside(cluster.nodes[leader])
    await cluster.whole()
    cluster.kill(await cluster.leader())  # it gave its state to both others
    await cluster.leader()
    assert await held(cluster.url) == submitted


def delete_a_volume(node: LiveNode) -> None:
    volumes_in(node.folder)[0].unlink()


@pytest.mark.parametrize("harm", [delete_a_volume, flip_at_the_end])
async def test_a_member_with_damaged_volumes_keeps_its_log_for_a_member_with_an_empty_disk(
    cluster: LiveCluster, harm
) -> None:
    """The records of the volumes are the last keys of the state, and opening reads them."""
    submitted = await submit_all(cluster.url, VOLUME_PAYLOAD_SIZE)
    await cluster.same_index(still_secs=2.5)
    await restart(cluster)
    damaged, empty, _intact = cluster.nodes
    cluster.kill(empty)
    cluster.wipe(empty)
    cluster.kill(damaged)
    harm(cluster.nodes[damaged])
    cluster.start([damaged, empty])
    await sets_its_state_aside(cluster.nodes[damaged])
    await cluster.whole()
    assert await held(cluster.url) == submitted


def backup(url: str, file: Path, *options: str) -> subprocess.CompletedProcess[str]:
    program = str(Path(sys.executable).with_name("taskq"))
    command = [program, "backup", "create", str(file), "--url", url]
    return subprocess.run([*command, *options], capture_output=True, text=True, check=False)


async def test_no_backup_is_made_of_a_damaged_member_and_it_heals(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    submitted = await submit_all(cluster.url)
    await cluster.same_index(still_secs=2.5)
    await restart(cluster)
    await cluster.same_index(still_secs=2.5)
    leader = await cluster.leader()
    name = next(name for name in cluster.nodes if name != leader)
    flip_at_the_end(cluster.nodes[name])
    done = await asyncio.to_thread(backup, cluster.url, tmp_path / "b", "--node", name)
    assert done.returncode != 0, done.stdout
    assert not (tmp_path / "b").exists()
    await sets_its_state_aside(cluster.nodes[name])
    await cluster.whole()
    done = await asyncio.to_thread(backup, cluster.url, tmp_path / "b", "--node", name)
    assert done.returncode == 0, done.stderr
    assert await held(cluster.url) == submitted


async def test_a_single_node_that_cannot_read_its_state_for_a_backup_stops(tmp_path: Path) -> None:
    with serving_node(tmp_path / "node", CUT_EARLY) as node:
        await submit_all(node.url)
        node.terminate()
        node.spawn()
        await node.serving()
        table = flip_at_the_end(node)
        done = await asyncio.to_thread(backup, node.url, tmp_path / "b")
        assert done.returncode != 0, done.stdout
        assert not (tmp_path / "b").exists()
        node.wait(20.0)
        assert node.returncode == 70
        assert table.name in node.log_tail()
