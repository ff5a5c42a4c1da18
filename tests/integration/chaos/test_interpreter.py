"""The interpreter allows the state that taskq gives a workflow whose child has no result."""

import pytest

import taskq
from chaos.workflows.account import RunLog
from chaos.workflows.interpreter import interpret
from chaos.workflows.programs import LEAF, PLAIN
from taskq.results import TaskState
from taskq.testing import Broker

PROGRAM = [["gather", "children", [[LEAF, "child", []]]]]


@pytest.mark.parametrize(
    ("is_child_cancelled", "is_parent_cancelled", "state", "allowed"),
    [
        (True, True, TaskState.CANCELLED, {TaskState.CANCELLED, TaskState.DEAD}),
        (True, False, TaskState.DEAD, {TaskState.DEAD}),
        (False, True, TaskState.DEAD, {TaskState.DEAD}),
    ],
)
def test_a_child_ends_before_its_parent_is_cancelled(
    is_child_cancelled, is_parent_cancelled, state, allowed
):
    with Broker() as broker, taskq.App(broker.url) as app, taskq.App(broker.url) as other:
        # The child belongs to another app, so that only this test ends it.
        child = other.task(name=LEAF, queue="children")(lambda: None)

        @app.workflow(name=PLAIN)
        def parent():
            taskq.gather("children", [child.spec()])

        handle = parent.submit()
        broker.run(app)
        worker = app.client.worker()
        (claimed,) = worker.claim(["children"])
        if is_child_cancelled:
            app.client.cancel(claimed.task_id, force=True)
        else:
            worker.fail(claimed, "broken", retry=False)
        if is_parent_cancelled:
            handle.cancel()
        broker.run(app)

        assert handle.status().state == state
        run = RunLog(task_id=b"", token=0, name=PLAIN, label="w", block=PROGRAM, seen_before=[])
        states, _ = interpret(run, app.client.steps.read(handle.id).steps)
        assert states == allowed
