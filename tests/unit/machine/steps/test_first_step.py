"""A cancel of a workflow that has lost its lease before it has stored a step."""

import pytest

from taskq.machine.store.task import CANCELLED, LEASED, READY
from tests.unit.machine.steps.runs import HOUR, Runs


def first_run(runs, name="flow", **fields):
    """The id of a task whose run ends within a second. The name "flow" is that of a workflow."""
    runs.sleeper()
    task_id = runs.new_id(name=name, backoff_ms=60_000, **fields)
    runs.claim(lease_ms=1_000)
    return task_id


@pytest.mark.parametrize("cancelled", ["before", "after"])
@pytest.mark.parametrize(
    "fields",
    [{}, {"ttl_ms": 5_000}, {"timeout_ms": 500, "ttl_ms": 5_000}, {"lane": "l", "unique": "k"}],
    ids=str,
)
def test_it_runs_again_and_finds_the_cancel(runs, cancelled, fields):
    task_id = first_run(runs, **fields)
    if cancelled == "before":
        runs.cancel(task_id)
    runs.wait(1_000)
    if cancelled == "after":
        assert runs.cancel(task_id) == (READY, True)
    runs.wait(HOUR // 2)
    run = runs.run()
    page = runs.load(run)
    assert (run.name, page.cancel) == ("flow+steps", 1)
    assert page.lost_runs == ("timeout_ms" not in fields)
    assert runs.suspend(run, cancelled=True).state == CANCELLED
    runs.settle()
    assert runs.machine.state.queues.by_name["q"].woken == 0


def test_a_cancel_in_its_second_run_is_a_step(runs):
    task_id = first_run(runs)
    runs.wait(1_000)
    run = runs.run()
    assert runs.cancel(task_id) == (LEASED, True)
    assert runs.load(run).cancel == 1


@pytest.mark.parametrize(
    ("level", "name", "force"), [(3, "flow", False), (4, "plain", False), (4, "flow", True)]
)
@pytest.mark.parametrize("cancelled", ["before", "after"])
def test_others_end_at_once(level, name, force, cancelled):
    runs = Runs(level=level)
    task_id = first_run(runs, name)
    if cancelled == "before":
        runs.cancel(task_id, force)
    runs.wait(1_000)
    assert runs.cancel(task_id, force) == (CANCELLED, False)


def test_so_does_one_that_has_not_run(runs):
    runs.sleeper()
    assert runs.cancel(runs.new_id(name="flow")) == (CANCELLED, False)
