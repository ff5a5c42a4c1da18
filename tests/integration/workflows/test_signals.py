"""Signals, time-outs, and starting anew."""

# ruff: noqa: PLW0108, RET503

import itertools
import sys
from datetime import date

import pytest

import taskq
from tests.integration.workflows.conftest import deploy, error_of, state_of

approved = taskq.Signal("approved", str)
due = taskq.Signal("due", date)


def test_signals_are_kept_read_in_order_and_count_once(app, work):
    @app.workflow
    def count():
        return [approved.wait(name=f"vote {n}") for n in range(3)], due.wait().year

    handle = count.submit()
    assert approved.send(handle, "Ann", key="z")
    assert not approved.send(handle, "Ann again", key="z")
    due.send(handle.id, date(2031, 1, 1), app=app)
    approved.send(handle, "Bob", key="a")
    work()
    assert 'the signal "approved"' in handle.status().waits.text
    approved.send(str(handle.id), "Bob", app=app)
    work()
    assert handle.result(0) == [["Ann", "Bob", "Bob"], 2031]
    with pytest.raises(taskq.RequestRefused, match="WRONG_STATE"):
        approved.send(handle, "late")


def test_a_signal_finds_the_holder_of_a_unique_key(app, work):
    @app.workflow(unique=["number"])
    def order(number):
        return approved.wait(), approved.wait(name="second")

    handle = order.submit(17)
    work()
    approved.send(order.spec(17), "Ann")
    approved.send(order.spec(17).unique, "Bob", queue="default", app=app)
    with pytest.raises(taskq.NotFound):
        approved.send(order.spec(18), "Ann")
    work()
    assert handle.result(0) == ["Ann", "Bob"]


def test_bad_input_is_refused_before_it_is_sent(app):
    handle = app.workflow(name="w")(lambda: None).submit()
    with pytest.raises(TypeError, match="signal approved: the value is an int, not a str"):
        approved.send(handle, 5)
    with pytest.raises(ValueError, match="key: must be 1 to 200"):
        approved.send(handle, "Ann", key="")
    with pytest.raises(ValueError, match="has no unique key"):
        approved.send(app.tasks["w"].spec(), "Ann")
    with pytest.raises(ValueError, match="must not contain '/'"):
        taskq.Signal("a/b")


def test_what_came_first_wins_and_a_signal_that_lost_stays(app, broker, work):
    @app.workflow
    def order():
        try:
            first = approved.wait(timeout=60)
        except TimeoutError:
            first = None
        taskq.sleep("nap", 1000)
        return first, approved.wait(timeout=0, name="again") if first is None else None

    early, late = order.submit(), order.submit()
    work()
    approved.send(early, "Ann")
    broker.advance(60)
    approved.send(late, "Bob")
    work()
    broker.advance(1000)
    work()
    assert (early.result(0), late.result(0)) == (["Ann", None], [None, "Bob"])


def test_a_timer_that_lost_wakes_nobody(app, broker):
    @app.workflow
    def order():
        approved.wait(timeout=60)
        approved.wait(name="again")

    handle = order.submit()
    broker.run(app)
    approved.send(handle, "Ann")
    broker.run(app)
    broker.advance(60)
    assert broker.run(app) == 0


def test_after_an_uncaught_time_out_a_redrive_waits_anew(app, broker, work):
    handle = app.workflow(lambda: approved.wait(timeout=60)).submit()
    work()
    broker.advance(60)
    work()
    assert error_of(handle).startswith('TimeoutError: "approved" has timed out')
    app.client.redrive([handle.id])
    work()
    approved.send(handle, "Ann")
    work()
    assert handle.result(0) == "Ann"


def test_a_new_wait_does_not_take_the_signal_of_a_stored_one(app, broker):
    @app.workflow(name="order")
    def old():
        approved.wait()
        taskq.sleep("nap", 5)

    handle = old.submit()
    approved.send(handle, "Ann")
    broker.run(app)
    deploy(app, "order")(lambda: [approved.wait(name="new"), approved.wait()])
    approved.send(handle, "Bob")
    broker.run(app)
    assert handle.result(0) == ["Bob", "Ann"]


def test_a_signal_of_another_type_kills_the_task_once(app, work):
    handle = app.workflow(lambda: approved.wait()).submit()
    app.client.steps.signal(handle.id, "approved", b"5", key="k")
    work()
    assert "'approved/k' cannot be decoded: its value is an int, not a str" in error_of(handle)
    app.client.redrive([handle.id])
    approved.send(handle, "Ann")
    work()
    assert handle.result(0) == "Ann"


def test_a_wait_also_ends_with_a_child(app, broker, work):
    slow = app.task(name="slow")(lambda: "packed")

    @app.workflow
    def order():
        child = slow.options(delay=10).submit()
        got = approved.wait(child)
        return got.result() if got is child else got

    first, second = order.submit(), order.submit()
    work()
    approved.send(first, "Ann")
    broker.advance(10)
    work()
    assert (first.result(0), second.result(0)) == ("Ann", "packed")


def test_a_send_in_a_workflow_is_a_step(app, broker, work):
    @app.workflow
    def listener():
        heard = [approved.wait()]
        try:
            heard.append(approved.wait(name="more", timeout=10))
        except TimeoutError:
            return heard

    @app.workflow
    def parent():
        child = listener.submit()
        approved.send(child, "Ann")
        taskq.sleep("nap", 1)
        return child.result()

    handle = parent.submit()
    for _ in range(3):
        work()
        broker.advance(10)
    assert handle.result(0) == ["Ann"]


def test_a_restart_keeps_the_id_and_the_unread_signals(app, work):
    keys = []

    @app.workflow
    def tally(names: list[str], since: date):
        if len(names) == 3:
            return names, since.year
        taskq.step("note", lambda: keys.append(taskq.current_task().step_key))
        taskq.restart([*names, approved.wait()], since=since)

    handle = tally.submit([], date(2031, 1, 1))
    approved.send(handle, "Ann", key="1")
    approved.send(handle, "Bob", key="2")
    work()
    assert state_of(handle) == "SCHEDULED"
    assert not approved.send(handle, "Ann", key="1")
    assert [one.name for one in app.client.steps.read(handle.id).steps] == ["note"]
    approved.send(handle, "Cy")
    work()
    assert handle.result(0) == [["Ann", "Bob", "Cy"], 2031]
    assert len(keys) == len(set(keys)) == 3


@pytest.mark.lengthy
@pytest.mark.parametrize("each_run", [1, 1_000], ids=["with restarts", "in one run"])
def test_a_backlog_costs_in_proportion_to_its_length(app, broker, each_run):
    event, seen = taskq.Signal("event", int), []

    @app.workflow
    def account(left):
        for number in range(min(left, each_run)):
            seen.append(event.wait(name=f"event {number}"))
        if left > each_run:
            taskq.restart(left - each_run)

    def lines_for(count):
        handle, lines, tracer = account.submit(count), itertools.count(1), sys.gettrace()
        for number in range(count):
            event.send(handle, number)

        def trace(frame, *_):
            is_counted = "workflows" in frame.f_code.co_filename
            return trace if is_counted and next(lines) else None

        seen.clear()
        sys.settrace(trace)
        try:
            broker.run(app)
        finally:
            sys.settrace(tracer)
        assert seen == list(range(count))
        return next(lines)

    assert 1_000 < lines_for(120) < 6.5 * lines_for(20)
