"""Faults in which a member catches up on an empty disk, and later starts with its old disk again.

That happens if a node starts once while its volume is not mounted. The old disk lacks what the
member has acknowledged since. So it must count as lost: the node sets its data aside, and gets them
from the others without a restart.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from chaos.live.cluster import LOOK_SECS, LiveCluster
from chaos.live.ground import FOLDER, HERE
from chaos.live.nemesis import FOLLOWER, LEADER, WHOLE_SECS, Nemesis, Scene
from chaos.live.process_faults import AWAY_SECS, kill

NEEDS = frozenset({FOLDER, HERE})
# How many entries are committed that only the new disk and the other running members have.
ENTRY_COUNT = 50
# Long enough for an election.
VOTING_SECS = (3.0, 5.0)


class OldDisk:
    """The data folder that a member has now. The member must be down while disks are changed."""

    def __init__(self, cluster: LiveCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._node = cluster.nodes[name]
        self._set_aside_before: set[str] = set()

    @property
    def _unmounted(self) -> Path:
        return self._node.folder.with_name("old-disk")

    def take_out(self) -> None:
        """Leaves the member without a data folder."""
        self._set_aside_before = self._cluster.set_aside(self._name)
        self._node.folder.rename(self._unmounted)
        if self._node.disk is not None:
            self._node.disk.forget()

    def put_back(self) -> None:
        """Replaces the member's new data folder by the old one."""
        self._cluster.wipe(self._name)
        self._unmounted.rename(self._node.folder)

    async def check_refilled(self) -> None:
        """Waits for a whole cluster. Raises AssertionError if the old data still count."""
        await self._cluster.whole(timeout_secs=WHOLE_SECS)
        set_aside = self._cluster.set_aside(self._name) - self._set_aside_before
        is_kept = any(name.endswith("older-disk") for name in set_aside)
        assert is_kept, f"{self._name} votes, but has not set its old disk aside: {set_aside}"


async def _catch_up_on_an_empty_disk(scene: Scene, name: str) -> OldDisk:
    old_disk = OldDisk(scene.cluster, name)
    await kill(scene, (name,))
    await asyncio.to_thread(old_disk.take_out)
    scene.cluster.start([name])
    await scene.whole()
    return old_disk


@asynccontextmanager
async def returns(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """The old disk returns while all other members run."""
    (name,) = names
    old_disk = await _catch_up_on_an_empty_disk(scene, name)
    await kill(scene, names)
    await asyncio.to_thread(old_disk.put_back)
    scene.cluster.start(names)
    yield
    await old_disk.check_refilled()


@asynccontextmanager
async def returns_to_an_election(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """Tasks are acknowledged with the new disk while a minority is down, and then all nodes crash.

    That minority and the old disk return first. They are a majority that lacks those tasks, so they
    must elect no leader. The other members return when the block ends.
    """
    (name,) = names
    cluster = scene.cluster
    old_disk = await _catch_up_on_an_empty_disk(scene, name)
    absent = scene.others(names)
    early = (name, *absent)
    late = [other for other in cluster.nodes if other not in early]
    await kill(scene, absent)
    await _until_entries_are_committed(cluster)
    await kill(scene, (name, *late))
    await asyncio.to_thread(old_disk.put_back)
    cluster.start(early)
    try:
        for member in early:
            await cluster.nodes[member].serving()
        yield
        statuses = [await cluster.status(member) for member in early]
    finally:
        cluster.start(late)
    leaders = {status.leader for status in statuses if status is not None and status.leader}
    assert not leaders, f"the old disk of {name} has helped to elect {leaders}"
    await old_disk.check_refilled()


async def _until_entries_are_committed(cluster: LiveCluster) -> None:
    first = await cluster.leader_status()
    deadline = time.monotonic() + WHOLE_SECS
    while (await cluster.leader_status()).commit_index < first.commit_index + ENTRY_COUNT:
        assert time.monotonic() < deadline, "nothing is committed with the new disk"
        await asyncio.sleep(LOOK_SECS)


OLD_DISK = Nemesis("old disk returns", returns, (LEADER, FOLLOWER), NEEDS, AWAY_SECS)
OLD_DISK_IN_ELECTION = Nemesis(
    "old disk returns to an election",
    returns_to_an_election,
    (LEADER, FOLLOWER),
    NEEDS,
    VOTING_SECS,
    spreads=True,
)

OLD_DISK_FAULTS = (OLD_DISK, OLD_DISK_IN_ELECTION)
