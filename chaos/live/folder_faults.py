"""Faults that delete the data folder of a running node, or move it away and back.

The node must stop acknowledging writes, and must recover by itself once a folder exists again. It
then receives any missing data from the other nodes.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from chaos.live.ground import FOLDER, HERE
from chaos.live.nemesis import FOLLOWER, LEADER, MINORITY, TARGETS, Nemesis, Scene
from chaos.live.process_faults import kill

NEEDS = frozenset({FOLDER, HERE})
# Some less than a node needs to notice it, which is a second if nothing is written.
GONE_SECS = (0.1, 4.0)
# A node that runs may write a small file again while its folder is being deleted.
ATTEMPTS_MAX = 100


@asynccontextmanager
async def deleted(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """Everything in the folders is deleted, and they, too. They are there again, empty, at the end.
    Raises OSError."""
    folders = [scene.cluster.nodes[name].folder for name in names]
    await asyncio.gather(*(asyncio.to_thread(delete, folder) for folder in folders))
    try:
        yield
    finally:
        for folder in folders:
            folder.mkdir()
        await _noted(scene, names)


@asynccontextmanager
async def moved(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """The folders are moved elsewhere, and put back at the end. Raises OSError."""
    folders = [scene.cluster.nodes[name].folder for name in names]
    for folder in folders:
        folder.rename(elsewhere(folder))
    try:
        yield
    finally:
        for folder in folders:
            elsewhere(folder).rename(folder)
        await _noted(scene, names)


def delete(folder: Path) -> None:
    """As `rm -r`, under a node that runs. Raises OSError if something always comes back."""
    for _ in range(ATTEMPTS_MAX):
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
    raise OSError(f"{folder} cannot be deleted")


def elsewhere(folder: Path) -> Path:
    """Where a folder is while it is away: on the same file system."""
    return folder.with_name("elsewhere")


async def _noted(scene: Scene, names: tuple[str, ...]) -> None:
    """Disks that can fail have noted what would undo the last writes. That is about files that are
    gone: a later power cut must not apply it to those that are there now."""
    disks = {name: scene.cluster.nodes[name].disk for name in names}
    if not any(disks.values()):
        return
    await scene.whole()
    await kill(scene, names)
    for disk in disks.values():
        if disk is not None:
            disk.forget()
    scene.cluster.start(names)


DELETED_FOLDER = Nemesis(
    "deleted folder", deleted, (LEADER, FOLLOWER, MINORITY), NEEDS, lasts_secs=GONE_SECS
)
MOVED_FOLDER = Nemesis("moved folder", moved, TARGETS, NEEDS, lasts_secs=GONE_SECS)

FOLDER_FAULTS = (DELETED_FOLDER, MOVED_FOLDER)
