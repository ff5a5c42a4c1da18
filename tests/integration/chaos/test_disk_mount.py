"""A node on a file system of its own that is really full, and then is not."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.mounts import fill_up, mount, write_on
from taskq import AsyncClient
from taskq.errors import TaskqError
from taskq.limits import MIB
from tests.nodes import serving_node
from tests.waiting import until_async

pytestmark = pytest.mark.root

SIZE, LARGER, RESERVE = 192 * MIB, 384 * MIB, 64 * MIB
PATIENCE_SECS = 20.0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A mounted file system of `SIZE` bytes."""
    if os.geteuid():
        pytest.skip("a mount needs root")
    place = tmp_path / "data"
    place.mkdir()
    mount("-t", "tmpfs", "-o", f"size={SIZE}", "taskq", place)
    yield place
    subprocess.run(["umount", "--lazy", place], check=True)


class Submitter:
    """Submits one task after the other and notes what was acknowledged."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.acknowledged: set[str] = set()

    async def one(self) -> bool:
        """Whether it was taken."""
        try:
            handle = await self._client.submit("q", os.urandom(60_000), timeout=0.5)
        except TaskqError:
            return False
        self.acknowledged.add(str(handle.id))
        return True

    async def fill(self) -> None:
        """Submits without a pause until one is refused."""
        async with asyncio.timeout(PATIENCE_SECS):
            while await self.one():
                pass


async def held(client: AsyncClient) -> set[str]:
    return {str(view.id) async for view in client.tasks()}


async def test_a_disk_that_is_really_full_loses_nothing_and_is_used_again(
    small_disk: Path, tmp_path: Path
) -> None:
    with serving_node(tmp_path, {"persistence.disk_reserve_bytes": RESERVE}) as node:
        async with AsyncClient(node.url) as client:
            submitter = Submitter(client)
            await until_async(submitter.one, "a submit is taken", within_secs=PATIENCE_SECS)
            await submitter.fill()
            first = min(submitter.acknowledged)
            assert (await client.cancel(first)).state.name == "CANCELLED", "what drains goes on"
            filler = fill_up(small_disk)
            while node.running and "disk failed" not in node.log_tail(20_000):
                await write_on(client, "q")
                fill_up(small_disk)  # LevelDB may have deleted a file since
            assert node.running, node.log_tail()
            filler.unlink()
            remount = f"remount,size={LARGER}"
            await asyncio.to_thread(mount, "-o", remount, small_disk)
            await until_async(submitter.one, "a submit is taken", within_secs=PATIENCE_SECS)
            assert submitter.acknowledged <= await held(client)
        node.kill()
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url) as client:
            assert submitter.acknowledged <= await held(client)
