"""Children, and cancelling."""

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.machine.store.task import CANCELLED, COMPLETED, READY, SCHEDULED
from taskq.messages.steps import (
    DEPTH_MAX,
    GRAPH_NAME,
    SCOPE_HEADER,
    Child,
    FindKey,
    PutSteps,
    StepResult,
    Wait,
)
from tests.unit.machine.steps.runs import HOUR, Runs, code

POINT = StepResult("here", "cancel_point")


def test_the_last_child_wakes_its_parent_in_the_same_entry(runs):
    parent = runs.parent_of(*[runs.child(name) for name in "abc"])
    a, b, c = runs.claim(queue="children")
    assert runs.machine.ask(commands.DescribeTask(a.task_id)).parent == parent
    runs.finish(c, b"c" * 2_000)
    assert runs.state(parent) == "scheduled"
    runs.do(*[commands.TaskResult(*one[:2], True, b"!") for one in (a, b, a)])
    assert runs.applied.readied == {"q"}
    assert runs.steps(parent)["a"].child_state == COMPLETED
    page = runs.load(runs.run())
    assert [(one.name, one.size) for one in page.steps] == [("c", 2_000), ("a", 1), ("b", 1)]
    assert page.ended == 3


def _lose(runs, _):
    for _ in range(6):
        runs.claim(queue="children", lease_ms=1_000)
        runs.wait(1_000)


def _give_back(runs, _):
    for _ in range(10):
        runs.do(commands.Nack(*runs.run("children")[:2], 0, True))
        runs.wait(64_000)


def _replace(**terms):
    return lambda runs, _: runs.submit(queue="children", name="part", unique="k", **terms)


@pytest.mark.parametrize(
    ("end", "outcome", "error"),
    [
        (lambda runs, _: runs.bury(runs.run("children")), "failed", "no"),
        (_lose, "failed", "6 leases ended"),
        (_give_back, "failed", "UNKNOWN_TASK"),
        (lambda runs, _: runs.wait(HOUR), "expired", "TTL ended"),
        (Runs.cancel, "cancelled", "cancelled"),
        (lambda runs, _: runs.do(commands.PurgeQueue("children")), "cancelled", "purged"),
        (lambda runs, child: runs.act("delete", child), "cancelled", "deleted"),
        (_replace(on_conflict="replace"), "cancelled", "replaced by"),
        (_replace(debounce_ms=1), "cancelled", "replaced by"),
    ],
)
def test_every_end_of_a_child_reaches_its_parent(runs, end, outcome, error):
    child = runs.child("a", ttl_ms=HOUR, unique="k")
    parent = runs.parent_of(child)
    end(runs, child.task.id)
    step = runs.steps(parent)["a"]
    assert (step.outcome, runs.state(parent)) == (outcome, "ready")
    assert step.error.startswith(error)


def test_a_child_that_is_refused_fails_its_step_at_once(runs):
    known = runs.submit(queue="children", unique="k").task_id
    same_id = Child("id", runs.new(queue="children")._replace(id=known))
    children = [same_id, runs.child("key", unique="k"), runs.child("limit", limits="none")]
    run = runs.start()
    assert runs.suspend(run, 3, children=children).state == READY
    runs.finish(runs.run("children"))
    found = [(one.outcome, one.error_type) for one in runs.steps(run.task_id).values()]
    assert found == [("refused", "ALREADY_EXISTS")] * 2 + [("refused", "NOT_FOUND")]


def test_the_result_of_a_child_outlives_the_child(runs):
    runs.configure(retention_ms=0, dedup_window_ms=0)
    parent = runs.parent_of(runs.child("a"))
    child = runs.run("children")
    runs.do(commands.TaskResult(*child[:2], True, b"x" * 5_000), commands.Retain())
    assert runs.state(child.task_id) is None
    assert runs.steps(parent)["a"].child_state is None
    assert runs.load(runs.run()).steps[0].value == b"x" * 5_000


@pytest.mark.parametrize("end", [Runs.finish, Runs.bury])
def test_children_outlive_their_parent(runs, end):
    run = runs.start()
    runs.put(run, children=[runs.child("a")])
    end(runs, run)
    runs.finish(runs.run("children"), b"late")
    assert runs.steps(run.task_id)["a"].value == b"late"


def test_a_child_is_not_redriven_while_its_parent_may_go_on(runs):
    parent = runs.parent_of(runs.child("a"))
    child = runs.run("children")
    runs.bury(child)
    assert runs.outcome("redrive", child.task_id) == (0, ["left_to_parent"])
    runs.bury(runs.run())
    assert "redrive that instead" in runs.act("redrive", child.task_id).skipped[0].message
    runs.act("redrive", parent)
    runs.finish(runs.run())
    assert runs.outcome("redrive", child.task_id) == (1, [])
    runs.finish(runs.run("children"))
    assert runs.outcomes(parent) == {"a": "failed"}


def test_children_are_nested_no_deeper_than_the_limit():
    runs = Runs(restart_every=20)
    run = runs.start()
    for _ in range(DEPTH_MAX):
        runs.suspend(run, 1, children=[runs.child("a", "q")])
        run = runs.run()
    runs.put(run, children=[runs.child("a", "q")])
    assert runs.steps(run.task_id)["a"].error == "children may be nested at most 32 deep"


def test_a_limited_key_makes_children_only_in_its_queues(runs):
    run = runs.start()

    def refusal(queue, pattern):
        child = ["a", list(runs.new(queue=queue))]
        return code(runs.machine.out_of_scope(PutSteps(*run[:2], [], [child]), Scope(pattern)))

    assert refusal("q2", "q*") is None
    assert refusal("other", "q*") == "PERMISSION_DENIED"
    assert refusal("other", "other") == "NOT_FOUND"


def test_the_parts_of_a_graph_stay_in_the_queues_of_its_submitter(runs):
    run = runs.start(headers={SCOPE_HEADER: "q*"})
    inner = runs.new(queue="q2", name=GRAPH_NAME, headers={SCOPE_HEADER: "*"})
    runs.put(run, children=[runs.child("out"), Child("graph", inner)])
    assert runs.outcomes(run.task_id) == {"out": "refused", "graph": ""}
    run = runs.run("q2")
    runs.put(run, children=[runs.child("out"), runs.child("in", "q3")])
    assert runs.outcomes(run.task_id) == {"out": "refused", "in": ""}


def test_a_cancel_is_only_a_result(runs):
    run = runs.start()
    runs.put(run, "a")
    assert runs.cancel(run.task_id).requested
    assert runs.applied.cancels == []
    runs.cancel(run.task_id)
    stored = runs.put(run, "b")
    assert (stored.cancel, stored.told) == (2, 1)
    assert runs.status(run.task_id).cancel_requested
    runs.do(commands.Nack(*run[:2]))
    runs.fail(runs.run())
    assert runs.state(run.task_id) == "retrying"


def test_a_cancel_wakes_a_task_in_every_state(runs):
    run = runs.start(backoff_ms=HOUR)
    runs.put(run, "a")
    runs.fail(run)
    assert runs.cancel(run.task_id) == (READY, True)
    sleeper = runs.sleeper(queue="other")
    assert runs.act("cancel", sleeper).stopping == 1
    assert runs.state(sleeper) == "ready"


def test_the_first_step_converts_a_pending_cancel(runs):
    run = runs.start()
    runs.cancel(run.task_id)
    assert runs.put(run, "a").cancel == 1
    assert not runs.do(commands.ExtendLease(*run[:2])).cancel_requested
    runs.do(commands.Nack(*run[:2]))
    assert runs.state(run.task_id) == "ready"


def test_signals_alone_do_not_change_what_a_cancel_does(runs):
    task_id = runs.new_id()
    runs.signal(task_id)
    assert runs.cancel(task_id) == (CANCELLED, False)


def test_a_submit_does_not_join_a_workflow_that_is_being_cancelled(runs):
    task_id = runs.sleeper(unique="k")
    runs.cancel(task_id)
    successor = runs.submit(unique="k")
    assert not successor.joined
    assert runs.machine.ask(FindKey("q", "k")).task_id == successor.task_id  # signals go there


def test_a_cancel_reaches_grandchildren_and_spares_compensation(runs):
    parent = runs.parent_of(runs.child("a"))
    child = runs.run("children")
    grandchild = runs.child("b", "deep")
    runs.suspend(child, 1, children=[grandchild])
    runs.cancel(parent)
    assert runs.state(grandchild.task.id) == "cancelled"
    assert runs.state(child.task_id) == "ready"
    assert list(runs.outcomes(child.task_id)) == ["", "b"]  # the cancel has the lower number

    run = runs.run()
    unaware, refund = runs.child("unaware", "deep"), runs.child("refund", "deep")
    runs.put(run, children=[unaware])
    wait = Wait(*run[:2], 0, 9, True, results=[POINT], children=[refund])
    assert runs.do(wait).state == runs.do(wait).state == CANCELLED
    assert runs.status(parent).attempts[-1].outcome == "cancelled"
    assert (runs.state(unaware.task.id), runs.state(refund.task.id)) == ("cancelled", "ready")


def test_a_workflow_can_wait_again_after_a_cancel(runs):
    task_id = runs.sleeper()
    runs.cancel(task_id)
    assert runs.suspend(runs.run(), 1, results=[POINT], children=[runs.child("refund")]).state == (
        SCHEDULED
    )
    runs.cancel(task_id)
    runs.finish(runs.run("children"))
    assert runs.finish(runs.run()).state == COMPLETED


def test_force_ends_a_tree_without_a_worker(runs):
    parent = runs.parent_of(runs.child("a"))
    child = runs.run("children")
    runs.suspend(child, 1, children=[runs.child("b", "deep")])
    grandchild = runs.run("deep")
    runs.cancel(parent)
    runs.cancel(parent, force=True)
    assert {runs.state(one) for one in (parent, child.task_id, grandchild.task_id)} == {"cancelled"}


@pytest.mark.parametrize("how", ["purge", "delete"])
def test_purge_and_delete_end_a_workflow_and_its_children(runs, how):
    near, far = runs.child("near", "q", delay_ms=HOUR), runs.child("far")
    parent = runs.parent_of(near, far)
    runs.do(commands.PurgeQueue("q")) if how == "purge" else runs.act("delete", parent)
    expected = "cancelled" if how == "purge" else None
    assert runs.state(parent) == expected
    assert runs.state(near.task.id) == expected
    assert runs.state(far.task.id) == expected
    runs.settle()


@pytest.mark.lengthy
def test_an_entry_cancels_a_thousand_children_at_most():
    runs = Runs(restart_every=4)
    run = runs.start()
    for first in (0, 800):
        runs.put(run, children=[runs.child(f"a/{first + number}") for number in range(800)])
    runs.cancel(run.task_id)
    assert len(runs.applied.ended) == 999
    runs.settle()
    assert runs.load(run).ended == 1_600
