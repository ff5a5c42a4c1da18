"""Today's nodes and workers continue the work that each release left behind when it was killed.

`tests/formats/crashed/make.py` describes the folders and backups, and what was acknowledged.
"""

import asyncio
import gzip
import itertools
import json
import shutil
import sys
import time
from collections import Counter
from contextlib import contextmanager

import pytest

from chaos.live.alike import differences
from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq import Client, TaskqError, commands
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX, RELEASED_LEVELS
from taskq.messages.flow import ListLanes
from tests.formats.archives import unpack_archive
from tests.formats.content import content
from tests.formats.crashed import shop
from tests.formats.crashed.rounds import LARGE, described_tasks
from tests.integration import warm
from tests.nodes import ROOT, bring_up, clean_environment
from tests.waiting import until

KEPT = ROOT / "tests/formats"
VERSIONS = sorted(path.parent.name for path in KEPT.glob("*/expected.json"))
each_release = pytest.mark.parametrize("version", VERSIONS)

# The effects that each kind of order in `rounds.py` has in the end.
EFFECTS = {
    "mailed": ["mail"],
    "unpacked": ["pack"],
    "shipped": ["charge", "mail", "ship"],
    "unapproved": ["charge", "mail", "ship"],
    "packing": ["charge", "pack", "ship"],
    "concurrent": ["charge", "pack", "ship"],
    "refunding": ["charge", "refund", "pack", "close"],
    "interrupted": ["charge", "ship"],
    "exact": ["charge", "ship"],
    "handled": ["decline", "invoice"],
    "deleted": ["decline", "invoice"],
}
# A workflow that waits for its signal, and is cancelled by the test.
CANCELLED_TODAY = "unapproved 1"


class Crash:
    """The folders `crashed-NAME` of a release, and the `record` of what they had acknowledged."""

    def __init__(self, version, name):
        self.stem = KEPT / version / f"crashed-{name}"
        recorded = json.loads(self.stem.with_suffix(".json").read_text("utf-8"))
        self.record = {"handled": {}, "deleted": {}} | recorded  # these begin at level 7
        # A version that is being released is not listed yet.
        self.level_today = max(LEVEL_FLOOR, RELEASED_LEVELS.get(version, LEVEL_MAX))

    def unpack(self, home):
        """Writes the folder of each node to `home`/NODE/data."""
        unpack_archive(self.stem.with_suffix(".tar.gz"), home / "unpacked")
        for name in self.record["positions"]:
            shutil.copytree(home / "unpacked" / name, home / name / "data")

    def unpack_backup(self, home):
        backup = home / "backup"
        backup.write_bytes(gzip.decompress(self.stem.with_suffix(".backup.gz").read_bytes()))
        return backup

    @property
    def member_with_longest_log(self):
        positions = self.record["positions"]
        return max(positions, key=lambda name: positions[name][1])


def run_taskq(*words):
    arguments = map(str, words)
    done = warm.run(
        "taskq.cli", *arguments, folder=None, environment=clean_environment(), timeout=30
    )
    assert done.returncode == 0, done.stdout + done.stderr


@contextmanager
def single_broker(home, name="one"):
    """Runs a broker on the folder `home`/`name`/data, and yields its URL."""
    with LiveNode(home / name, {"raft.node_id": name}) as node:
        bring_up(node)
        yield node.url


def start_whole(cluster, *names):
    cluster.start(names)
    asyncio.run(cluster.whole())


def assert_same_states(cluster):
    """Stops the nodes, and compares their stored states byte by byte."""
    assert asyncio.run(differences(cluster)) == []


def assert_nothing_is_lost(url, crash):
    record = crash.record
    with Client(url) as client:
        found = described_tasks(client)
        assert client.call(commands.GetCluster()).level == crash.level_today

        # The lease of the interrupted run ends within seconds.
        interrupted = {task for order, task in record["app"].items() if "interrupted" in order}
        assert interrupted <= set(found)
        wanted = {task: facts for task, facts in record["tasks"].items() if task not in interrupted}
        assert {task: found.get(task) for task in wanted} == wanted

        assert set(found).isdisjoint(record["deleted"].values())
        for refusal in client.redrive(record["handled"].values()):
            assert isinstance(refusal, TaskqError)

        for key, holder in record["unique"].items():
            assert client.submit("unique", b"", unique=key).id.hex == holder
        assert list(client.schedules) == record["schedules"]
        for key, value in record["map"].items():
            assert client.maps["stock"].get(key) == value.encode()
        weights = {lane.lane: lane.weight for lane in client.call(ListLanes()).lanes}
        assert record["lanes"].items() <= weights.items()


def assert_work_goes_on(url, crash, home):
    record = crash.record
    with Client(url) as client:
        finish_plain_tasks(client, record)
        with todays_worker(url, home / "effects"):
            finish_app_tasks(client, record)
    effects = record["effects"] + (home / "effects").read_text("utf-8").splitlines()
    orders = [*record["app"], *record["handled"], *record["deleted"]]
    wanted = [f"{action} {order}" for order in orders for action in effects_of(order)]
    assert Counter(effects) == Counter(wanted)


def effects_of(order):
    return EFFECTS["refunding" if order == CANCELLED_TODAY else order.split()[0]]


def finish_plain_tasks(client, record):
    """Ends the old leases with their old tokens. A claim then gets only the tasks that waited."""
    for task, token in record["leases"].items():
        client.call(commands.TaskResult(bytes.fromhex(task), token, True))
        assert client.status(task).state.name == "COMPLETED"

    queues = ["work", "lanes", "large", "failing", "unique"]
    claimed = []
    for number in itertools.count(1):
        batch = client.call(commands.ClaimTask(b"t" * 16, number, number, queues, 10)).tasks
        if not batch:
            break
        claimed += batch
    ready = [
        task
        for task, (queue, state, *_) in record["tasks"].items()
        if queue in queues and state == "ready"
    ]
    assert sorted(task.task_id.hex() for task in claimed) == ready
    assert {task.payload for task in claimed if task.queue == "large"} == {LARGE}
    assert min(task.token for task in claimed) > max(record["leases"].values())


@contextmanager
def todays_worker(url, effects):
    command = [sys.executable, "-m", "taskq.cli", "worker", f"{shop.__name__}:app"]
    environment = clean_environment({"TASKQ_URL": url, "SHOP_EFFECTS": str(effects)})
    with warm.Popen([*command, "--executor=thread"], cwd=ROOT, env=environment) as worker:
        try:
            yield
        finally:
            worker.kill()


def finish_app_tasks(client, record):
    orders = record["app"]
    for order, task in orders.items():
        if order == CANCELLED_TODAY:
            client.cancel(task)
        elif order.startswith(("unapproved", "concurrent", "exact")):
            client.steps.signal(task, "approved", b'"after"')

    def statuses():
        return client.statuses(orders.values())

    until(lambda: all(status.finished for status in statuses()), within_secs=30, seen=statuses)
    for order, task in orders.items():
        status = client.status(task)
        if "refund" in effects_of(order):
            assert status.state.name == "CANCELLED", status
        else:
            assert status.state.name == "COMPLETED", status
            result = client.call(commands.QueryStatus(bytes.fromhex(task))).result
            assert json.loads(result) == result_of(order)


def result_of(order):
    kind = order.split()[0]
    lines = [f"{action} {order}" for action in EFFECTS[kind]]
    if kind in ("mailed", "unpacked"):
        return lines[0]
    if kind == "interrupted":
        return lines
    approver = "before" if kind in ("shipped", "packing") else "after"
    return [lines[0], approver, *lines[1:]]


@pytest.mark.lengthy
@each_release
def test_a_single_broker_continues_all_work(version, tmp_path):
    crash = Crash(version, "one")
    crash.unpack(tmp_path)
    with single_broker(tmp_path) as url:
        assert_nothing_is_lost(url, crash)
        assert_work_goes_on(url, crash, tmp_path)


@pytest.mark.lengthy
def test_a_folder_of_level_1_starts_although_its_wall_time_is_ahead(tmp_path):
    crash = Crash("0.1.0", "ahead")
    crash.unpack(tmp_path)
    copy = shutil.copytree(tmp_path / "one/data", tmp_path / "copy")
    assert content(copy, "one", member=False).machine().wall_ms > time.time() * 1000

    with single_broker(tmp_path) as url:
        assert_nothing_is_lost(url, crash)
        assert_work_goes_on(url, crash, tmp_path)


@pytest.mark.slow
@each_release
def test_three_members_continue_all_work_and_agree(version, tmp_path):
    crash = Crash(version, "members")
    crash.unpack(tmp_path)
    with LiveCluster(tmp_path) as cluster:
        start_whole(cluster)
        assert_nothing_is_lost(cluster.url, crash)
        assert_work_goes_on(cluster.url, crash, tmp_path)
        assert_same_states(cluster)


def elected_member(cluster):
    """Returns the id of a member that leads, whether or not it has raised the level, or None."""
    for name in cluster.nodes:
        status = asyncio.run(cluster.status(name))
        if status is not None and status.leader == name:
            return name
    return None


@pytest.mark.slow
@each_release
def test_a_lost_state_and_a_leader_that_is_killed_at_its_start_lose_nothing(version, tmp_path):
    """The member without a state replays its whole log, which begins at level 1."""
    crash = Crash(version, "members")
    crash.unpack(tmp_path)
    rebuilding = crash.member_with_longest_log
    with LiveCluster(tmp_path) as cluster:
        folder = cluster.nodes[rebuilding].folder
        shutil.rmtree(folder / "state")
        cluster.start()
        first_leader = until(lambda: elected_member(cluster), "a member is elected")
        cluster.kill(first_leader)
        assert_nothing_is_lost(cluster.url, crash)

        start_whole(cluster, first_leader)
        assert_same_states(cluster)

    # A snapshot from another member would have replaced the beginning of the log.
    first_index, _, _ = content(folder, rebuilding, member=True).entries[0]
    assert first_index == 1


@pytest.mark.slow
@each_release
def test_a_surviving_member_continues_all_work_alone(version, tmp_path):
    crash = Crash(version, "members")
    crash.unpack(tmp_path)
    name = crash.member_with_longest_log
    with LiveCluster(tmp_path) as cluster:
        alone = {"raft.peers": f"{name}=127.0.0.1:{cluster.raft_ports[name]}"}
        with cluster.make(name, alone) as node:
            run_taskq("cluster", "recover", "--accept-loss", "--yes", "--data-dir", node.folder)
            bring_up(node)
            assert_nothing_is_lost(node.url, crash)
            assert_work_goes_on(node.url, crash, tmp_path)


@pytest.mark.lengthy
@each_release
def test_a_backup_restores_as_a_single_broker(version, tmp_path):
    crash = Crash(version, "members")
    backup = crash.unpack_backup(tmp_path)
    run_taskq("backup", "verify", backup)
    folder = tmp_path / "one/data"
    run_taskq("backup", "restore", backup, "--data-dir", folder, "--form=single", "--node-id=one")
    with single_broker(tmp_path) as url:
        assert_nothing_is_lost(url, crash)


@pytest.mark.slow
@each_release
def test_a_backup_restores_as_three_members_that_continue_all_work(version, tmp_path):
    crash = Crash(version, "members")
    backup = crash.unpack_backup(tmp_path)
    with LiveCluster(tmp_path) as cluster:
        first = cluster.nodes["n1"]
        run_taskq("backup", "restore", backup, "--data-dir", first.folder, "--node-id=n1")
        bring_up(first)
        cluster.start(["n2", "n3"])
        for name in ("n2", "n3"):
            address = f"127.0.0.1:{cluster.raft_ports[name]}"
            run_taskq("cluster", "add", name, address, "--url", first.url)
        asyncio.run(cluster.whole())

        assert_nothing_is_lost(cluster.url, crash)
        assert_work_goes_on(cluster.url, crash, tmp_path)
        assert_same_states(cluster)
