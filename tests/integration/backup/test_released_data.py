"""A folder and a backup that a real node of version 0.2.0 wrote, with all its features in use."""

import os
import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import msgpack
import pytest

from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, NoHistory
from taskq import Client, commands
from taskq.levels import LEVEL_FLOOR
from taskq.messages import flow
from tests.formats.flow_control import Run, claim, complete, everything
from tests.nodes import ROOT, bring_up

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]


def run_module(variables, module, *words):
    command = [sys.executable, "-m", module, *map(str, words)]
    subprocess.run(command, env=os.environ | variables, check=True)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    home = tmp_path_factory.mktemp("old")
    try:
        code = RELEASES["0.2.0"].unpack(home / "released")
    except NoHistory as error:
        pytest.skip(str(error))
    released = {"PYTHONPATH": f"{code}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}
    with LiveNode(home, environment=released) as node:
        bring_up(node)
        run_module(released, "tests.formats.flow_control", node.url, home / "found")
        run_module(released, "taskq.cli", "backup", "create", home / "backup", "--url", node.url)
        node.kill()
    rows, found = msgpack.unpackb((home / "found").read_bytes())
    runs = {run.payload: run for run in map(Run._make, rows)}
    return SimpleNamespace(folder=node.folder, backup=home / "backup", found=found, runs=runs)


@pytest.mark.parametrize("source", ["folder", "backup"])
def test_it_opens_whole_and_the_work_goes_on_at_the_floor(old, source, tmp_path):
    node = LiveNode(tmp_path)
    if source == "folder":
        shutil.copytree(old.folder, node.folder)
    else:
        run_module({}, "taskq.cli", "backup", "verify", old.backup)
        words = ("--data-dir", node.folder, "--form", "single")
        run_module({}, "taskq.cli", "backup", "restore", old.backup, *words)
    with node, Client(node.url) as client:
        bring_up(node)
        assert everything(client) == old.found
        assert client.call(commands.GetCluster()).level == LEVEL_FLOOR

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
