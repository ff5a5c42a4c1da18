"""A fault that runs a copy of a member alongside it, as if its machine had been cloned.

The other members must keep using the original, and the copy must report that it is a copy.
"""

import asyncio
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

from chaos.live.cluster import LiveCluster
from chaos.live.ground import FOLDER, HERE
from chaos.live.members import address_of
from chaos.live.nemesis import FOLLOWER, LEADER, Nemesis, Scene
from chaos.live.node import LiveNode
from chaos.live.process_faults import stopped
from chaos.ports import free_ports

NEEDS = frozenset({FOLDER, HERE})
BESIDE_SECS = (1.0, 6.0)
# What a copy logs when it was turned away, and how long it may take until then.
SAID = "this node is running twice"
SAID_SECS = 20.0
LOOK_SECS = 0.05


@asynccontextmanager
async def copied(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """Each member is stopped, copied with its folder, and started again. When the cluster is whole,
    the copies are started; they are killed at the end. Raises AssertionError if a copy does not say
    that it is one."""
    cluster = scene.cluster
    copies = [copy_of(cluster, name) for name in names]
    async with stopped(scene, names):
        for name, copy in zip(names, copies, strict=True):
            await asyncio.to_thread(shutil.copytree, cluster.nodes[name].folder, copy.folder)
    await scene.whole()
    with ExitStack() as running:
        for copy in copies:
            running.enter_context(copy).spawn()
        for copy in copies:
            await copy.serving()
        yield
        for copy in copies:
            await _has_said(copy)
    for copy in copies:
        await asyncio.to_thread(shutil.rmtree, copy.folder)


def copy_of(cluster: LiveCluster, name: str) -> LiveNode:
    """A node with the id and the settings of this member, and ports and a home of its own; not
    running. The home is in that of the member, where its log stays."""
    broker_port, raft_port = free_ports(2)
    own = {
        "broker.port": broker_port,
        "raft.port": raft_port,
        "raft.peers": peers_of_copy(
            {one: address_of(cluster, one) for one in cluster.nodes}, name, raft_port
        ),
    }
    home = Path(tempfile.mkdtemp(prefix="copy-", dir=cluster.nodes[name].home))
    return cluster.make(name, own, home)


def peers_of_copy(addresses: Mapping[str, str], name: str, raft_port: int) -> str:
    """`raft.peers` of a copy of `name` on the same host, which listens on another port."""
    host = addresses[name].rpartition(":")[0]
    found = {**addresses, name: f"{host}:{raft_port}"}
    return ",".join(f"{one}={address}" for one, address in found.items())


async def _has_said(copy: LiveNode) -> None:
    deadline = time.monotonic() + SAID_SECS
    while SAID not in copy.log.read_text(errors="replace"):
        assert copy.running, f"a copy has ended: {copy.log_tail()}"
        assert time.monotonic() < deadline, f"a copy does not know it: {copy.log_tail()}"
        await asyncio.sleep(LOOK_SECS)


COPY = Nemesis("copy beside it", copied, (LEADER, FOLLOWER), NEEDS, lasts_secs=BESIDE_SECS)

COPY_FAULTS = (COPY,)
