"""Cancelling, retention, and running again from an earlier step."""

from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of
from tests.integration.workflows.pitfalls.conftest import LATER, child_of, go

# Longer than a finished task is kept.
MONTH = timedelta(days=31)


@pytest.mark.parametrize("force", [False, True])
def test_a_cancel_reaches_all_descendants(app, echo, work, force):
    @app.workflow
    def tree(depth):
        if depth:
            return taskq.gather("below", [tree.spec(depth - 1)] * 2)
        return taskq.chain(echo.options(delay=LATER).spec("leaf"), echo).submit().result()

    handle = tree.submit(2)
    work()
    handle.cancel(force=force)
    work()
    assert Counter(task.state.name for task in app.client.tasks()) == {"CANCELLED": 15}


def test_compensation_is_not_cancelled_with_what_it_undoes(app, broker, echo, work):
    @app.workflow
    def order():
        try:
            echo.options(step="ship", delay=MONTH).submit("shipped").result()
        except taskq.CancelRequested:
            taskq.sleep("cool off", 10)
            echo.options(step="refund", delay=10).submit("refunded").result()
            echo.options(step="mail", delay=10).submit("mailed")
            raise

    handle = order.submit()
    work()
    for _ in range(4):
        if not handle.status().finished:
            handle.cancel()  # an impatient user
        work()
        broker.advance(10)
    states = [state_of(child_of(app, handle, name)) for name in ("ship", "refund", "mail")]
    assert (state_of(handle), states) == ("CANCELLED", ["CANCELLED", "COMPLETED", "COMPLETED"])


def test_a_result_outlives_the_retention_of_its_task(app, broker, echo, work):
    graph = app.graph()
    early = graph.add(echo.spec("early"), name="early")
    late = graph.add(echo.options(delay=MONTH).spec("late"))
    handle = graph.submit(echo.spec([early.value, late.value]))
    work()
    broker.advance(MONTH)
    with pytest.raises(taskq.NotFound):
        child_of(app, handle, "early").status()
    work()
    assert handle.result(0) == ["early", "late"]


def test_a_new_task_with_an_old_id_gets_none_of_its_steps(app, broker):
    @app.workflow
    def job(text):
        ids = [taskq.uuid(f"id {number}") for number in range(1_500)]  # more than one entry removes
        taskq.sleep("nap", 1)
        return [taskq.step("text", str, text), str(ids[0]), str(ids[-1]), go.wait()]

    same, results = job.options(task_id=uuid4()), []
    for text in ("old", "new"):
        handle = same.submit(text)
        go.send(handle, text, key="a")
        go.send(handle, "unread", key="b")
        for _ in range(2):
            broker.run(app)
            broker.advance(1)
        results.append(handle.result(0))
        broker.advance(MONTH)
    assert all(old != new for old, new in zip(*results, strict=True))
    assert app.client.stats().step_size == 0


def test_a_child_that_ends_while_its_parent_is_dead_is_not_lost(app, broker, echo, work):
    broken = [True]

    @app.workflow(max_retries=0)
    def parent():
        child = echo.options(delay=60).submit("done")
        taskq.step("check", lambda: 1 / (not broken))
        return child.result()

    handle = parent.submit()
    work()
    broker.advance(60)
    work()
    assert "ZeroDivisionError" in error_of(handle)
    broken.clear()
    app.client.redrive([handle.id])
    work()
    assert handle.result(0) == "done"
    assert len(list(app.client.tasks(name="echo"))) == 1


def test_a_rewind_keeps_earlier_children_and_replaces_later_ones(app, broker, work):
    calls, broken = [], [True]
    note = app.task(name="note")(calls.append).options(delay=60)

    @app.workflow(max_retries=0)
    def parent():
        before = note.options(step="before").submit("before")
        taskq.step("middle", calls.append, "middle")
        after = note.options(step="after").submit("after")
        taskq.step("check", lambda: 1 / (not broken))
        return [before.result(), after.result()]

    handle = parent.submit()
    work()
    replaced = child_of(app, handle, "after")
    broken.clear()
    app.client.steps.redrive(handle.id, from_step="middle")
    for _ in range(2):
        work()
        broker.advance(60)
    assert (state_of(handle), state_of(replaced)) == ("COMPLETED", "CANCELLED")
    assert Counter(calls) == {"before": 1, "middle": 2, "after": 1}


def test_a_rewind_reads_the_same_signals_again_and_knows_their_keys(app, work):
    broken = [True]

    @app.workflow(max_retries=0)
    def parent():
        answers = [go.wait(name="first"), go.wait(name="second")]
        taskq.step("check", lambda: 1 / (not broken))
        return [*answers, go.wait(name="third")]

    handle = parent.submit()
    for key in "ab":
        go.send(handle, key, key=key)
    work()
    broken.clear()
    app.client.steps.redrive(handle.id, from_step="second")
    assert [go.send(handle, key, key=key) for key in "abc"] == [False, False, True]
    work()
    assert handle.result(0) == ["a", "b", "c"]
