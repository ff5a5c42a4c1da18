"""L8: what a user deletes leaves all files of a data folder within two days.

The tests search every byte of the folder. They move only the clock that times the erasure.
"""

import asyncio
import os
import time
from contextlib import suppress
from pathlib import Path

import pytest

from cluster.monitors import duties
from cluster.replication import erasure, replica, upkeep
from taskq import commands
from taskq.errors import Refusal
from taskq.limits import KIB
from taskq.machine.store.pages import rows
from taskq.messages.actions import ActOnIds
from taskq.messages.maps import DeleteKey, SetKey
from tests.integration.replication.group import members
from tests.integration.replication.node import Client, running
from tests.integration.replication.test_space import core_of, written
from tests.waiting import until_async

pytestmark = pytest.mark.lengthy

SECRET = b"carol@example.org"
# With these sizes, a payload is in its task's head, in a record, in a volume and in an entry file.
SIZES = (100, 1_500, 20 * KIB, 100 * KIB)
# Ordinary compaction never runs, so that it cannot do the eraser's work.
COMPACTING = {"compact_secs": 1e9}


class Calendar:
    """The system time as the eraser sees it."""

    def __init__(self):
        self.offset_secs = 0.0

    def now(self):
        return time.time() + self.offset_secs

    def pass_delay(self):
        self.offset_secs += erasure.DELAY_SECS


@pytest.fixture(autouse=True)
def calendar(monkeypatch):
    calendar = Calendar()
    monkeypatch.setattr(
        replica, "Upkeep", lambda *arguments: upkeep.Upkeep(*arguments[:-1], calendar.now)
    )
    monkeypatch.setattr(upkeep, "REST_SECS", 1e9)
    monkeypatch.setattr(erasure, "LOOK_SECS", 0.02)
    monkeypatch.setattr(erasure, "RETRY_SECS", 0.02)
    monkeypatch.setattr("cluster.replication.state.state_writer.WRITE_BEHIND_SECS", 0.01)
    return calendar


@pytest.fixture
def postponements(monkeypatch):
    """The reasons for which passes could not finish."""
    reasons = []
    monkeypatch.setattr(erasure.log, "warning", lambda _, reason: reasons.append(reason))
    return reasons


def files_with(text, folder):
    """Returns the kinds of files that contain the text, such as "log/.ldb"."""
    kinds = set()
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            with suppress(FileNotFoundError):
                if text in path.read_bytes():
                    kinds.add(f"{path.parent.name}/{path.suffix}")
    return kinds


def task_id(number):
    return number.to_bytes(16, "big")


def payload_of(text, size):
    """Repeats the text, so that a file still has a whole copy if it splits the payload."""
    return (text * size)[:size]


async def do(client, command):
    reply = await client.propose(command)
    assert not isinstance(reply, Refusal)
    return reply


async def submit(client, number, text, size, queue="q"):
    await do(client, commands.SubmitTask(task_id(number), queue, "", payload_of(text, size)))


async def delete(client, *numbers):
    acted = await do(client, ActOnIds("delete", [task_id(number) for number in numbers]))
    assert acted.done == len(numbers)


async def submit_secrets_among_others(client):
    """Returns the numbers of the tasks with the secret. Each is followed by an ordinary task."""
    for position, size in enumerate(SIZES):
        await submit(client, position + 1, SECRET, size)
        await submit(client, position + 101, b"kept", size)
    return range(1, len(SIZES) + 1)


async def idle_hours(client):
    """Adds the time marks that an idle leader proposes within two hours."""
    for _ in range(2):
        await do(client, commands.Advance(1))


def progress_of(node):
    return core_of(node).state.read_erasure_progress()


async def noted(*nodes):
    await until_async(lambda: all(progress_of(node).is_pending for node in nodes))


async def erased(node):
    count = node.machine.state.deletion_count
    await until_async(lambda: progress_of(node).erased_count == count)


def assert_others_are_whole(node):
    tasks = node.machine.state.tasks
    for position, size in enumerate(SIZES):
        assert tasks.payload_of(tasks.load(task_id(position + 101))) == payload_of(b"kept", size)


async def test_an_idle_single_node_erases_payloads_of_every_size(tmp_path, calendar):
    async with running(tmp_path, **COMPACTING) as (node, client):
        numbers = await submit_secrets_among_others(client)
        await written(node)
        await delete(client, *numbers)
        await noted(node)
        await idle_hours(client)
        assert files_with(SECRET, tmp_path) == {
            "log/.log",
            "log/.entries",
            "state/.log",
            "state/.volume",
        }

        calendar.pass_delay()
        await erased(node)

        assert files_with(SECRET, tmp_path) == set()
    async with running(tmp_path) as (node, _):
        assert_others_are_whole(node)


async def test_restarts_neither_postpone_nor_repeat_the_pass(tmp_path, calendar):
    async with running(tmp_path) as (_, client):
        numbers = await submit_secrets_among_others(client)
    async with running(tmp_path) as (_, client):
        await delete(client, *numbers)
    async with running(tmp_path, **COMPACTING) as (node, _):
        await noted(node)
    assert {"log/.ldb", "state/.ldb"} <= files_with(SECRET, tmp_path)

    calendar.pass_delay()
    async with running(tmp_path, **COMPACTING) as (node, client):
        await idle_hours(client)
        await erased(node)
    assert files_with(SECRET, tmp_path) == set()

    async with running(tmp_path, **COMPACTING) as (node, _):
        assert not progress_of(node).is_pending
        assert_others_are_whole(node)


async def test_a_deletion_after_the_note_is_erased_by_the_second_pass(tmp_path, calendar):
    async with running(tmp_path, **COMPACTING) as (node, client):
        await submit(client, 1, b"first secret", 100 * KIB)
        await delete(client, 1)
        await noted(node)
        await submit(client, 2, SECRET, 100 * KIB)
        await delete(client, 2)
        await idle_hours(client)
        await written(node)

        calendar.pass_delay()
        await until_async(lambda: progress_of(node).noted_count == 2)
        assert files_with(b"first secret", tmp_path) == set()

        await idle_hours(client)
        calendar.pass_delay()
        await erased(node)
        assert files_with(SECRET, tmp_path) == set()
    assert 2 * erasure.DELAY_SECS < 48 * 3_600


async def test_purged_rows_results_and_values_of_maps_are_erased(tmp_path, calendar, monkeypatch):
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 1)
    async with running(tmp_path, **COMPACTING) as (node, client):
        for number in range(1, 11):
            await submit(client, number, SECRET if number <= 3 else b"kept", 1_000)
        await do(client, SetKey("customers", "7", SECRET))
        await written(node)
        claim = await do(client, commands.ClaimTask(b"w" * 16, 1, 1, ["q"], 2))
        for run in node.machine.reply(claim).tasks:
            await do(client, commands.TaskResult(run[0], run[1], True, SECRET))
        await written(node)

        await asyncio.gather(  # These share a log entry, so one pass covers them all.
            delete(client, 1, 2),
            do(client, commands.PurgeQueue("q", 1)),
            do(client, DeleteKey("customers", "7")),
        )
        await noted(node)
        await idle_hours(client)
        calendar.pass_delay()
        await erased(node)

        assert files_with(SECRET, tmp_path) == set()
        assert node.machine.ready_count("q") == 7


async def test_a_clock_that_was_set_back_does_not_postpone_the_pass(tmp_path, calendar):
    async with running(tmp_path, **COMPACTING) as (node, client):
        await submit(client, 1, SECRET, 100)
        await delete(client, 1)
        await noted(node)
        await idle_hours(client)

        calendar.offset_secs = -365 * 86_400
        await erased(node)

        assert files_with(SECRET, tmp_path) == set()


async def test_a_pass_waits_for_a_backup_and_for_free_space(tmp_path, calendar, postponements):
    async with running(tmp_path, **COMPACTING) as (node, client):
        numbers = await submit_secrets_among_others(client)
        await written(node)
        export = core_of(node).state.export()
        await delete(client, *numbers)
        await noted(node)
        await idle_hours(client)

        calendar.pass_delay()
        await until_async(lambda: any("backup" in reason for reason in postponements))
        node._space.reserve_bytes = 1 << 62
        node._space.look()
        export.close()
        await until_async(lambda: any("reserve" in reason for reason in postponements))
        assert core_of(node).log.first_index == 1

        node._space.reserve_bytes = 0
        await erased(node)
        assert files_with(SECRET, tmp_path) == set()


async def test_a_pass_does_not_use_the_reserve(tmp_path, calendar, postponements):
    async with running(tmp_path, **COMPACTING) as (node, client):
        await submit(client, 1, SECRET, 100)
        await delete(client, 1)
        await noted(node)
        await idle_hours(client)
        await written(node)
        space = node._space
        space.reserve_bytes = 1 << 40
        space.free = lambda: space.reserve_bytes + 256 * KIB

        calendar.pass_delay()
        await until_async(lambda: postponements or not progress_of(node).is_pending)

        assert progress_of(node).is_pending
        assert "free bytes" in postponements[0]


async def test_a_backup_that_outlasts_a_pass_is_reported(
    tmp_path, calendar, postponements, monkeypatch
):
    exports = []
    rewrite_log = erasure.Eraser._rewrite_log

    async def then_begin_backup(eraser, index):
        await rewrite_log(eraser, index)
        if not exports:
            exports.append(eraser._core.state.export())

    monkeypatch.setattr(erasure.Eraser, "_rewrite_log", then_begin_backup)
    async with running(tmp_path, **COMPACTING) as (node, client):
        await delete(client, *await submit_secrets_among_others(client))
        await noted(node)
        await idle_hours(client)

        calendar.pass_delay()
        await until_async(lambda: any("backup" in reason for reason in postponements))
        exports[0].close()
        await erased(node)

        assert files_with(SECRET, tmp_path) == set()


async def test_a_node_without_deletions_keeps_its_whole_log(tmp_path, calendar, monkeypatch):
    look_count = 0
    look = erasure.Eraser._look

    async def look_a_day_later(eraser):
        nonlocal look_count
        calendar.pass_delay()
        await look(eraser)
        look_count += 1

    monkeypatch.setattr(erasure.Eraser, "_look", look_a_day_later)
    async with running(tmp_path, retention_size_max=0, **COMPACTING) as (node, client):
        await submit(client, 1, SECRET, 100)
        await do(client, commands.CancelTask(task_id(1)))
        await do(client, commands.Retain())
        await idle_hours(client)
        await written(node)
        looks_before = look_count
        await until_async(lambda: look_count >= looks_before + 3)

        assert node.machine.is_final(task_id(1)) is None
        assert core_of(node).log.first_index == 1


async def test_an_idle_leader_adds_time_marks_once_something_was_deleted(tmp_path):
    async with running(tmp_path, dedup_window_ms=0) as (node, client):
        machine = node.machine

        def mark_after_an_hour():
            return duties.propose_time_mark(machine, machine.elapsed_ms + duties.AGE_MARK_MS, 0)

        assert mark_after_an_hour() is None
        await submit(client, 1, SECRET, 100)
        await delete(client, 1)
        assert mark_after_an_hour() is not None


@pytest.mark.slow
async def test_the_leader_a_follower_and_a_member_that_was_absent_all_erase(tmp_path, calendar):
    async with members(tmp_path, **COMPACTING) as group:
        leader = await group.leader()
        client = Client(leader)
        numbers = await submit_secrets_among_others(client)
        await group.all_hold(*numbers)
        absent_id = next(name for name, node in group.replicas.items() if node is not leader)
        await group.stop(absent_id)
        await delete(client, *numbers)
        await noted(*group.replicas.values())
        await idle_hours(client)

        calendar.pass_delay()
        for node_id, node in group.replicas.items():
            await erased(node)
            assert files_with(SECRET, group.folder(node_id)) == set()
        assert files_with(SECRET, group.folder(absent_id)) != set()

        await group.start(absent_id)
        await group.submit(200)
        await group.all_hold(200)
        returned = group.replicas[absent_id]
        await noted(returned)
        await group.submit(201, 202)
        calendar.pass_delay()
        await erased(returned)

        assert files_with(SECRET, tmp_path) == set()
        assert_others_are_whole(returned)
