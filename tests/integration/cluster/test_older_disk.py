"""Tests real members that come back with an older disk (rule A10 in `cluster/DESIGN.md`)."""

import shutil

import pytest

from chaos.live.cluster import LiveCluster, NotWhole
from chaos.live.members import grow, shrink
from cluster.storage.folder.identity import require_identity
from taskq import AsyncClient
from taskq.commands import TransferLeadership
from taskq.levels import NAMED_DISKS
from taskq.membership.condition import Condition
from taskq.results import MemberView
from tests.integration.backup.test_recovery import missing, taskq
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.timeout(100)]


@pytest.fixture
async def cluster(tmp_path):
    """Provides three members at a feature level that names disks. The leader is n1."""
    with LiveCluster(tmp_path / "cluster") as cluster:
        cluster.start()
        await cluster.whole()

        async def is_raised():
            return (await cluster.status("n3")).level >= NAMED_DISKS

        await until_async(is_raised)
        await cluster.ask(await cluster.leader(), TransferLeadership("n1"))
        await cluster.whole()
        yield cluster


async def submit_tasks(cluster):
    async with AsyncClient(cluster.nodes["n1"].url, timeout=20) as client:
        return [(await client.submit("orders")).id for _ in range(20)]


async def assert_all_exist(url, task_ids):
    async with AsyncClient(url, timeout=20) as client:
        assert await missing(client, task_ids) == []


def put_back(older_folder, node):
    shutil.rmtree(node.folder)
    shutil.copytree(older_folder, node.folder)


async def wait_until_replaced(cluster):
    """Waits until n3 has set its older disk aside and votes again. Returns the folder of that."""
    set_aside = cluster.nodes["n3"].folder / "set-aside"

    async def kept_folders():
        return list(set_aside.glob("*-older-disk/log"))

    await until_async(kept_folders)
    await cluster.whole()
    (kept_folder,) = set_aside.glob("*-older-disk")
    return kept_folder


async def start_without_volume(cluster, older_folder):
    cluster.kill("n3")
    cluster.nodes["n3"].folder.rename(older_folder)
    cluster.start(["n3"])


async def lose_volume_while_running(cluster, older_folder):
    node = cluster.nodes["n3"]
    cluster.pause("n3")
    node.folder.rename(older_folder)
    node.folder.mkdir()
    cluster.resume("n3")
    await submit_tasks(cluster)

    async def has_new_log():
        return (node.folder / "log").exists()

    await until_async(has_new_log)


@pytest.mark.parametrize("lose_disk", [start_without_volume, lose_volume_while_running])
async def test_an_older_disk_elects_nobody_and_is_replaced(cluster, tmp_path, lose_disk):
    older_folder = tmp_path / "older"
    await lose_disk(cluster, older_folder)
    await cluster.whole()
    # n2 reports only a member list that it knows to be committed. A crash could make it forget.
    await cluster.same_index(still_secs=0.2)
    cluster.nodes["n2"].terminate()
    task_ids = await submit_tasks(cluster)
    cluster.kill("n1", "n3")
    put_back(older_folder, cluster.nodes["n3"])
    cluster.start(["n2", "n3"])

    async def knows_its_disk():
        status = await cluster.status("n3")
        views = [] if status is None else [MemberView(*row) for row in status.members]
        return any(view.condition == Condition.SUPERSEDED for view in views)

    await until_async(knows_its_disk)
    with pytest.raises(NotWhole):
        await cluster.leader(timeout_secs=2)
    assert not list(cluster.nodes["n3"].folder.glob("set-aside/*-older-disk"))
    cluster.start(["n1"])
    await wait_until_replaced(cluster)
    cluster.kill("n1")
    await assert_all_exist(cluster.url, task_ids)


async def test_the_disk_from_before_a_removal_is_set_aside_and_can_be_recovered(cluster, tmp_path):
    task_ids = await submit_tasks(cluster)
    await cluster.same_index(still_secs=0.2)
    older_folder = tmp_path / "older"
    cluster.kill("n3")
    cluster.nodes.pop("n3").folder.rename(older_folder)
    await shrink(cluster, "n3")
    await grow(cluster, "n3")
    await cluster.whole()
    node = cluster.nodes["n3"]
    cluster.kill("n3")
    put_back(older_folder, node)
    cluster.start(["n3"])
    kept_folder = await wait_until_replaced(cluster)
    assert require_identity(node.folder).disk_id != require_identity(older_folder).disk_id

    cluster.kill("n1", "n2", "n3")
    await taskq("cluster", "recover", "--accept-loss", "--node-id", "n3", "--data-dir", kept_folder)
    put_back(kept_folder.rename(tmp_path / "recovered"), node)
    cluster.start(["n3"])
    await assert_all_exist(node.url, task_ids)


async def test_a_folder_from_a_file_system_snapshot_gets_its_entries_again(cluster, tmp_path):
    """Such a folder has the right disk id. Only a running leader knows what it is missing."""
    node = cluster.nodes["n3"]
    cluster.pause("n3")
    shutil.copytree(node.folder, tmp_path / "snapshot")
    cluster.resume("n3")
    task_ids = await submit_tasks(cluster)
    await cluster.same_index(still_secs=0.5)
    cluster.kill("n3")
    put_back(tmp_path / "snapshot", node)
    cluster.start(["n3"])
    await cluster.same_index(still_secs=0.5)
    assert "lost entries that it had synced" in cluster.nodes["n1"].log_tail(100_000)
    cluster.kill("n1")
    await assert_all_exist(node.url, task_ids)
