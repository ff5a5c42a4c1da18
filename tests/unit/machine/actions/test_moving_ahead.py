"""The action `run_now` gives a ready task the highest priority, if it is named by its id."""

import pytest

from taskq import commands
from taskq.limits import PRIORITY_MAX
from taskq.messages import flow
from taskq.results import TaskState
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.steps.runs import Runs

READY = TaskState.READY.value


@pytest.mark.parametrize(
    "fields",
    [{}, {"lane": "ann"}, {"lane": "ann", "lane_concurrency": 5}, {"unique": "k"}, {"priority": 0}],
    ids=str,
)
def test_the_task_starts_before_a_backlog(desk, fields):
    desk.fill(3, b"a", lane="ann")
    desk.fill(3, b"b")
    task_id = desk.new_id(payload=b"!", **fields)
    assert desk.outcome("run_now", task_id) == (1, [])
    assert desk.status(task_id).priority == PRIORITY_MAX
    payloads = desk.payloads()
    assert payloads[:1] == b"!"
    assert len(payloads) == 7


def test_the_task_starts_before_later_tasks_of_the_highest_priority(desk):
    desk.submit(b"a", priority=PRIORITY_MAX)
    task_id = desk.new_id(payload=b"!")
    desk.submit(b"b", priority=PRIORITY_MAX)
    desk.act("run_now", task_id)
    assert desk.payloads() == b"a!b"


def test_with_ageing_the_task_keeps_the_credit_for_its_wait(desk):
    desk.do(commands.CreateQueue("q", ageing_ms=1))
    desk.fill(2, b"a")
    task_id = desk.new_id(payload=b"!")
    desk.fill(2, b"b")
    desk.wait(60_000)
    desk.act("run_now", task_id)
    assert desk.payloads() == b"!aabb"


def test_an_id_with_a_state_moves_the_task(desk):
    assert desk.outcome("run_now", desk.new_id(), if_state=READY) == (1, [])


@pytest.mark.parametrize("where", [{"queue": "q"}, {"state": READY}, {"all_tasks": True}], ids=str)
def test_a_filter_moves_no_task(desk, where):
    task_id = desk.new_id(priority=7)
    assert desk.outcome("run_now", **where) == (0, ["wrong_state"])
    assert desk.status(task_id).priority == 7


def test_a_scheduled_task_becomes_ready_with_its_own_priority(desk):
    task_id = desk.new_id(priority=7, delay_ms=60_000)
    assert desk.outcome("run_now", task_id) == (1, [])
    assert desk.status(task_id).priority == 7


@pytest.mark.parametrize("terms", [{}, {"until_end": 1}], ids=str)
def test_a_task_of_an_ordered_lane_is_skipped(desk, terms):
    _, task_id = desk.fill(2, lane="ann", lane_concurrency=1, **terms)
    (skipped,) = desk.act("run_now", task_id).skipped
    assert "in order" in skipped.message
    assert desk.claim()[0].task_id != task_id


def test_a_task_of_the_highest_priority_is_skipped(desk):
    assert desk.outcome("run_now", desk.new_id(priority=PRIORITY_MAX)) == (0, ["wrong_state"])


@pytest.mark.parametrize(
    "obstacle", [commands.PauseQueue("q"), flow.BlockTasks("mail"), flow.CloseLimit("api", 60_000)]
)
def test_the_task_passes_no_pause_block_or_limit(desk, obstacle):
    desk.do(flow.PutLimit("api", concurrency=1))
    task_id = desk.new_id(name="mail", limits="api")
    desk.do(obstacle)
    assert desk.claim() == []
    assert desk.outcome("run_now", task_id) == (1, [])
    assert desk.claim() == []


def test_the_task_keeps_its_slot(desk):
    desk.do(flow.PutLimit("api", concurrency=1))
    task_id, _ = desk.fill(2, limits="api", until_end=1)
    (run,) = desk.claim()
    desk.do(commands.Nack(task_id, run.token))
    assert desk.outcome("run_now", task_id) == (1, [])
    (run,) = desk.claim()
    assert run.task_id == task_id
    desk.complete(run)
    assert len(desk.claim()) == 1


@pytest.mark.parametrize(("limit", "state"), [("ttl_ms", "expired"), ("total_timeout_ms", "dead")])
def test_the_time_limits_of_the_task_continue(desk, limit, state):
    task_id = desk.new_id(**{limit: 1_000})
    desk.wait(999)
    desk.act("run_now", task_id)
    desk.wait(1)
    assert desk.state(task_id) == state


def test_a_resumed_workflow_is_moved():
    runs = Runs()
    task_id = runs.sleeper()
    runs.submit(b"earlier", priority=200)
    runs.signal(task_id)
    assert runs.outcome("run_now", task_id) == (1, [])
    assert runs.run().task_id == task_id


def test_level_6_skips_a_ready_task():
    desk = Desk(level=6)
    assert desk.outcome("run_now", desk.new_id()) == (0, ["wrong_state"])


def test_a_client_cannot_request_the_internal_action(desk):
    assert desk.act("run_next", desk.new_id()).code == "INVALID_REQUEST"
