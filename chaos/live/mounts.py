"""Mounts small file systems, and fills them as another program would. Mounting needs root."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from taskq import AsyncClient
from taskq.errors import TaskqError


def mount(*words: str | Path) -> None:
    """Runs `mount`. Raises CalledProcessError."""
    subprocess.run(["mount", *words], check=True)


@contextmanager
def ext4(place: Path, size: int) -> Iterator[None]:
    """Mounts a new file system of `size` bytes at `place`, and deletes it after the block."""
    place.mkdir(parents=True)
    image = place.with_suffix(".img")
    with image.open("wb") as file:
        file.truncate(size)
    # Reserve no blocks for root: the nodes run as root, and could use more than is shown as free.
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)
    mount("-o", "loop", image, place)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)
        image.unlink()


def fill_up(place: Path) -> Path:
    """Takes all space that is left, and returns the file that takes it."""
    path = place / "filler"
    with suppress(OSError), path.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(65_536))
    return path


async def write_on(client: AsyncClient, queue: str) -> None:
    """Sends small entries that are never refused for want of room, and make none."""
    with suppress(TaskqError):
        await client.pause_queue(queue, timeout=0.5)
        await client.resume_queue(queue, timeout=0.5)
