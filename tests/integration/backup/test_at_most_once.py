"""A restore or a recovery makes dead letters of the due tasks that must run at most once."""

import json
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

from cluster.replication.offline.alone import stand_ins
from cluster.replication.offline.looking import examine
from cluster.replication.raft.raft import REGULAR
from cluster.storage.offline.log_end import end_log
from taskq import commands
from taskq.backup.file_format import BackupHead, BackupWriter
from taskq.backup.folder import NewFile
from taskq.cli.backup import at_most_once
from taskq.cli.main import cli
from taskq.machine.records import keys
from taskq.machine.records.entry import encode_entry
from taskq.messages.actions import ACT_COUNT_MAX
from taskq.messages.catalogue import Function, PublishFunctions
from taskq.messages.flow import Enqueue
from taskq.primitives.pairs import pack_pair
from taskq.results import TaskState
from tests.integration.backup.test_offline import MEMBER
from tests.integration.config.live_node import running
from tests.unit.machine.flow import twins
from tests.unit.machine.steps.runs import HOUR, Runs

DAY = 24 * HOUR
ONCE = {"at_most_once": 1}


@pytest.fixture(autouse=True)
def yesterday(monkeypatch) -> int:
    """Makes the states of these tests a day old, and returns their wall time."""
    monkeypatch.setattr(twins, "WALL", time.time_ns() // 1_000_000 - DAY)
    return twins.WALL


def back_up(runs: Runs, folder: Path) -> Path:
    path = folder / "night.backup"
    head = BackupHead("c" * 32, "node1", "0.6.0", 100, (1, 1), 0, keys.FORMAT, 1, False, twins.WALL)
    with BackupWriter(NewFile(path, overwrite=True)) as writer:
        writer.begin(head)
        writer.add(b"".join(pack_pair(*pair) for pair in sorted(runs.view.values.items())))
        writer.finish()
    return path


def command(*words):
    return CliRunner().invoke(cli, list(map(str, words)))


def restore(runs: Runs, folder: Path, *options: str):
    file = back_up(runs, folder)
    return command("backup", "restore", file, "--data-dir", folder / "data", *options)


def recover(folder: Path, *options: str):
    return command("cluster", "recover", "--data-dir", folder / "data", "--accept-loss", *options)


async def states_of(node, task_ids: list[bytes]) -> list[TaskState]:
    views = [await node.client.call(commands.QueryStatus(task_id)) for task_id in task_ids]
    return [TaskState(view.state) for view in views]


@pytest.mark.parametrize("level", [6, 7])
async def test_a_restore_ends_the_tasks_that_may_have_run(tmp_path, yesterday, level):
    runs = Runs(level=level)
    definition = b'{"options":{"at_most_once":true}}'
    runs.do(PublishFunctions("shop", bytes(32), [Function("plain", "pay", "shop", definition)]))
    due_ids = [
        *(runs.one_in(state, **ONCE) for state in ("ready", "scheduled", "retrying")),
        runs.new_id(run_at_wall_ms=yesterday + HOUR, **ONCE),
        runs.new_id(queue="plain", name="pay"),
    ]
    kept = {
        runs.one_in("leased", **ONCE): TaskState.LEASED,
        runs.new_id(delay_ms=2 * DAY, **ONCE): TaskState.SCHEDULED,
        runs.new_id(run_at_wall_ms=yesterday + 2 * DAY, **ONCE): TaskState.SCHEDULED,
        runs.new_id(queue="plain", name="mail"): TaskState.READY,
    }
    document = json.loads(restore(runs, tmp_path, "--yes", "--json").stdout)
    assert document["dead_letters"] == len(due_ids)
    assert document["level_raised"] == (level == 6)
    async with running(tmp_path) as node:
        assert set(await states_of(node, due_ids)) == {TaskState.DEAD}
        assert await states_of(node, list(kept)) == list(kept.values())
        assert (await node.client.call(commands.GetCluster())).level == 7


async def test_a_restore_ends_a_running_child_and_its_parent_waits(tmp_path):
    runs = Runs()
    child = runs.child("pay", **ONCE)
    parent_id = runs.parent_of(child)
    runs.run("children")
    assert "--force" in restore(runs, tmp_path).stdout
    async with running(tmp_path) as node:
        states = await states_of(node, [parent_id, child.task.id])
    assert states == [TaskState.SCHEDULED, TaskState.DEAD]


async def test_many_tasks_end_before_the_first_claim(tmp_path):
    runs = Runs(restart_every=1_000)
    count = 2 * ACT_COUNT_MAX + 1
    runs.fill(count, **ONCE)
    assert f"{count} tasks with at_most_once" in restore(runs, tmp_path).stdout
    async with running(tmp_path) as node:
        claimed = await node.client.call(commands.ClaimTask(b"n" * 16, 1, 1, ["q"]))
        assert claimed.tasks == []
        assert (await node.client.stats()).states["dead"] == count


async def test_without_due_tasks_a_restore_keeps_the_level(tmp_path):
    runs = Runs(level=6)
    runs.one_in("leased", **ONCE)
    runs.submit(delay_ms=2 * DAY, **ONCE)
    assert restore(runs, tmp_path).exit_code == 0
    async with running(tmp_path) as node:
        await node.client.stats()
        assert (await node.client.call(commands.GetCluster())).level == 6


@pytest.mark.parametrize("answer", [False, True])
def test_a_restore_asks_before_it_raises_the_level(tmp_path, monkeypatch, answer):
    questions = []
    monkeypatch.setattr(at_most_once, "ask", lambda text: questions.append(text) or answer)
    runs = Runs(level=6)
    runs.submit(**ONCE)
    result = restore(runs, tmp_path)
    (question,) = questions
    assert "0.6.0" in question
    assert result.exit_code == (0 if answer else 1)
    assert (tmp_path / "data").exists() == answer


def test_bootstrap_needs_the_flag_to_raise_the_level(tmp_path, monkeypatch):
    monkeypatch.setenv("TASKQ_PERSISTENCE__DATA_DIR", str(tmp_path / "data"))
    runs = Runs(level=6)
    runs.submit(**ONCE)
    file = back_up(runs, tmp_path)
    refused = command("backup", "bootstrap", file)
    assert refused.exit_code == 1
    assert "--yes" in refused.stderr
    assert "1 task with at_most_once" in command("backup", "bootstrap", file, "--yes").stdout


def survivor(folder: Path, level: int) -> list[bytes]:
    """Creates a member whose state lacks its last entry. Returns the ids of three tasks.

    The state has a task that is due later, and a running one. The entry completes the latter, and
    submits a task that is due.
    """
    runs = Runs(level=level)
    run = runs.start(**ONCE)
    later_id = runs.new_id(delay_ms=2 * DAY, **ONCE)
    assert restore(runs, folder, "--form=cluster").exit_code == 0
    due = runs.new(**ONCE)
    batch = [commands.Ack(run.task_id, run.token), Enqueue([due])]
    entry = REGULAR + encode_entry(runs.now, twins.WALL + runs.now, batch, level)
    end_log(folder / "data", lambda last: [(last[0] + 1, last[1] + 1, entry)], stand_ins)
    return [later_id, run.task_id, due.id]


@pytest.mark.parametrize(("level", "option"), [(6, "--yes"), (7, "--node-id=node1")])
async def test_a_recovery_ends_the_due_tasks_of_its_log(tmp_path, level, option):
    task_ids = survivor(tmp_path, level)
    assert "1 task with at_most_once" in recover(tmp_path, option).stdout
    async with running(tmp_path, MEMBER) as node:
        states = await states_of(node, task_ids)
    assert states == [TaskState.SCHEDULED, TaskState.COMPLETED, TaskState.DEAD]


def test_a_recovery_changes_nothing_unless_it_may_raise_the_level(tmp_path):
    survivor(tmp_path, level=6)
    before = examine(tmp_path / "data")
    refused = recover(tmp_path, "--node-id=node1")
    assert refused.exit_code == 1
    assert "0.6.0" in refused.stderr
    assert examine(tmp_path / "data") == before
