"""Deleting a workflow deletes its descendants. Retention does not."""

import pytest

from taskq import commands, levels
from taskq.machine.steps import memory
from taskq.machine.steps.owners import OWNERS
from taskq.messages.actions import ActOnIds
from taskq.messages.maps import ClearMap, DeleteKey, SetKey
from taskq.messages.steps import RedriveFrom, Restart, StepResult
from taskq.messages.undos import UndoEntry, UndoState, entry_name
from tests.unit.machine.steps.runs import HOUR, Runs

DAY = 24 * HOUR


def start_child(runs, parent_run, name="child", **fields):
    """Submits a child in a queue that is named after its step, and returns its first run."""
    runs.put(parent_run, children=[runs.child(name, queue=name, **fields)])
    return runs.run(name)


def dead_child(runs, parent_run, name="child"):
    run = start_child(runs, parent_run, name)
    runs.bury(run)
    return run.task_id


def log_undo_state(runs, run, serial, state):
    runs.put(run, StepResult(entry_name(serial), state.value, UndoEntry(["refund"]).encode()))


def let_retention_pass(runs, duration_ms):
    runs.wait(duration_ms)
    runs.do(commands.Retain())
    runs.settle()


def owner_keys(runs):
    return [key for key in runs.view.values if key.startswith(OWNERS)]


def assert_nothing_is_left(runs):
    runs.settle()
    assert not any(runs.machine.state.counters.states)
    assert runs.step_keys() == []
    assert owner_keys(runs) == []


@pytest.mark.parametrize(
    "command",
    [lambda task_id: ActOnIds("delete", [task_id]), lambda task_id: commands.DeleteDead([task_id])],
    ids=["delete", "delete dead"],
)
def test_ended_descendants_are_deleted_in_the_same_entry(runs, command):
    root = runs.start()
    runs.finish(start_child(runs, root, "completed"), b"result")
    runs.put(root, children=[cancelled := runs.child("cancelled")])
    runs.cancel(cancelled.task.id)
    middle = start_child(runs, root, "middle")
    dead_child(runs, middle)
    runs.finish(middle)
    runs.bury(root)

    runs.do(command(root.task_id))

    assert not any(runs.machine.state.counters.states)
    assert_nothing_is_left(runs)


def test_deleting_a_child_workflow_leaves_its_parent_and_siblings(runs):
    root = runs.start()
    sibling = dead_child(runs, root, "sibling")
    middle = start_child(runs, root, "middle")
    grandchild = dead_child(runs, middle)
    runs.finish(middle)

    runs.act("delete", middle.task_id)

    assert runs.state(grandchild) is None
    assert runs.state(sibling) == "dead"
    assert runs.state(root.task_id) == "leased"


def test_an_entry_deletes_a_bounded_number_of_children(monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 9)
    runs = Runs()
    root = runs.start()
    for life in ("earlier", "current"):
        runs.put(root, children=[runs.child(f"{life}/{number}") for number in range(10)])
        for child in runs.claim(10, "children"):
            runs.finish(child)
        if life == "earlier":
            runs.do(Restart(root.task_id, root.token, b""))
            runs.settle()
            root = runs.run()
    runs.finish(root)

    runs.act("delete", root.task_id)

    counters = runs.machine.state.counters
    assert counters.by_state.completed >= 20 - 3
    assert runs.settle() >= 5
    assert_nothing_is_left(runs)


@pytest.mark.parametrize("end", [Runs.finish, Runs.bury])
def test_a_running_child_is_deleted_when_it_ends(runs, end):
    root = runs.start()
    child = start_child(runs, root)
    runs.suspend(root, ended=1)

    runs.act("delete", root.task_id)
    runs.settle()
    assert runs.state(child.task_id) == "leased"

    end(runs, child)
    assert_nothing_is_left(runs)


def test_the_waiting_child_of_a_completed_workflow_still_runs(runs):
    root = runs.start()
    runs.put(root, children=[runs.child("reminder", delay_ms=HOUR, payload=b"address")])
    runs.finish(root)

    runs.act("delete", root.task_id)
    runs.wait(HOUR)
    reminder = runs.run("children")

    assert reminder.payload == b"address"
    runs.finish(reminder)
    assert_nothing_is_left(runs)


def test_an_unfinished_child_keeps_its_own_children_until_it_ends(runs):
    root = runs.start()
    middle = start_child(runs, root, "middle")
    grandchild = dead_child(runs, middle)
    runs.finish(root)

    runs.act("delete", root.task_id)
    runs.settle()
    assert runs.state(grandchild) == "dead"

    runs.finish(middle)
    assert_nothing_is_left(runs)


def test_a_child_with_pending_undos_stays_until_they_have_run(runs):
    root = runs.start()
    child = start_child(runs, root)
    log_undo_state(runs, child, 1, UndoState.PENDING)
    runs.bury(child)
    runs.finish(root)

    runs.act("delete", root.task_id)
    runs.settle()
    assert runs.state(child.task_id) == "dead"

    runs.cancel(child.task_id)
    rollback = runs.run("child")
    log_undo_state(runs, rollback, 2, UndoState.ROLLED_BACK)
    runs.suspend(rollback, cancelled=True)
    assert_nothing_is_left(runs)


def test_children_from_before_a_restart_are_deleted(runs):
    root = runs.start()
    dead_child(runs, root, "ended")
    running = start_child(runs, root, "running")
    runs.do(Restart(root.task_id, root.token, b""))
    runs.finish(runs.run())

    runs.act("delete", root.task_id)
    runs.finish(running)

    assert_nothing_is_left(runs)


def test_children_that_a_redrive_from_a_step_has_dropped_are_deleted(runs):
    root = runs.start()
    dead_child(runs, root)
    runs.bury(root)
    runs.do(RedriveFrom(root.task_id, "child"))
    runs.finish(runs.run())

    runs.act("delete", root.task_id)

    assert_nothing_is_left(runs)


def test_a_child_that_was_replaced_by_another_is_deleted(runs):
    root = runs.start()
    replaced = dead_child(runs, root)
    runs.put(root, drops=["child"])
    runs.bury(root)
    runs.do(commands.RedriveDead([root.task_id]))
    root = runs.run()
    runs.finish(start_child(runs, root, payload=b"other arguments"))
    runs.finish(root)
    assert runs.state(replaced) == "dead"

    runs.act("delete", root.task_id)

    assert_nothing_is_left(runs)


def test_a_descendant_is_deleted_after_retention_has_removed_its_parents(runs):
    root = runs.start()
    upper = start_child(runs, root, "upper")
    lower = start_child(runs, upper, "lower")
    dead = dead_child(runs, lower)
    runs.finish(lower)
    runs.finish(upper)
    runs.bury(root)
    let_retention_pass(runs, 8 * DAY)
    assert runs.state(upper.task_id) is None
    assert runs.state(dead) == "dead"

    runs.act("delete", root.task_id)

    assert_nothing_is_left(runs)


def test_retention_leaves_the_children_of_a_workflow(runs):
    root = runs.start()
    earlier = dead_child(runs, root, "earlier")
    runs.do(Restart(root.task_id, root.token, b""))
    root = runs.run()
    current = dead_child(runs, root, "current")
    runs.finish(root)

    let_retention_pass(runs, 8 * DAY)

    assert runs.state(root.task_id) is None
    assert runs.state(earlier) == "dead"
    assert runs.state(current) == "dead"
    assert owner_keys(runs) == []
    assert runs.machine.state.deletion_count == 0


def test_a_workflow_that_keeps_restarting_forgets_the_children_that_are_gone(runs):
    root = runs.start()
    runs.finish(start_child(runs, root))
    runs.do(Restart(root.task_id, root.token, b""))
    assert owner_keys(runs) != []

    let_retention_pass(runs, 8 * DAY)

    assert owner_keys(runs) == []


def test_another_task_with_the_id_of_a_former_child_is_kept(runs):
    root = runs.start()
    child = start_child(runs, root)
    runs.finish(child)
    runs.bury(root)
    let_retention_pass(runs, 8 * DAY)
    runs.do(commands.SubmitTask(child.task_id, "other", "stranger"))
    runs.bury(runs.run("other"))

    runs.act("delete", root.task_id)

    assert runs.state(child.task_id) == "dead"


def test_children_stay_below_the_feature_level():
    runs = Runs(level=levels.ERASURE - 1)
    root = runs.start()
    child = dead_child(runs, root)
    runs.finish(root)

    runs.act("delete", root.task_id)
    runs.settle()

    assert runs.state(child) == "dead"


@pytest.mark.parametrize(
    "command",
    [
        lambda task_id: ActOnIds("delete", [task_id]),
        lambda task_id: ActOnIds("purge", [task_id]),
        lambda _: commands.PurgeQueue("q"),
        lambda _: DeleteKey("customers", "7"),
        lambda _: ClearMap("customers"),
    ],
    ids=["delete", "purge by id", "purge", "delete key", "clear map"],
)
def test_a_deletion_is_counted_only_if_it_deletes_something(runs, command):
    task_id = runs.new_id()
    runs.do(SetKey("customers", "7", b"address"))

    runs.do(command(task_id))
    runs.do(command(task_id))

    assert runs.machine.state.deletion_count == 1
