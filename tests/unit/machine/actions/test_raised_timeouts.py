"""A redrive raises a task's timeout to that of its published function."""

import pytest

from taskq import commands
from taskq.limits import DURATION_MS_MAX
from taskq.messages.catalogue import Function, PublishFunctions
from taskq.messages.steps import RedriveFrom
from taskq.results import TaskState
from tests.unit.machine.steps.runs import Runs

LONGER = b'{"timeout_ms":9000,"summary":""}'
REDRIVES = {
    "dead letter": lambda runs, task_id: runs.do(commands.RedriveDead([task_id])),
    "id": lambda runs, task_id: runs.act("redrive", task_id),
    "state": lambda runs, _: runs.act("redrive", state=TaskState.DEAD.value),
    "queue": lambda runs, _: runs.act("redrive", queue="q"),
    "step": lambda runs, task_id: runs.do(RedriveFrom(task_id, "first")),
    "start": lambda runs, task_id: runs.do(RedriveFrom(task_id)),
}


@pytest.fixture
def runs():
    return Runs()


def publish(runs, definition, queue="q", name="flow"):
    runs.do(PublishFunctions("shop", bytes(32), [Function(queue, name, "shop", definition)]))


def dead_letter(runs, **fields):
    run = runs.start(**fields)
    runs.put(run, "first")
    runs.bury(run)
    return run.task_id


@pytest.mark.parametrize("redrive", REDRIVES)
def test_each_kind_of_redrive_raises_the_timeout(runs, redrive):
    task_id = dead_letter(runs, timeout_ms=1_000)
    publish(runs, LONGER)
    REDRIVES[redrive](runs, task_id)
    assert runs.run().timeout_ms == 9_000


@pytest.mark.parametrize("state", ["cancelled", "expired"])
def test_the_redrive_of_an_ended_task_raises_the_timeout(runs, state):
    task_id = runs.one_in(state, name="flow", keep_args=1, timeout_ms=1_000)
    queue = runs.status(task_id).queue
    publish(runs, LONGER, queue)
    runs.act("redrive", task_id)
    assert runs.run(queue).timeout_ms == 9_000


def test_a_child_that_is_redriven_with_its_parent_gets_the_raised_timeout(runs):
    child = runs.child("part", timeout_ms=1_000)
    parent_id = runs.parent_of(child)
    runs.bury(runs.run("children"))
    run = runs.run()
    runs.put(run, drops=["part"])
    runs.bury(run)
    publish(runs, LONGER, "children", "part")
    runs.act("redrive", parent_id)
    runs.put(runs.run(), children=[runs.child("part", timeout_ms=1_000)])
    child_run = runs.run("children")
    assert child_run.task_id == child.task.id
    assert child_run.timeout_ms == 9_000


@pytest.mark.parametrize(
    ("own_ms", "definition", "expected_ms"),
    [
        (20_000, LONGER, 20_000),
        (None, LONGER, None),
        (1_000, b'{"timeout_ms":0,"summary":""}', 1_000),
        (1_000, b'{"summary":"","options":{"run_timeout":9}}', 1_000),
        (1_000, b'{"timeout_ms":9e3}', 1_000),
        (1_000, b"\xff", 1_000),
        (1_000, b'{"timeout_ms":999999999999}', DURATION_MS_MAX),
    ],
    ids=["longer", "no own", "none published", "older worker", "float", "no JSON", "too long"],
)
def test_only_a_longer_published_timeout_counts(runs, own_ms, definition, expected_ms):
    task_id = dead_letter(runs, timeout_ms=own_ms)
    publish(runs, definition)
    runs.act("redrive", task_id)
    assert runs.run().timeout_ms == expected_ms


def test_a_function_of_another_queue_does_not_count(runs):
    task_id = dead_letter(runs, timeout_ms=1_000)
    publish(runs, LONGER, queue="other")
    runs.act("redrive", task_id)
    assert runs.run().timeout_ms == 1_000


def test_level_6_keeps_the_timeout():
    runs = Runs(level=6)
    task_id = dead_letter(runs, timeout_ms=1_000)
    publish(runs, LONGER)
    runs.act("redrive", task_id)
    assert runs.run().timeout_ms == 1_000
