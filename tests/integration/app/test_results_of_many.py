"""The handles from `App.submit_many` decode their results without asking for the tasks' status."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from datetime import date

import pytest

import taskq
from taskq.testing import Broker

DAY = date(2030, 1, 31)


def day() -> date:
    return DAY


def text() -> str:
    return DAY.isoformat()


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url) as app:
        app.task(day, name="day")
        app.task(text, name="text")
        yield app


@pytest.mark.parametrize("is_async", [False, True])
def test_each_result_gets_its_type_without_a_status(
    app: taskq.App, broker: Broker, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    specs = (app.by_name(name).spec() for name in ("day", "text"))

    async def run_async() -> list[object]:
        handles = await app.submit_many_async(specs)
        await asyncio.to_thread(broker.run, app)
        return [await handle for handle in handles]

    def run() -> list[object]:
        handles = app.submit_many(specs)
        broker.run(app)
        return [handle.result() for handle in handles]

    monkeypatch.delattr(taskq.Client, "status")
    monkeypatch.delattr(taskq.AsyncClient, "status")
    assert (asyncio.run(run_async()) if is_async else run()) == [DAY, "2030-01-31"]


def test_a_joined_task_has_the_result_type_of_its_own_function(
    app: taskq.App, broker: Broker
) -> None:
    app.by_name("day").options(unique="key").submit()
    (handle,) = app.submit_many([app.by_name("text").options(unique="key").spec()])
    broker.run(app)
    assert handle.result() == DAY


def test_a_copied_spec_has_the_result_type_of_its_name(app: taskq.App, broker: Broker) -> None:
    (handle,) = app.submit_many([replace(app.by_name("text").spec(), name="day")])
    broker.run(app)
    assert handle.result() == DAY


def test_a_graph_has_the_result_type_of_its_last_task(app: taskq.App, broker: Broker) -> None:
    graph = app.graph().spec(app.by_name("day").spec())
    (handle,) = app.submit_many([graph])
    broker.run(app)
    assert handle.result() == DAY
