"""Faults in which reads of running nodes fail with EIO for a few seconds, as on network storage.

No byte is damaged. So no node may exit or set anything aside, and the cluster must recover without
a restart.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

from chaos.live.cluster import LiveCluster
from chaos.live.disk_faults import LOOK_SECS, NEEDS, disk_of
from chaos.live.nemesis import ALL, FOLLOWER, LEADER, Harm, Missed, Nemesis, Scene
from chaos.live.shim.control import ALWAYS, EVERYTHING, TABLES, VOLUMES, ShimmedDisk

# The time from the first failed read until reads succeed again.
LASTS_SECS = (2.0, 6.0)
# A running node reads volumes for most claims, but opens a table only when it has written one.
FIRST_READ_SECS = 40.0


def _read_errors(files: int) -> Harm:
    """Returns a harm that fails all reads of these files. Its block begins at the first failure."""

    @asynccontextmanager
    async def failing(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
        cluster = scene.cluster
        disks = [disk_of(scene, name) for name in names]
        set_aside = {name: cluster.set_aside(name) for name in cluster.nodes}
        failed_before = _failed_reads(disks)
        for disk in disks:
            disk.fail(reads=ALWAYS, aim=files)
        try:
            await _until_a_read_fails(disks, failed_before)
            yield
        finally:
            for disk in disks:
                disk.heal()
            scene.seen.update(_failed_reads(disks) - failed_before)
        check_unharmed(cluster, set_aside)
        await scene.whole()
        check_unharmed(cluster, set_aside)

    return failing


def _failed_reads(disks: Sequence[ShimmedDisk]) -> Counter[str]:
    return Counter(
        {
            "failed reads of volumes": sum(disk.failed_in_volumes for disk in disks),
            "failed reads of LevelDB's files": sum(disk.failed_in_leveldb for disk in disks),
        }
    )


async def _until_a_read_fails(disks: Sequence[ShimmedDisk], failed_before: Counter[str]) -> None:
    """Raises Missed if the nodes read none of the failing files."""
    deadline = time.monotonic() + FIRST_READ_SECS
    while _failed_reads(disks) == failed_before:
        if time.monotonic() > deadline:
            raise Missed("no node read one of the failing files")
        await asyncio.sleep(LOOK_SECS)


def check_unharmed(cluster: LiveCluster, set_aside_before: Mapping[str, set[str]]) -> None:
    """Raises AssertionError if a node has exited, or has set aside more than it had before."""
    for name, node in cluster.nodes.items():
        assert node.running, f"{name} exited with {node.returncode}: {node.log_tail(1000)}"
        set_aside = cluster.set_aside(name) - set_aside_before[name]
        assert not set_aside, f"{name} set intact data aside: {sorted(set_aside)}"


def _passing(where: str, files: int) -> Nemesis:
    name = f"passing read errors in {where}"
    return Nemesis(name, _read_errors(files), (LEADER, FOLLOWER, ALL), NEEDS, LASTS_SECS)


# In the first two, the other files stay readable, as if they were in the page cache.
READ_FAULTS = (
    _passing("volumes", VOLUMES),
    _passing("tables", TABLES),
    _passing("all files", EVERYTHING),
)
