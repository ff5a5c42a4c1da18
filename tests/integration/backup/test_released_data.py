"""A folder and a backup that a real node of version 0.2.0 wrote, with all its features in use."""

import os
import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq import Client, TaskSpec, commands
from taskq.levels import LEVEL_MAX
from taskq.messages import flow, maps, schedules
from taskq.results import Upgraded
from tests.formats.work import told
from tests.nodes import bring_up

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

WORKER = b"w" * 16
HOUR_MS = 3_600_000


def taskq_command(variables, *words):
    command = [sys.executable, "-m", "taskq.cli", *map(str, words)]
    subprocess.run(command, env=os.environ | variables, check=True)


def serve(node):
    bring_up(node)
    return Client(node.url)


def claim(client, number, queue="q"):
    claiming = commands.ClaimTask(WORKER, number, number, [queue], 10, 0, HOUR_MS)
    return {task.payload: task for task in client.call(claiming).tasks}


def complete(client, *tasks):
    for task in tasks:
        client.call(commands.TaskResult(task.task_id, task.token, True, task.payload))


def fill(client):
    """Returns the runs that are under way."""
    client.call(commands.RegisterWorker(WORKER, "worker", 10, HOUR_MS))
    client.limits.put("api", rate="100/h", concurrency=1)
    client.lanes.weight("heavy", 3)
    client.call(flow.BlockTasks("blocked", note="a bug"))
    client.submit("q", b"kept", unique="kept", unique_for=3600)
    client.submit("q", b"dead", unique="dead", lane="heavy")
    client.submit("q", b"holder", unique="key")
    client.submit("q", b"limited 1", limits=["api"], lane="heavy")
    client.submit("q", b"limited 2", limits=["api"], lane="light")
    client.submit("q", b"alone 1", lane="one", lane_concurrency=1)
    client.submit("q", b"alone 2", lane="one", lane_concurrency=1)
    client.submit("q", b"blocked", name="blocked")
    runs = claim(client, 1)
    complete(client, runs.pop(b"kept"))
    client.call(commands.TaskResult(*runs.pop(b"dead")[:2], False, None, "no", False))
    client.submit("q", b"successor", unique="key", on_conflict="replace")
    for payload in (b"first", b"last"):
        client.submit("later", payload, unique="debounced", debounce=3600)
    client.schedules.put("daily", TaskSpec(queue="ticks", payload=b"tick"), every=86_400)
    client.schedules.put("paused", TaskSpec(queue="ticks"), cron="0 3 * * *").pause("why")
    client.maps["m"].set("lasting", b"x" * 5_000)
    client.maps["m"].set("passing", b"y", ttl=3600)
    client.maps["m"].add("count", 7)
    return runs


def everything(client):
    """What a client can find out. Fields that later versions add are left out."""
    tasks = client.call(commands.ListTasks()).tasks
    views = client.call(schedules.ListSchedules()).schedules
    return {
        # The date of a delay moves by the time for which no node runs.
        "tasks": [told(one._replace(due_wall_ms=0)) for one in tasks],
        "payloads": [client.call(commands.DescribeTask(one.task_id, 99)).payload for one in tasks],
        "limits": [one[:7] for one in client.call(flow.ListLimits()).limits],
        "lanes": [one[:6] for one in client.call(flow.ListLanes()).lanes],
        "blocks": [one[:6] for one in client.call(flow.ListBlocks()).blocks],
        "schedules": [one[:16] for one in views],
        "map": client.call(maps.ListKeys("m")).pairs,
    }


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    home = tmp_path_factory.mktemp("old")
    try:
        released = environment(RELEASES["0.2.0"].unpack(home / "released"))
    except NoHistory as error:
        pytest.skip(str(error))
    with LiveNode(home) as node:
        node.environment = released
        with serve(node) as client:
            assert client.call(commands.GetCluster()).level_possible == 2
            runs = fill(client)
            client.schedules["daily"].trigger()
            taskq_command(released, "backup", "create", home / "backup", "--url", node.url)
            found = everything(client)
        node.kill()
    return SimpleNamespace(folder=node.folder, backup=home / "backup", found=found, runs=runs)


@pytest.mark.parametrize("source", ["folder", "backup"])
def test_it_opens_whole_and_the_work_goes_on_at_the_new_level(old, source, tmp_path):
    node = LiveNode(tmp_path)
    if source == "folder":
        shutil.copytree(old.folder, node.folder)
    else:
        taskq_command({}, "backup", "verify", old.backup)
        words = ("--data-dir", node.folder, "--form", "single")
        taskq_command({}, "backup", "restore", old.backup, *words)
    with node, serve(node) as client:
        assert everything(client) == old.found
        assert client.call(commands.UpgradeCluster()) == Upgraded(2, LEVEL_MAX)
        assert everything(client) == old.found

        assert client.submit("q", b"kept", unique="kept").joined
        assert client.submit("later", b"newer", unique="debounced", debounce=3600).joined
        assert claim(client, 2) == {}
        complete(client, *old.runs.values())
        client.call(flow.UnblockTasks("blocked"))
        assert client.redrive([task.id for task in client.tasks(state="dead")]) == [None]
        (limited,) = {b"limited 1", b"limited 2"} - set(old.runs)
        assert set(claim(client, 3)) == {b"successor", limited, b"alone 2", b"blocked", b"dead"}
        assert set(claim(client, 4, "ticks")) == {b"tick"}
        assert client.schedules["daily"].next()[0] > datetime.now(UTC) + timedelta(hours=23)
        assert client.maps["m"].add("count") == 8
