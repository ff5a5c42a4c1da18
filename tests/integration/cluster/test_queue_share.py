"""On real nodes, the bytes that a queue may hold follow the disks of the members."""

from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.gauges import metrics
from chaos.live.members import change
from taskq.commands import RemoveMember
from taskq.limits import MIB
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

GIB = 1024 * MIB


def leave_room(cluster: LiveCluster, size: int, *names: str) -> None:
    for name in names:
        disk = cluster.nodes[name].disk
        assert disk is not None
        disk.leave_room(size)


async def until_share(cluster: LiveCluster, size: int) -> None:
    """Waits until the limit is within the leader's tolerance of `size`."""

    async def is_reached() -> bool:
        found = await metrics(cluster.nodes[await cluster.leader()])
        return found.get("tq_waiting_bytes_limit") == pytest.approx(size, rel=0.2)

    await until_async(is_reached, f"a limit of {size} bytes", within_secs=60)


async def test_the_smallest_disk_sets_the_limit_until_its_member_is_removed(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, 3, {"persistence.disk_reserve_bytes": 0}) as cluster:
        cluster.equip()
        cluster.start()
        await cluster.whole()
        leave_room(cluster, 600 * MIB, *cluster.nodes)
        await until_share(cluster, 600 * MIB)

        small = min(set(cluster.nodes) - {await cluster.leader()})
        leave_room(cluster, 4 * GIB, *(set(cluster.nodes) - {small}))
        await until_share(cluster, GIB)  # a minority cannot press it lower
        leave_room(cluster, 2 * GIB, small)
        await until_share(cluster, 2 * GIB)

        await change(cluster, RemoveMember(small))
        await until_share(cluster, 4 * GIB)
