"""Which children a cancel reaches, and what their parent learns of those that still run."""

import pytest

from taskq import commands
from taskq.machine.steps import memory
from taskq.machine.store.task import CANCELLED, READY
from taskq.messages.actions import ActOnIds
from taskq.messages.steps import SHIELDED_HEADER, RedriveFrom, StepResult
from tests.unit.machine.steps.runs import Runs, code


def shielded(runs, name="refund"):
    return runs.child(name, headers={SHIELDED_HEADER: "1"})


@pytest.mark.parametrize(("level", "state"), [(3, CANCELLED), (4, READY)])
def test_a_cancel_spares_shielded_children(level, state):
    runs = Runs(level=level)
    early, plain, late = shielded(runs), runs.child("ship"), shielded(runs, "late")
    runs.cancel(runs.parent_of(early, plain))
    run = runs.run()
    runs.put(run, children=[late])
    runs.suspend(run, cancelled=True)
    states = [runs.status(one.task.id).state for one in (early, plain, late)]
    assert states == [state, CANCELLED, state]


@pytest.mark.parametrize("how", ["force", "purge", "delete", "redrive"])
def test_nothing_else_spares_them(runs, how):
    child = shielded(runs)
    run = runs.start()
    runs.put(run, children=[child])
    if how == "redrive":
        runs.do(commands.TaskResult(*run[:2], False, None, "Broken", False))
        runs.do(RedriveFrom(run.task_id))
    else:
        runs.suspend(run, 1)
        force = commands.CancelTask(run.task_id, force=True)
        runs.do(force if how == "force" else ActOnIds(how, [run.task_id]))
    assert runs.state(child.task.id) == (None if how == "delete" else "cancelled")


def test_shielded_children_need_room(runs):
    run = runs.start()
    runs.put(run, children=[shielded(runs, "a"), shielded(runs, "b")])
    runs.configure(queue_depth_threshold=1)
    runs.cancel(run.task_id)
    assert code(runs.put(run, children=[shielded(runs)])) == "QUEUE_FULL"


@pytest.mark.parametrize("waiting_count", [0, 9])
def test_a_run_learns_how_many_children_are_stopping(runs, waiting_count):
    run = runs.start()
    runs.put(run, children=[*map(runs.child, "abc"), shielded(runs)])
    first, _, workflow, _ = runs.claim(4, "children")
    runs.put(run, children=[shielded(runs, str(number)) for number in range(waiting_count)])
    runs.put(workflow, "step")
    runs.cancel(runs.start(queue="other").task_id)
    assert runs.load(run).stopping == 0
    runs.cancel(run.task_id)
    assert runs.load(run).stopping == 2
    runs.finish(first)
    assert runs.load(run).stopping == 1
    runs.put(run, StepResult("noticed", "cancel_point"))
    assert runs.load(run).stopping == 0


def test_children_count_as_stopping_until_all_were_asked(monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 3)
    runs = Runs()
    run = runs.start()
    runs.put(run, children=[*map(runs.child, "abcdefg")])
    runs.cancel(run.task_id)
    assert runs.load(run).stopping == 1
    runs.settle()
    assert runs.load(run).stopping == 0
