"""Which tasks get rows, which records they need, and when their data is erased."""

import pytest

from taskq import commands, levels
from taskq.machine.machine import Machine
from taskq.machine.records import keys
from taskq.machine.store.pages import cache, locators, rows
from taskq.messages.actions import ActOnIds
from taskq.messages.flow import Enqueue, NewTask
from taskq.results import TaskState
from tests.unit.machine.pages.backlog import Backlog
from tests.unit.machine.whole import mistakes_in

pytestmark = pytest.mark.pure

PAGE_FAMILIES = (keys.PAGE, keys.PAGE_PAYLOADS, keys.OPEN_PAGE, keys.LOCATORS)


def test_tasks_get_rows_only_in_a_backlog_of_the_cluster_and_of_their_queue(monkeypatch):
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 100)
    monkeypatch.setattr(rows, "PAGED_QUEUE_COUNT_MAX", 10)
    backlog = Backlog()
    backlog.submit(99)
    assert backlog.row_counts() == []
    backlog.submit(10, queue="short")
    assert backlog.row_counts() == []
    backlog.submit(5)
    assert backlog.row_counts() == [5]
    backlog.submit(2, queue="short")  # the second one gives this queue a tenth of the backlog
    assert backlog.row_counts() == [5, 1]


@pytest.mark.usefixtures("backlog")
def test_tasks_get_rows_only_after_the_upgrade_and_keep_their_order():
    backlog = Backlog(level=levels.PAGES - 1)
    ids = backlog.submit(10)
    assert backlog.row_counts() == []

    backlog.level = levels.PAGES
    backlog.apply(commands.RaiseLevel(levels.PAGES))
    ids += backlog.submit(10)
    assert backlog.row_counts() == [10]
    assert [task.task_id for task in backlog.claim(20)] == ids


@pytest.mark.parametrize(
    "options",
    [{"ttl_ms": 1_000}, {"delay_ms": 1}, {"terms": {"tags": "a"}}, {"headers": {"a": "x" * 2_000}}],
)
def test_a_task_with_more_than_a_row_can_store_gets_a_head(backlog, options):
    backlog.apply(Enqueue([NewTask(backlog.new_id(), "q", **options)]))
    assert backlog.row_counts() == []
    assert len(backlog.records(keys.TASK)) == 1


def test_a_backlog_needs_a_few_records_for_each_page_and_leaves_none(backlog):
    backlog.submit(640, payload=b"p" * 100)
    assert backlog.row_counts() == [64] * 10
    assert len(backlog.records(keys.READY)) == 10
    assert backlog.records(keys.TASK) == {}

    backlog.complete(backlog.claim(640), result=b"r")
    assert backlog.row_counts() == [64] * 10
    assert backlog.records(keys.PAGE_PAYLOADS) == {}
    assert backlog.records(keys.TASK) == {}

    backlog.apply(commands.Configure({"retention_ms": 1}), commands.Retain(), after_ms=10)
    assert [backlog.records(family) for family in PAGE_FAMILIES] == [{}] * 4


@pytest.mark.parametrize(
    ("payload_size", "pause_ms", "row_counts"),
    [
        (16_000, 1, [5, 1]),
        (20_000, 1, [6]),  # these payloads have their own records
        (10, 1_000, [5, 1]),
        (5_000, 300, [2, 2, 2]),
    ],
)
def test_a_page_closes_at_its_limits_of_size_and_time(backlog, payload_size, pause_ms, row_counts):
    for _ in range(6):
        backlog.submit(1, payload=bytes(payload_size), after_ms=pause_ms)
    assert backlog.row_counts() == row_counts


def test_rows_with_headers_of_their_own_share_a_page(backlog):
    for number in range(20):
        backlog.submit(1, headers={"traceparent": str(number)})
    assert backlog.row_counts() == [20]
    assert [task.headers["traceparent"] for task in backlog.claim(20)] == list(map(str, range(20)))


def test_a_released_row_is_claimed_before_the_rows_behind_it(backlog):
    ids = backlog.submit(5, payload=b"p")
    _, second = backlog.claim(2)
    backlog.apply(commands.Nack(second.task_id, second.token))
    claimed = backlog.claim(5)
    assert [task.task_id for task in claimed] == ids[1:]
    assert [task.payload for task in claimed] == [b"p"] * 4


def test_a_purge_takes_the_rows_of_several_pages_in_order(backlog):
    low_ids = backlog.submit(70, priority=10)
    high_ids = backlog.submit(70, priority=200)
    backlog.apply(commands.PurgeQueue("q", limit=100))
    states = [backlog.machine.state.tasks.load(task_id).state for task_id in high_ids + low_ids]
    assert states == [TaskState.CANCELLED] * 100 + [TaskState.READY] * 40


def test_the_payload_of_a_cancelled_row_is_erased_while_its_page_waits(backlog):
    backlog.submit(2, payload=b"public")
    (task_id,) = backlog.submit(1, payload=b"secret")
    backlog.apply(commands.CancelTask(task_id))
    assert backlog.row_counts() == [2]
    assert not backlog.stores(b"secret")


@pytest.mark.parametrize("is_completed", [False, True])
def test_all_data_of_a_deleted_row_is_erased_while_its_page_waits(backlog, is_completed):
    (task_id,) = backlog.submit(1, payload=b"secret payload", headers={"a": "secret header"})
    backlog.submit(2)
    if is_completed:
        backlog.complete(backlog.claim(1), result=b"secret result")
    backlog.apply(ActOnIds("delete", [task_id]))
    assert backlog.row_counts() == [2]
    assert not backlog.stores(b"secret")


def test_the_id_of_a_removed_row_can_return_to_the_same_page_in_the_same_entry(backlog):
    first_id, second_id = backlog.submit(2)
    backlog.complete(backlog.claim(1))
    backlog.apply(commands.Configure({"retention_ms": 1, "dedup_window_ms": 1}))
    backlog.apply(commands.Retain(), commands.SubmitTask(first_id, "q", payload=b"new"), after_ms=9)
    assert backlog.row_counts() == [2]

    backlog.machine = Machine(backlog.view)
    claimed = [(task.task_id, task.payload) for task in backlog.claim(2)]
    assert claimed == [(second_id, b""), (first_id, b"new")]


def test_rows_of_many_queues_get_pointers_instead_of_one_large_record(backlog):
    tasks = [commands.SubmitTask(backlog.new_id(), f"q{number}") for number in range(50)]
    backlog.apply(commands.SubmitTasks(tasks))
    assert len(backlog.records(keys.TASK)) == 50 - locators.PAGE_COUNT_MAX


def test_a_repeated_id_is_recognized_after_many_new_ids_of_its_span(backlog):
    stored_ids = backlog.submit(20)
    new_ids = [backlog.new_id() for _ in range(20)]
    tasks = Machine(backlog.view).state.tasks
    assert not any(tasks.knows(task_id) for task_id in new_ids)
    assert all(tasks.knows(task_id) for task_id in stored_ids)


def test_reading_a_long_backlog_keeps_only_a_few_pages_in_memory(backlog, monkeypatch):
    ids = backlog.submit(640)
    monkeypatch.setattr(cache, "CACHED_ROW_COUNT_MAX", 100)
    tasks = Machine(backlog.view).state.tasks
    assert all(tasks.load(task_id) for task_id in ids)
    assert len(tasks._rows._cache.addresses) <= 128


def test_pages_that_are_not_written_yet_count_as_unwritten(backlog):
    node = backlog.replicas.nodes[0]
    backlog.submit(30, payload=bytes(1_000))
    assert node.machine.state.tasks.held_back_size > 30_000
    node.written()
    assert node.machine.state.tasks.held_back_size == 0


def test_nodes_notice_a_difference_in_a_row_when_its_page_ends(backlog):
    backlog.submit(2, name="a")
    tasks = backlog.claim(2)
    diverged, intact, _ = backlog.replicas.nodes
    (page,) = diverged.machine.state.tasks._rows._cache._pages.values()
    page._submitted_deltas[1] += 1

    entry = backlog.next_entry([commands.Ack(task.task_id, task.token) for task in tasks])
    diverged_replies, diverged_digest = diverged.apply(entry)
    replies, digest = intact.apply(entry)
    assert diverged_replies == replies
    assert diverged_digest != digest


@pytest.mark.parametrize("family", [*PAGE_FAMILIES, keys.READY, keys.TASK])
def test_the_check_of_a_state_notices_any_missing_record_of_a_page(backlog, family):
    backlog.submit(70, payload=b"p")
    backlog.apply(commands.SubmitTask(b"not a UUIDv7 id!", "q"))
    values = dict(backlog.view.values)
    del values[max(backlog.records(family))]
    assert mistakes_in(values)
