"""The counts behind the limits of a queue are exact, also for the tasks of an upgraded cluster."""

import pytest

from taskq import commands, levels
from taskq.machine.live.usage import Failed, failed_key
from taskq.machine.machine import Machine
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import MemoryView
from taskq.machine.rules import capacity
from taskq.machine.store.pages import rows
from tests.formats import random_log
from tests.unit.machine.output.writers import Writers
from tests.unit.machine.steps.runs import HOUR, code
from tests.unit.machine.whole import check_whole, mistakes_in

FULL = "QUEUE_FULL"


@pytest.fixture
def older():
    """Provides a cluster that does not count by queue yet."""
    return Writers(level=levels.QUEUE_SHARES - 1)


def raise_level(cluster):
    cluster.level = levels.QUEUE_SHARES
    cluster.do(commands.RaiseLevel(cluster.level))


def finish_counting(cluster, limit):
    """Applies `Retain` commands for as long as they are due. Returns their number."""
    count = 0
    while cluster.machine.next_retention()[1]:
        cluster.do(commands.Retain(limit))
        count += 1
    check_whole(cluster.view)
    return count


def add_one_of_each_kind(cluster):
    """Leaves tasks in all states, and a dead workflow with steps and output."""
    for state in ("scheduled", "ready", "leased", "retrying", "completed", "dead", "cancelled"):
        cluster.one_in(state, payload=bytes(2_000))
    cluster.submit(queue="later", delay_ms=HOUR)
    cluster.sleeper()
    run = cluster.start()
    cluster.write(run, "output")
    cluster.put(run, "first")
    cluster.bury(run)


def test_nothing_is_stored_below_the_level(older):
    add_one_of_each_kind(older)
    older.do(commands.Retain())

    assert older.view.scan(keys.USAGE, None, 1) == []
    assert not older.machine.next_retention()[1]


def test_older_tasks_are_counted_in_bounded_portions(older):
    add_one_of_each_kind(older)
    raise_level(older)

    assert finish_counting(older, limit=2) == 5

    state = older.machine.state
    queues = state.queues.by_name.values()
    failing = [failed for *_, failed in state.usage.list_failed(10)]
    retrying_size = sum(failed.retrying_size for failed in failing)
    assert sum(queue.waiting_size for queue in queues) + retrying_size == older.stats().waiting_size
    assert sum(failed.dead_size for failed in failing) == older.stats().dead_size
    assert state.queues.find("later").delayed == 1
    assert state.queues.find("q").begun == 1


@pytest.mark.pure
def test_a_portion_ends_early_if_its_tasks_are_large(older, monkeypatch):
    monkeypatch.setattr(capacity, "HEADS_AT_ONCE", 2)
    monkeypatch.setattr(capacity, "_OLDER_SIZE_MAX", 8_000)
    ids = older.fill(6, headers={"note": "x" * 4_000})
    raise_level(older)

    older.do(commands.Retain())

    assert older.machine.state.usage.counted_to == ids[1]


@pytest.mark.pure
def test_a_backlog_in_pages_is_counted_while_it_changes(older, monkeypatch):
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 0)
    older.fill(100, bytes(1_500))
    assert older.view.scan(keys.PAGE, None, 1)
    raise_level(older)

    while not older.machine.state.usage.is_complete:
        older.do(commands.Retain(7))
        done, dying, failing, *_still_running = older.claim(10)
        older.complete(done)
        older.bury(dying)
        older.fail(failing)
        older.fill(4)

    check_whole(older.view)
    state = older.machine.state
    retrying_size = state.usage.failed("q", "").retrying_size
    assert state.queues.find("q").waiting_size + retrying_size == older.stats().waiting_size


def test_the_limits_of_the_whole_cluster_apply_until_all_tasks_are_counted(older):
    older.configure(queue_depth_threshold=3)
    older.fill(3, queue="imports")
    assert code(older.submit(queue="mails")) == FULL
    raise_level(older)
    assert code(older.submit(queue="mails")) == FULL
    assert older.machine.state.queues.refused["mails"].task_count == 2

    finish_counting(older, limit=2)

    assert code(older.submit(queue="mails")) is None
    assert code(older.submit(queue="imports")) == FULL


def test_a_parent_that_waited_for_the_whole_cluster_goes_on(older):
    older.configure(queue_depth_threshold=2)
    run = older.start()
    older.fill(2, queue="imports")
    older.configure(queue_depth_threshold=1)
    older.suspend(run, 1, children=[older.child("part")])
    assert older.steps(run.task_id) == {}
    raise_level(older)

    finish_counting(older, limit=10)
    older.wait(1_000)

    assert older.run().task_id == run.task_id


@pytest.mark.parametrize("field", [12, 13, 14], ids=["waiting bytes", "delayed", "begun"])
def test_the_check_of_a_state_finds_a_wrong_count_of_a_queue(cluster, field):
    cluster.submit(delay_ms=HOUR)
    cluster.sleeper()
    fields = unpack(cluster.view.values[keys.QUEUE + b"q"])
    fields[field] += 1

    (mistake,) = mistakes_in(cluster.view.values | {keys.QUEUE + b"q": pack(*fields)})

    assert "of 1 queues" in mistake


@pytest.mark.parametrize("name", ["", "flow", "never submitted"])
@pytest.mark.parametrize("error", [-1, 1])
def test_the_check_of_a_state_finds_wrong_dead_bytes(cluster, name, error):
    cluster.submit()
    cluster.bury(cluster.run())
    workflow = cluster.start()
    cluster.put(workflow, "first")
    cluster.bury(workflow)
    wrong_size = cluster.machine.state.usage.failed("q", name).dead_size + error

    (mistake,) = mistakes_in(cluster.view.values | {failed_key("q", name): pack(wrong_size)})

    assert "dead bytes" in mistake


@pytest.mark.parametrize("wrong", [Failed(retrying_count=1), Failed(retrying_size=1)])
def test_the_check_of_a_state_finds_wrong_retries(cluster, wrong):
    cluster.submit()

    (mistake,) = mistakes_in(cluster.view.values | {failed_key("q", ""): pack(*wrong)})

    assert "retries" in mistake


@pytest.mark.pure
@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(3, 9))
def test_the_counts_stay_exact_in_a_random_log_that_raises_the_level(seed, monkeypatch):
    # Small portions keep the counting under way for much of the log.
    monkeypatch.setattr(capacity, "_OLDER_COUNT_MAX", 5)
    entries = [entry for entry, _ in random_log.make_log(seed, 700).entries]
    view = MemoryView()
    machine = Machine(view)

    for number, entry in enumerate(entries):
        machine.apply(entry)
        if number % 10 == 0:
            assert mistakes_in(view.values) == [], number

    assert machine.state.usage.counted_to != b""
