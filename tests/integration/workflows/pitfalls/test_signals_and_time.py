"""No signal is lost or counted twice, and a time-out is a result like any other."""

from datetime import timedelta

import pytest

import taskq
from tests.integration.workflows.conftest import state_of
from tests.integration.workflows.pitfalls.conftest import go


def test_a_signal_may_come_long_before_its_wait(app, broker, work):
    @app.workflow
    def order():
        taskq.sleep("first", timedelta(days=30))
        return go.wait(timeout=1)

    handle = order.submit()
    go.send(handle, "before the first run")
    work()
    broker.advance(timedelta(days=30))
    work()
    assert handle.result(0) == "before the first run"


def test_a_signal_between_the_look_and_the_suspension_wakes_the_task(app, work):
    @app.workflow
    def order():
        try:
            return go.wait()
        except taskq.Suspended:  # the run has found no signal, and has not reported that yet
            app.client.steps.signal(handle.id, "go", b'"just now"', key="once")
            raise

    handle = order.submit()
    work()
    assert handle.result(0) == "just now"


def test_a_repeated_signal_counts_once_and_starts_nothing(app, work):
    @app.workflow(unique=["number"])
    def order(number):
        return [go.wait(name="first"), go.wait(name="second")]

    handle = order.submit(17)
    assert [go.send(order.spec(17), "a", key="click") for _ in range(2)] == [True, False]
    work()
    assert state_of(handle) == "SCHEDULED"
    go.send(handle, "b")
    work()
    assert go.send(handle, "a", key="click") is False
    with pytest.raises(taskq.RequestRefused, match="completed"):
        go.send(handle, "c")
    with pytest.raises(taskq.NotFound):
        go.send(order.spec(17), "a", key="click")
    assert (handle.result(0), len(list(app.client.tasks()))) == (["a", "b"], 1)


def test_a_time_out_stays_one_and_is_not_an_empty_signal(app, broker, work):
    @app.workflow
    def order():
        try:
            first = go.wait(timeout=60, name="first")
        except TimeoutError:
            first = "timed out"
        return [first, go.wait(name="second")]

    late, empty = order.submit(), order.submit()
    go.send(empty)
    work()
    broker.advance(60)
    work()
    for handle in late, empty:
        go.send(handle, "later")
    work()
    assert (late.result(0), empty.result(0)) == (["timed out", "later"], [None, "later"])


def test_the_losers_of_a_race_keep_nothing_open(app, broker, echo, work):
    @app.workflow
    def race():
        slow = echo.options(delay=timedelta(days=1)).submit("slow")
        return go.wait(slow, timeout=timedelta(days=365))

    handle = race.submit()
    work()
    go.send(handle, "won")
    work()
    assert handle.result(0) == "won"
    broker.advance(timedelta(days=1))
    assert work() == 1  # the child, and not its parent
    broker.advance(timedelta(days=365))
    assert work() == 0


def test_a_workflow_starts_anew_while_signals_keep_coming(app, work):
    counts = []

    def handle_one(number):
        counts.append(app.client.steps.read(handle.id).count)
        if number < 30:  # there is always an unread one
            go.send(handle, number + 2)

    @app.workflow
    def listen(seen):
        number = go.wait()
        taskq.step("handle", handle_one, number)
        if number < 31:
            taskq.restart([*seen, number])
        return seen

    handle = listen.submit([])
    go.send(handle, 0)
    go.send(handle, 1)
    work()
    assert handle.result(0) == list(range(31))
    assert max(counts) <= 3
