"""Faults that damage the volumes of a minority of the nodes, which hold their large payloads.

A node must never hand out a damaged payload, or take a missing volume for deleted tasks. It sets
its state aside, and gets it from the other nodes.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from chaos.live.nemesis import Missed, Nemesis, Scene
from chaos.live.process_faults import kill
from chaos.live.rot import flip_throughout, volumes_in
from chaos.live.rot_faults import AWAY_SECS, NEEDS, WHOM, check_backup

# A node needs a few seconds of load to begin a volume, for example after it was wiped.
VOLUME_WAIT_SECS = 15.0
POLL_SECS = 0.2


async def _until_volumes_exist(scene: Scene, names: tuple[str, ...]) -> None:
    """Waits until each of these nodes has a volume. Raises Missed."""
    folders = [scene.cluster.nodes[name].folder for name in names]
    deadline = time.monotonic() + VOLUME_WAIT_SECS
    while not all(map(volumes_in, folders)):
        if time.monotonic() > deadline:
            raise Missed("a node had no volume")
        await asyncio.sleep(POLL_SECS)


@asynccontextmanager
async def flipped(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """Flips a bit in every payload of the volumes, while the nodes run.

    A backup then reads all payloads that are still needed. The bits that no node has met are
    flipped back, because they would add to the damage of later faults.
    """
    await _until_volumes_exist(scene, names)
    damages = []
    for name in names:
        for path in volumes_in(scene.cluster.nodes[name].folder):
            with suppress(FileNotFoundError):  # the node has just deleted it
                damages += await asyncio.to_thread(flip_throughout, path, scene.chance)
    for name in names:
        await check_backup(scene, name)
    yield
    await scene.whole()
    for damage in damages:
        damage.mend()


@asynccontextmanager
async def missing(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """Deletes all volumes while the nodes run. A restart at the end makes sure that they notice."""
    await _until_volumes_exist(scene, names)
    nodes = [scene.cluster.nodes[name] for name in names]
    for node in nodes:
        for path in volumes_in(node.folder):
            path.unlink(missing_ok=True)
    try:
        yield
    finally:
        await kill(scene, tuple(name for name in names if scene.cluster.nodes[name].running))
        for node in nodes:
            if node.disk is not None:
                node.disk.forget()  # a later power cut must not undo writes to the deleted files
        scene.cluster.start(names)


FLIPPED_VOLUMES = Nemesis("flipped bits in volumes", flipped, WHOM, NEEDS, AWAY_SECS)
MISSING_VOLUMES = Nemesis("missing volumes", missing, WHOM, NEEDS, AWAY_SECS)

VOLUME_FAULTS = (FLIPPED_VOLUMES, MISSING_VOLUMES)
