"""Values arrive as they were sent by every route, even without annotations."""

import base64
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

import taskq
from taskq import outbox
from taskq.commands import ClaimTask
from taskq.messages.steps import StepResult, Wait
from tests.integration.workflows.conftest import deploy, error_of

KEY = base64.urlsafe_b64encode(bytes(range(32))).decode()
VALUE = {17: [Decimal("9.90"), datetime(2030, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))]}


class Plan(Enum):
    FREE = "free"


@dataclass
class Receipt:
    day: date


@pytest.fixture
def echo(app):
    return app.task(name="echo")(lambda value: value)


def claim(app):
    """Takes the next task as a worker of any version would."""
    (run,) = app.client.call(ClaimTask(uuid4().bytes, 1, 1, ["default"])).tasks
    return run


def assert_result(handle, wanted):
    assert repr(handle.result(timeout=0)) == repr(wanted)


def test_a_step_a_child_and_a_signal_keep_a_value(app, work, echo):
    sent = taskq.Signal("sent")

    @app.workflow
    def order(value):
        stepped = taskq.step("step", lambda: value)
        (gathered,) = taskq.gather("all", [echo.spec(stepped)])
        return [echo.submit(gathered).result(), sent.wait()]

    handle = order.submit(VALUE)
    sent.send(handle, VALUE)
    work()
    assert_result(handle, [VALUE, VALUE])


def test_an_async_workflow_keeps_a_value_across_a_restart(app, work, echo):
    @app.workflow
    async def order(value, is_first=True):
        child = await echo.submit_async(await taskq.step_async("step", lambda: value))
        result = await child
        if is_first:
            taskq.restart(result, is_first=False)
        return result

    handle = order.submit(VALUE)
    work()
    assert_result(handle, VALUE)


def test_a_workflow_keeps_the_old_conversions_once_a_run_has_used_them(app, broker, echo):
    go = taskq.Signal("go")

    @app.workflow
    async def order(price):
        stepped = await taskq.step_async("step", lambda: {"price": price}, returns=dict)
        return [stepped, await go.wait_async()]

    handle = order.submit(Decimal("9.90"))
    run = claim(app)
    old_digests = StepResult("(digests)", "(digests)", b"1234")
    results = [StepResult("earlier", "step", b"1"), old_digests]
    app.client.call(Wait(run.task_id, run.token, ended=0, told=1, results=results))
    go.send(handle, Decimal(1))
    later = echo.submit(VALUE)
    broker.run(app)
    assert_result(handle, [{"price": "9.90"}, "1"])
    assert_result(later, VALUE)


@pytest.mark.parametrize(("price", "suffix"), [(Decimal(1), "+v7"), (1, "+steps")])
def test_only_a_workflow_that_has_read_notes_needs_a_new_worker(app, broker, price, suffix):
    go = taskq.Signal("go")

    @app.workflow(name="order")
    def order():
        taskq.step("charge", str, taskq.step("quote", lambda: price))
        go.wait()

    handle = order.submit()
    broker.run(app)
    go.send(handle, None)
    run = claim(app)
    assert run.name == "order" + suffix


def test_a_batch_keeps_each_value(app, work):
    task = app.task(name="batch", batch=2, batch_wait=0)(lambda values: values)
    first = task.submit(VALUE)
    second = task.submit(Decimal(1))
    work()
    assert_result(first, VALUE)
    assert_result(second, Decimal(1))


def test_an_encrypted_task_keeps_a_value(broker):
    with taskq.App(broker.url, codec=taskq.Encrypted([KEY])) as app:
        handle = app.task(name="echo")(lambda value: value).submit(VALUE)
        broker.run(app)
        assert_result(handle, VALUE)


def test_a_row_of_the_outbox_keeps_a_value(app, broker, work, tmp_path):
    received = []
    task = app.task(name="receive")(lambda value: received.append(value))  # noqa: PLW0108
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database, database:
        outbox.create_table(database)
        outbox.add(database, task.spec(VALUE))
    assert outbox.Relay(f"sqlite:///{tmp_path}/shop.db", broker.url).drain() == 1
    work()
    assert repr(received) == repr([VALUE])


def test_a_schedule_keeps_a_value(app, broker):
    received = []
    task = app.task(name="receive")(lambda value: received.append(value))  # noqa: PLW0108
    app.client.schedules.put("daily", task.s(VALUE), cron="@daily").trigger()
    broker.run(app)
    assert repr(received) == repr([VALUE])


def test_a_graph_passes_a_value_on(app, work, echo):
    handle = taskq.chain(echo.spec(VALUE), echo, taskq.group(echo, echo)).submit()
    work()
    assert_result(handle, [VALUE, VALUE])


def test_a_graph_passes_an_annotated_result_to_a_parameter_without_an_annotation(app, work, echo):
    @app.task
    def price() -> Decimal:
        return Decimal("9.90")

    @app.task
    def receipt() -> Receipt:
        return Receipt(date(2030, 1, 2))

    carried = taskq.chain(price, echo).submit()
    refused = taskq.chain(receipt, echo).submit()
    work()
    assert_result(carried, Decimal("9.90"))
    assert "annotate the parameter that takes it" in error_of(refused)


def test_the_result_of_a_graph_raises_for_a_part_that_needs_an_annotation(app, work):
    handle = taskq.group(app.task(name="plan")(lambda: Plan.FREE)).submit()
    work()
    with pytest.raises(TypeError, match="annotate the result with its class"):
        handle.result(timeout=0)


def test_a_parent_continues_once_its_child_is_annotated_and_repeats_nothing(app, work):
    calls = []

    def choose():
        calls.append("choose")
        return Plan.FREE

    app.task(name="choose")(choose)

    @app.workflow
    def order():
        return app.tasks["choose"].submit().result() is Plan.FREE

    handle = order.submit()
    work()
    assert "annotate the result with its class" in error_of(handle)

    del app._tasks["choose"]
    choose.__annotations__ = {"return": Plan}
    app.task(name="choose")(choose)
    app.client.redrive([handle.id])
    work()
    assert handle.result(timeout=0) is True
    assert calls == ["choose"]


def test_a_step_whose_result_cannot_be_stored_is_not_repeated(app, work):
    calls = []

    def connect():
        calls.append("connect")
        return object()

    handle = app.workflow(name="order")(lambda: taskq.step("connect", connect)).submit()
    work()
    assert "annotate it with `-> None`" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert "annotate it with `-> None`" in error_of(handle)

    deploy(app, "order")(lambda: taskq.step("connect", connect, returns=None))
    app.client.redrive([handle.id])
    work()
    assert handle.result(timeout=0) is None
    assert calls == ["connect"]


def test_a_result_that_has_waited_for_an_undo_is_like_any_other(app, work):
    tidy = app.task(name="tidy")(lambda: None)

    @app.workflow
    def order(is_plan):
        taskq.undo(tidy.spec(), always=True)
        return Plan.FREE if is_plan else VALUE

    carried = order.submit(is_plan=False)
    marked = order.submit(is_plan=True)
    work()
    assert_result(carried, VALUE)
    with pytest.raises(TypeError, match="annotate the result with its class"):
        marked.result(timeout=0)
