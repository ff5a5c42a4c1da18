"""The internal action with which a restore ends the tasks that must not run twice."""

import pytest

from taskq import commands
from taskq.messages.actions import ActOnIds
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.steps.runs import Runs

ACTION = "end_after_restore"
REASON_START = "not run again (at_most_once): "


@pytest.mark.parametrize("state", ["ready", "scheduled", "retrying"])
def test_a_waiting_task_becomes_a_dead_letter_that_can_be_redriven(desk, state):
    task_id = desk.one_in(state, payload=b"pay", at_most_once=1, lane="ann", ttl_ms=90_000)
    assert desk.do(ActOnIds(ACTION, [task_id])).done == 1
    assert desk.state(task_id) == "dead"
    assert desk.status(task_id).reason.startswith(REASON_START)
    desk.do(commands.RedriveDead([task_id]))
    (run,) = desk.claim(queue=desk.status(task_id).queue)
    assert run.payload == b"pay"


@pytest.mark.parametrize("state", ["leased", "completed", "dead", "cancelled"])
def test_any_other_task_is_unchanged(desk, state):
    task_id = desk.one_in(state, at_most_once=1)
    assert desk.do(ActOnIds(ACTION, [task_id])).done == 0
    assert desk.state(task_id) == state


@pytest.mark.parametrize("order", [list, reversed])
def test_the_holder_of_a_key_and_its_successor_both_end(desk, order):
    holder_id = desk.new_id(unique="k", at_most_once=1, backoff_ms=60_000)
    (run,) = desk.claim()
    successor = desk.new(unique="k", at_most_once=1)
    successor.terms["submitted_by"] = str(run.token)
    successor_id = desk.send(successor).task_id
    desk.fail(run)
    assert desk.do(ActOnIds(ACTION, list(order([holder_id, successor_id])))).done == 2
    assert not desk.submit(unique="k").joined


def test_a_waiting_parent_gets_the_reason_instead_of_an_earlier_error():
    runs = Runs()
    child = runs.child("pay", at_most_once=1, backoff_ms=60_000)
    parent_id = runs.parent_of(child)
    runs.fail(runs.run("children"))
    runs.do(ActOnIds(ACTION, [child.task.id]))
    step = runs.steps(parent_id)["pay"]
    assert step.outcome == "failed"
    assert step.error.startswith(REASON_START)
    assert runs.state(parent_id) == "ready"


def test_a_client_cannot_request_the_action(desk):
    assert desk.act(ACTION, desk.new_id()).code == "INVALID_REQUEST"


def test_level_6_refuses_the_action():
    desk = Desk(level=6)
    assert desk.do(ActOnIds(ACTION, [desk.new_id()])).code == "INVALID_REQUEST"
