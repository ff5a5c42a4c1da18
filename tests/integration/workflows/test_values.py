"""Values that tasks and workflows publish."""

import asyncio
from datetime import date

import pytest

import taskq
from taskq.client.core import finish
from taskq.limits import CONTENT_SIZE_DEFAULT
from taskq.messages import sealed
from taskq.messages.output import ReadValues
from taskq.messages.steps import VALUE_SIZE_MAX
from taskq.workflows.shown.values import read_values
from tests.integration.workflows.conftest import error_of

stage = taskq.Value("stage", str)
go = taskq.Signal("go")


def changes(app, handle):
    return app.client.call(ReadValues(handle.id.bytes)).version


def test_a_task_keeps_its_latest_value(app, work):
    day = taskq.Value("day", date)

    @app.task
    def walk():
        for number in range(1, 29):
            day.set(date(2027, 2, number))

    handle = walk.submit()
    assert day.get(handle) is None
    work()
    assert day.get(handle) == asyncio.run(day.get_async(handle)) == date(2027, 2, 28)
    with pytest.raises(TypeError, match="value day: "):
        taskq.Value("day", int).get(handle)


def plain():
    try:
        stage.set("new")
        stage.set("paying")
        taskq.step("pay", stage.set, "paid")
        go.wait()
        stage.set("shipped")
        go.wait(name="again")
    finally:
        stage.set("closed")


async def coroutine():
    try:
        stage.set("new")
        stage.set("paying")
        await taskq.step_async("pay", stage.set, "paid")
        await go.wait_async()
        stage.set("shipped")
        await go.wait_async(name="again")
    finally:
        stage.set("closed")


@pytest.mark.parametrize("function", [plain, coroutine])
def test_neither_a_replay_nor_a_suspension_changes_a_value(app, work, function):
    handle = app.workflow(function).submit()
    watch = stage.watch(handle, timeout=30)
    for wanted in ("paid", "shipped"):
        work()
        assert next(watch) == wanted
        before = changes(app, handle)
        taskq.Signal("other").send(handle)
        work()
        assert changes(app, handle) == before
        go.send(handle)
    work()
    assert list(watch) == ["closed"]


def test_a_value_outlasts_a_restart_and_is_set_anew(app, work):
    @app.workflow
    def flow(text: str):
        if text:
            stage.set(text)
        following = go.wait()
        stage.set("between")
        taskq.restart(following)

    handle = flow.submit("first")
    for text, wanted in (("", "between"), ("second", "second")):
        go.send(handle, text)
        work()
        assert stage.get(handle) == wanted
    with pytest.raises(TimeoutError):
        list(stage.watch(handle, timeout=0))


def test_hidden_values_are_only_for_programs(app, work):
    handle = app.task(name="hidden", hide_args=True)(lambda: stage.set("secret")).submit()
    work()
    page = app.client.call(ReadValues(handle.id.bytes))
    assert (page.hidden, page.values[0].value, stage.get(handle)) == (True, None, "secret")


def test_many_large_values_are_stored_before_the_end(app, broker):
    values = [taskq.Value(f"part {number}", str) for number in range(8)]
    handle = app.task(name="large")(lambda: [one.set("x" * 60_000) for one in values]).submit()
    broker.run(app)
    assert [len(one.get(handle)) for one in values] == [60_000] * 8


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (lambda: stage.set(5), "TypeError: value stage: it"),
        (lambda: stage.set("x" * (3 << 20)), "has 3,145,730 bytes, and may have 3,145,728"),
        (lambda: [taskq.Value(str(one)).set(1) for one in range(32)], "at most 32 values"),
        (lambda: stage.get("key"), "read it in a step"),
    ],
)
def test_a_mistake_leaves_the_earlier_value(app, broker, code, text):
    handle = app.workflow(name="flow", max_retries=0)(lambda: [stage.set("good"), code()]).submit()
    broker.run(app)
    assert text in error_of(handle)
    assert stage.get(handle) == "good"


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("kind", ["task", "workflow"])
def test_a_value_may_be_as_large_as_the_result_of_a_step(broker, kind, is_encrypted):
    codec = taskq.Encrypted([taskq.Encrypted.create_key()]) if is_encrypted else "json"
    size = CONTENT_SIZE_DEFAULT - sealed.OVERHEAD if is_encrypted else CONTENT_SIZE_DEFAULT
    text = "x" * (size - len('""'))

    async def publish():
        stage.set(text)
        stage.set(text + "x")

    with taskq.App(broker.url, codec=codec) as app:
        handle = getattr(app, kind)(max_retries=0)(publish).submit()
        broker.run(app)
        assert f"may have {size:,}" in error_of(handle)
        assert stage.get(handle) == text


def test_large_values_are_read_by_name(app, broker):
    values = [taskq.Value(f"part {number}", str) for number in range(2)]
    text = "x" * (VALUE_SIZE_MAX - len('""'))

    @app.task
    def publish():
        for value in values:
            value.set(text)
        taskq.current_task().write("x" * 300_000)
        stage.set("done")

    async def events():
        stream = taskq.server_sent_events(handle, None, values=[stage, values[1]])
        return b"".join([chunk async for chunk in stream])

    handle = publish.submit()
    broker.run(app)
    page = app.client.call(ReadValues(handle.id.bytes))
    assert [value.name for value in page.values] == ["stage"]
    assert page.omitted == ["part 0", "part 1"]
    assert values[1].get(handle) == text
    assert asyncio.run(events()).count(b"event: value") == 2

    async def ask(question):
        return app.client.call(question)

    question = ReadValues(handle.id.bytes)
    assert len(finish(read_values(ask, question))[0].value) == VALUE_SIZE_MAX
    assert finish(read_values(ask, question, omitted_as=b"large"))[0].value == b"large"
