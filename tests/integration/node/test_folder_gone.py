"""The data folder goes away while a node runs: nothing more is acknowledged."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq import AsyncClient, TaskqError
from tests.integration.node.filled import Filled, start
from tests.integration.probes import asked, until_status
from tests.integration.storage.damage import wal
from tests.nodes import serving_node

# A disk that is gone is noticed at the next write, and after a second where nothing is written.
NOTICED_SECS = 5.0
BROKEN = 70
REFUSED = 1


def delete(folder: Path) -> None:
    shutil.rmtree(folder)


def move(folder: Path) -> None:
    folder.rename(folder.with_name("elsewhere"))


def replace_by_copy(folder: Path) -> None:
    copy = folder.with_name("copy")
    shutil.copytree(folder, copy)
    move(folder)
    copy.rename(folder)


def delete_log(folder: Path) -> None:
    shutil.rmtree(folder / "log")


def delete_current(folder: Path) -> None:
    (folder / "log" / "CURRENT").unlink()


def delete_write_ahead(folder: Path) -> None:
    wal(folder / "log").unlink()


def delete_tables(folder: Path) -> None:
    for table in folder.glob("*/*.ldb"):
        table.unlink()


async def submit_until_refused(client: AsyncClient) -> set[str]:
    """The tasks that were acknowledged before the node took no more."""
    taken: set[str] = set()
    try:
        async with asyncio.timeout(20):
            while True:
                taken.add(str((await client.submit("q", b"x", timeout=2)).id))
    except TaskqError, TimeoutError:
        return taken


async def found_by(node: LiveNode) -> set[str]:
    async with AsyncClient(node.url) as client:
        return {str(view.id) async for view in client.tasks()}


@pytest.mark.parametrize("harm", [delete, move, delete_log, delete_current, delete_write_ahead])
@pytest.mark.slow
async def test_a_single_node_acknowledges_nothing_more_and_ends(
    tmp_path: Path, harm: Callable[[Path], None]
) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=5) as client:
            for _ in range(20):
                await client.submit("q", b"x")
            harm(node.folder)
            assert await submit_until_refused(client) == set()
        node.wait(20)
        assert node.returncode == BROKEN, node.log_tail()
        assert "Traceback" not in node.log_tail() or harm not in (delete, move)
        # Nothing begins anew by itself.
        ended = await start(node)
        assert ended is not None, "it serves, without its tasks"
        assert ended.returncode == REFUSED
        assert str(node.folder) in ended.why


@pytest.mark.slow
async def test_a_copy_that_took_the_place_of_the_folder_is_too_old(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=5) as client:
            await client.submit("q", b"x")
            shutil.copytree(node.folder, tmp_path / "copy")
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            move(node.folder)
            (tmp_path / "copy").rename(node.folder)
            assert await submit_until_refused(client) == set()
        node.wait(20)
        assert node.returncode == BROKEN
        ended = await start(node)
        assert ended is not None, "it serves without what it acknowledged last"
        delete(node.folder)
        (tmp_path / "elsewhere").rename(node.folder)
        assert await start(node) is None
        assert taken <= await found_by(node)


@pytest.mark.slow
async def test_a_state_that_was_deleted_is_built_again_from_the_log(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=20) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            shutil.rmtree(node.folder / "state")
            taken |= {str((await client.submit("q", b"x")).id) for _ in range(20)}
            await asyncio.sleep(3)
        assert taken <= await found_by(node)
        node.kill()
        assert await start(node) is None
        assert taken <= await found_by(node)


@pytest.mark.slow
async def test_tables_that_were_deleted_are_missed_soon(filled: Filled) -> None:
    with serving_node(filled.home) as node:
        async with AsyncClient(node.url, timeout=5) as client:
            await client.submit("q", b"x")
            delete_tables(node.folder)
            await submit_until_refused(client)
        node.wait(20)
        assert node.returncode == BROKEN
        ended = await start(node)
        assert ended is not None
        assert "taskq repair" in ended.why


@pytest.mark.slow
async def test_small_files_that_a_cleaner_took_are_written_again(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=20) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            for name in ("node.json", "lock", "witness"):
                (node.folder / name).unlink()
            await asyncio.sleep(NOTICED_SECS)
            taken.add(str((await client.submit("q", b"x")).id))
        node.kill()
        assert await start(node) is None
        assert taken <= await found_by(node)
        assert "uncertain" not in node.log_tail()


@pytest.mark.slow
async def test_permissions_that_are_taken_away_and_given_back(tmp_path: Path) -> None:
    # Root may do everything, unless it gives that up.
    less = "-dac_override,-dac_read_search"
    prefix = ("setpriv", f"--inh-caps={less}", f"--bounding-set={less}")
    with serving_node(tmp_path, prefix=() if os.geteuid() else prefix) as node:
        async with AsyncClient(node.url, timeout=20) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            node.folder.chmod(0)
            try:
                with pytest.raises(TaskqError):
                    await client.submit("q", b"x", timeout=3)
                await until_status(node.addresses()["monitoring"], "/readyz", 503, NOTICED_SECS)
            finally:
                node.folder.chmod(0o700)
            await client.submit("q", b"x")
            assert taken <= {str(view.id) async for view in client.tasks()}
        assert node.running


@pytest.mark.slow
async def test_it_goes_on_when_the_folder_is_put_back(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=5) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            move(node.folder)
            node.wait(20)  # nothing is written: the look once a second finds it
        assert node.returncode == BROKEN
        for _ in range(2):
            ended = await start(node)
            assert ended is not None
            assert "Restore the folder" in ended.why
        (tmp_path / "elsewhere").rename(node.folder)
        assert await start(node) is None
        assert taken <= await found_by(node)
        assert "data.gone" not in os.listdir(tmp_path)


@pytest.mark.slow
async def test_it_begins_with_nothing_when_it_is_told_to(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        delete(node.folder)
        node.wait(20)
        ended = await start(node)
        assert ended is not None
        mark = ended.why.rpartition("delete ")[2].split()[0]
        os.unlink(mark)
        assert await start(node) is None
        assert await found_by(node) == set()
        warned = [one["message"] for one in node.log_lines() if one.get("level") == "warning"]
        assert warned.count("the data folder is empty: this node starts without any tasks") == 2


@pytest.mark.slow
async def test_a_backup_takes_the_place_of_a_folder_that_is_lost(tmp_path: Path) -> None:
    def taskq(*words: str | Path) -> None:
        subprocess.run([Path(sys.executable).with_name("taskq"), *words], check=True)

    backup = tmp_path / "backup"
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=5) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
        await asyncio.to_thread(taskq, "backup", "create", backup, "--url", node.url)
        delete(node.folder)
        node.wait(20)
        place = ("--data-dir", node.folder, "--node-id", "node1")
        await asyncio.to_thread(taskq, "backup", "restore", backup, *place)
        assert await start(node) is None
        assert taken <= await found_by(node)


@pytest.mark.slow
@pytest.mark.parametrize("harm", [move, delete, replace_by_copy])
async def test_the_others_go_on_and_give_a_member_what_it_lacks(
    tmp_path: Path, harm: Callable[[Path], None]
) -> None:
    with LiveCluster(tmp_path) as cluster:
        cluster.start()
        await cluster.whole()
        name = await cluster.leader()
        node = cluster.nodes[name]
        monitoring = node.addresses()["monitoring"]
        others = ",".join(f"{one.host}:{one.port}" for one in cluster.nodes.values() if one != node)
        async with AsyncClient(f"taskq://{others}", timeout=20) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            harm(node.folder)
            taken |= {str((await client.submit("q", b"x")).id) for _ in range(20)}
            if harm is not replace_by_copy:
                _, why = await until_status(monitoring, "/readyz", 503, NOTICED_SECS)
                assert "data folder is missing" in why
                assert (await asked(monitoring, "/livez"))[0] == 200
            if harm is move:
                (node.folder.with_name("elsewhere")).rename(node.folder)
            if harm is delete:
                node.folder.mkdir()
            await cluster.whole()
            assert node.running
            await until_status(monitoring, "/readyz", 200, 20)
        # With one of the others gone, what this node has counts.
        cluster.kill(next(one for one in cluster.nodes if one != name))
        async with AsyncClient(node.url, timeout=20) as client:
            assert taken <= {str(view.id) async for view in client.tasks()}


# --- mounts --------------------------------------------------------------------------------------


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A folder on which a file system of its own is mounted."""
    if os.geteuid():
        pytest.skip("a mount needs root")
    place = tmp_path / "data"
    place.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=300M", "taskq", place)
    yield place
    unmount_all(place)


def unmount_all(place: Path) -> None:
    while os.path.ismount(place):
        unmount(place)


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True)


def unmount(place: Path) -> None:
    run("umount", "--lazy", place)


def mount_over(place: Path) -> None:
    run("mount", "-t", "tmpfs", "taskq", place)


@pytest.mark.root
@pytest.mark.parametrize("harm", [unmount, mount_over])
async def test_a_disk_that_is_unmounted_or_hidden(
    tmp_path: Path, disk: Path, harm: Callable[[Path], None]
) -> None:
    with LiveNode(tmp_path, {"persistence.disk_reserve_bytes": 0}) as node:
        assert node.folder == disk
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url, timeout=5) as client:
            taken = {str((await client.submit("q", b"x")).id) for _ in range(20)}
            harm(disk)
            assert await submit_until_refused(client) == set()
        node.wait(20)
        assert node.returncode == BROKEN
        ended = await start(node)
        assert ended is not None, "it serves from the disk below"
        assert "mount its disk" in ended.why
        if harm is mount_over:
            run("umount", disk)
            assert await start(node) is None
            assert taken <= await found_by(node)


@pytest.mark.root
async def test_a_member_waits_for_its_disk(tmp_path: Path) -> None:
    if os.geteuid():
        pytest.skip("a mount needs root")
    with LiveCluster(tmp_path, settings={"persistence.disk_reserve_bytes": 0}) as cluster:
        node = cluster.nodes["n2"]
        node.folder.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", "size=300M", "taskq", node.folder)
        try:
            cluster.start()
            await cluster.whole()
            unmount(node.folder)
            monitoring = node.addresses()["monitoring"]
            await until_status(monitoring, "/readyz", 503, NOTICED_SECS)
            await asyncio.sleep(3)
            assert list(node.folder.iterdir()) == [], "it writes to the disk below"
            run("mount", "-t", "tmpfs", "-o", "size=300M", "taskq", node.folder)
            await cluster.whole()
            assert (node.folder / "log" / "CURRENT").exists()
        finally:
            unmount_all(node.folder)
