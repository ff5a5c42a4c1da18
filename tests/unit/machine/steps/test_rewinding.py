"""Redrives, and restarts."""

import pytest

from taskq import commands
from taskq.machine.steps import memory
from taskq.messages.steps import (
    GRAPH_NAME,
    RedriveFrom,
    RedriveKeepingKeys,
    Restart,
    StepResult,
    Timer,
    Wait,
)
from tests.unit.machine.steps.runs import HOUR, code

ERROR = StepResult("b", error_type="OSError", error="no")
POINT = StepResult("here", "cancel_point")


def test_a_redrive_repeats_only_what_failed(runs):
    run = runs.start()
    runs.put(run, "a", ERROR)
    runs.put(run, drops=["b"])
    runs.bury(run)
    assert (runs.steps(run.task_id)["b"].dropped, runs.steps(run.task_id)["b"].error) == (
        True,
        "no",
    )
    runs.do(commands.RedriveDead([run.task_id]))
    run = runs.run()
    stored = runs.put(run, "a", "b")
    assert (stored.numbers, stored.generation) == ([1, 3], 1)
    assert runs.outcomes(run.task_id) == {"a": "ok", "b": "ok"}


def test_a_run_that_does_not_kill_its_task_drops_nothing(runs):
    run = runs.start()
    runs.put(run, ERROR, drops=["b"])
    runs.do(commands.Nack(*run[:2]))
    runs.bury(runs.run())
    assert not runs.steps(run.task_id)["b"].dropped


def test_a_dead_task_collects_results_and_timers(runs):
    run = runs.start()
    runs.put(run, children=[runs.child("a")], timers=[Timer("t", 5)])
    runs.bury(run)
    runs.finish(runs.run("children"))
    runs.wait(5)
    runs.do(commands.RedriveDead([run.task_id]))
    page = runs.load(runs.run())
    assert (page.ended, page.told) == (1, 1)


def test_a_redrive_from_a_step_drops_all_that_were_made_later(runs):
    run = runs.start()
    early, late = runs.child("early"), runs.child("late")
    runs.put(run, "a", children=[early])
    runs.put(run, timers=[Timer("go/timeout", HOUR)])
    runs.signal(run.task_id)
    runs.put(run, "go", "b", children=[late])
    runs.cancel(early.task.id)
    runs.bury(run)
    assert code(runs.do(RedriveFrom(run.task_id, "nothing"))) == "NOT_FOUND"
    command = RedriveFrom(run.task_id, "go", b"c" * 16)
    runs.do(command)
    assert list(runs.steps(run.task_id)) == ["a", "go/1", "early"]
    assert runs.state(late.task.id) == "cancelled"
    run = runs.run()
    assert runs.put(run, "go").generation == 1
    assert code(runs.do(RedriveFrom(run.task_id, "go"))) == "WRONG_STATE"
    runs.bury(run)
    assert code(runs.do(command)) is None
    assert runs.state(run.task_id) == "dead"


@pytest.mark.pure
def test_a_task_does_not_run_until_its_steps_are_dropped(runs, monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 4)
    run = runs.start()
    runs.put(run, *"abcdefghijkl")
    runs.bury(run)
    runs.do(RedriveFrom(run.task_id))
    runs.signal(run.task_id)
    runs.cancel(run.task_id)
    assert not runs.claim()
    assert runs.why(run.task_id) == "It is waiting for its old steps to be dropped."
    assert runs.settle() > 2
    assert [one.kind for one in runs.load(runs.run()).steps] == ["signal", "cancel"]


@pytest.mark.parametrize(
    ("step", "is_cancelled"), [("a", False), ("here", False), ("refund", True)]
)
def test_a_cancelled_workflow_is_redriven_only_from_a_step(runs, step, is_cancelled):
    run = runs.start(keep_args=1)
    runs.put(run, "a")
    runs.cancel(run.task_id)
    runs.do(Wait(*run[:2], 0, 9, True, results=[POINT, StepResult("refund")]))
    assert runs.outcome("redrive", run.task_id) == (0, ["wrong_state"])
    runs.do(RedriveFrom(run.task_id, step))
    assert bool(runs.load(runs.run()).cancel) == is_cancelled


def test_a_restart_keeps_only_the_id_and_unread_signals(runs):
    run = runs.start(b"old")
    child = runs.child("child")
    for key in "12":
        runs.signal(run.task_id, key)
    runs.put(run, "a", children=[child], timers=[Timer("t", HOUR)])
    other = runs.new_id()
    restart = Restart(*run[:2], b"new" * 1_000, [1])
    assert runs.do(restart) == runs.do(restart)
    first, run = runs.claim()
    assert (first.task_id, run.name, run.payload) == (other, "flow+steps", b"new" * 1_000)
    runs.finish(runs.run("children"))
    assert runs.signal(run.task_id, "1").known
    page = runs.load(run)
    assert ([one.name for one in page.steps], page.generation, page.told) == (["go/2"], 1, 2)
    runs.do(Restart(*run[:2], b"", [2]))
    assert len(runs.step_keys()) == 1 + 2 * 2  # the head, and two records for each signal's key


@pytest.mark.parametrize("noticed", [False, True])
def test_a_restart_keeps_a_cancel_that_was_not_noticed(runs, noticed):
    run = runs.start()
    runs.put(run, "a")
    runs.cancel(run.task_id)
    runs.put(run, *[POINT] * noticed)
    runs.do(Restart(*run[:2]))
    assert bool(runs.load(runs.run()).cancel) != noticed


def test_a_restart_is_refused_as_a_submit_would_be(runs):
    runs.configure(payload_size_max=10)
    assert code(runs.do(Restart(*runs.start()[:2], b"x" * 11))) == "PAYLOAD_TOO_LARGE"
    runs.submit(name=GRAPH_NAME)
    assert code(runs.do(Restart(*runs.run()[:2]))) == "INVALID_REQUEST"


def test_a_long_drop_that_keeps_the_keys_leaves_key_notes_for_newer_workers(runs, monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", 3)
    names = [f"id {number}" for number in range(10)]
    run = runs.start()
    runs.put(run, *[StepResult(name, value=b"1") for name in names])
    runs.put(run, StepResult("large", value=bytes(1000)))
    runs.bury(run)

    runs.do(RedriveKeepingKeys(run.task_id))
    runs.settle()
    run = runs.run()
    assert run.name.endswith("+v6")
    assert list(runs.steps(run.task_id)) == [f"(key) {name}" for name in names]

    runs.put(run, "a", "b")
    runs.bury(run)
    runs.do(RedriveFrom(run.task_id, "b"))
    runs.settle()
    assert list(runs.steps(run.task_id)) == ["a"]
