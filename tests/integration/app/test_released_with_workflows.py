"""Workflows beside the workers and nodes of the previous release."""

from contextlib import closing
from pathlib import Path

import pytest

import taskq
from chaos.live.node import LiveNode
from taskq.commands import GetCluster, UpgradeCluster
from taskq.levels import LEVEL_FLOOR
from tests.formats.archives import unpack_archive
from tests.integration.app.lab import Lab
from tests.integration.app.test_released_workers import (
    RELEASE,
    environment_of_previous_release,
)
from tests.nodes import bring_up
from tests.waiting import until

pytestmark = pytest.mark.slow

FORMATS = Path(__file__).parents[2] / "formats"
APP = """
app = taskq.App(queue=os.environ["Q"])

@app.periodic(every=3600)
@app.task(name="tidy")
def tidy():
    return "tidy"

@app.workflow(name="releases")
def releases():
    first = taskq.step("first", lambda: release)
    taskq.Signal("go").wait()
    return [first, taskq.step("second", lambda: release)]

@app.workflow(name="order")
def order():
    open("begun", "w").close()
    return [taskq.step("mail", str, user) for user in "ab"]
"""


@pytest.mark.parametrize("previous_begins", [True, False])
def test_workers_of_both_releases_continue_each_others_workflows(
    tmp_path: Path, lab: Lab, previous_begins: bool
) -> None:
    workers = [
        ("previous", environment_of_previous_release(tmp_path)),
        ("present", {}),
    ]
    if not previous_begins:
        workers.reverse()
    releases, environments = zip(*workers, strict=True)
    lab.write(shop=RELEASE + APP)
    handle = lab.submit("releases")
    first_worker = lab.work("shop:app", "--executor=thread", **environments[0])
    until(lambda: handle.status().suspended, within_secs=30, seen=lab.log)
    first_worker.terminate()
    assert first_worker.wait(30) == 0

    taskq.Signal("go").send(handle)
    lab.work("shop:app", "--executor=thread", **environments[1])
    assert handle.result(timeout=30) == list(releases)


def test_a_worker_waits_for_the_upgrade_of_a_cluster_below_the_floor(tmp_path: Path) -> None:
    released = environment_of_previous_release(tmp_path)
    node = LiveNode(tmp_path / "node", {"raft.node_id": "one"}, environment=released)
    # The previous release serves a folder of the first version at that version's feature level.
    unpack_archive(FORMATS / "0.1.0" / "one.tar.gz", node.home)
    (node.home / "one").rename(node.folder)
    with node:
        bring_up(node)
        with closing(Lab(tmp_path, node.url)) as lab:
            assert lab.client.call(GetCluster()).level < LEVEL_FLOOR
            lab.write(shop=RELEASE + APP)
            lab.work("shop:app", "--concurrency=1")
            order = lab.submit("order")
            assert lab.result("tidy") == "tidy"
            until(lambda: lab.log().count("taskq cluster upgrade") == 2, seen=lab.log)
            until(lambda: order.status().state is taskq.TaskState.SCHEDULED)
            assert not (tmp_path / "begun").exists()

            lab.client.call(UpgradeCluster())
            assert order.result(timeout=30) == ["a", "b"]
            until(lambda: "Schedules: tidy" in lab.log(), within_secs=30)
            assert "Traceback" not in lab.log()
