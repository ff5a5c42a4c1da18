"""The internal action with which a restore ends the tasks that must not run twice."""

import pytest

from taskq import commands
from taskq.machine.store.task import shown
from taskq.messages.actions import ActOnIds
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.steps.runs import HOUR, Runs

ACTION = "end_after_restore"
REASON_START = "not run again (at_most_once): "


@pytest.mark.parametrize("state", ["ready", "scheduled", "retrying", "leased"])
def test_an_unfinished_task_becomes_a_dead_letter_that_can_be_redriven(desk, state):
    task_id = desk.one_in(state, payload=b"pay", at_most_once=1, lane="ann", ttl_ms=90_000)
    assert desk.do(ActOnIds(ACTION, [task_id])).done == 1
    assert desk.state(task_id) == "dead"
    assert desk.status(task_id).reason.startswith(REASON_START)
    desk.do(commands.RedriveDead([task_id]))
    (run,) = desk.claim(queue=desk.status(task_id).queue)
    assert run.payload == b"pay"


@pytest.mark.parametrize("state", ["completed", "dead", "cancelled"])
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


@pytest.fixture(params=["retrying", "running"])
def family(request):
    """Provides a cluster with the ids of a waiting parent, and of its child after a restore."""
    runs = Runs()
    child = runs.child("pay", at_most_once=1, backoff_ms=60_000)
    parent_id = runs.parent_of(child)
    run = runs.run("children")
    if request.param == "retrying":
        runs.fail(run)
    runs.do(ActOnIds(ACTION, [child.task.id]))
    return runs, parent_id, child.task.id


def test_a_parent_keeps_waiting_and_names_the_dead_letter(family):
    runs, parent_id, child_id = family
    runs.wait(HOUR)
    assert runs.state(parent_id) == "scheduled"
    assert shown(child_id) in runs.machine.ask(commands.DescribeTask(parent_id)).causes[0].error


def test_a_redrive_of_the_child_continues_its_parent(family):
    runs, parent_id, child_id = family
    assert runs.outcome("redrive", child_id) == (1, [])
    runs.complete(runs.run("children"))
    assert runs.steps(parent_id)["pay"].outcome == "ok"
    assert runs.state(parent_id) == "ready"


def test_deleting_the_child_gives_its_parent_the_reason(family):
    runs, parent_id, child_id = family
    assert runs.outcome("delete", child_id) == (1, [])
    step = runs.steps(parent_id)["pay"]
    assert step.outcome == "failed"
    assert step.error.startswith(REASON_START)
    assert runs.state(parent_id) == "ready"


def test_cancelling_the_parent_leaves_the_outcome_of_the_child_open(family):
    runs, parent_id, _ = family
    runs.cancel(parent_id)
    assert runs.steps(parent_id)["pay"].outcome == ""


def test_a_parent_that_was_cancelled_by_force_does_not_run_after_the_deletion(family):
    runs, parent_id, child_id = family
    runs.cancel(parent_id, force=True)
    assert runs.outcome("delete", child_id) == (1, [])
    assert runs.state(parent_id) == "cancelled"


def test_a_client_cannot_request_the_action(desk):
    assert desk.act(ACTION, desk.new_id()).code == "INVALID_REQUEST"


def test_level_6_refuses_the_action():
    desk = Desk(level=6)
    assert desk.do(ActOnIds(ACTION, [desk.new_id()])).code == "INVALID_REQUEST"
