"""A worker under limits and lanes, with a broker whose time the test moves."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest

import taskq
from taskq import TaskState
from taskq.testing import Broker
from tests.waiting import until_async


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url) as made:
        yield made


@asynccontextmanager
async def working(app: taskq.App) -> AsyncIterator[None]:
    worker = app.worker(executor="thread", concurrency=1)
    serving = asyncio.create_task(worker.serve())
    try:
        yield
    finally:
        worker.stop()
        await serving


@pytest.mark.lengthy
@pytest.mark.parametrize("defined", [["api"], None], ids=["defined", "by options"])
async def test_after_a_pause_nothing_of_the_limit_starts(
    app: taskq.App, broker: Broker, defined: list[str] | None
) -> None:
    started = []
    short = app.task(name="short")(lambda: None)

    @app.task(limits=defined, max_retries=0)
    def ask() -> None:
        started.append(broker.elapsed)
        if len(started) == 5:
            raise taskq.Pause("api", 10)

    app.limits.put("api", rate="10000/s")
    async with working(app):
        await app.submit_many([short.spec()] * 50)[-1]  # runs are short: worth claiming ahead
        handles = app.submit_many([ask.options(limits=["api"]).spec()] * 30)
        await until_async(lambda: app.limits.list()[0].holding == "limit_closed")
        await short.submit()
        broker.advance(10)
        await asyncio.gather(*handles)
    assert started == [0] * 5 + [10] * 26


async def test_another_tenant_waits_only_for_the_run_under_way(app: taskq.App) -> None:
    order = []

    @app.task(lane="tenant")
    def convert(tenant: str) -> None:
        order.append(tenant)
        if len(order) == 50:
            convert.submit("small")

    handles = app.submit_many([convert.spec("large")] * 100)
    async with working(app):
        await handles[-1]
    assert order.index("small") == 50


async def test_a_retry_that_counts_comes_at_its_time(app: taskq.App, broker: Broker) -> None:
    @app.task(max_retries=1)
    def busy() -> None:
        raise taskq.Retry("busy", after=10, counts=True)

    handle = busy.submit()
    async with working(app):
        await until_async(lambda: handle.status().state is TaskState.RETRYING)
        broker.advance(9.9)
        assert (handle.status().state, handle.status().attempt) == (TaskState.RETRYING, 1)
        broker.advance(0.1)
        await until_async(lambda: handle.status().state is TaskState.DEAD)


async def test_every_kind_of_handle_says_that_it_joined(app: taskq.App) -> None:
    task = app.task(unique=True)(lambda user: None)
    first, specs = task.submit(7), [task.spec(7)]
    later = [task.submit(7), await task.submit_async(7)]
    later += [*app.submit_many(specs), *await app.submit_many_async(specs)]
    assert [(one.id, one.joined) for one in later] == [(first.id, True)] * 4
    assert not first.joined


@pytest.mark.parametrize("batch", [None, 3])
async def test_a_unique_task_submits_its_own_successor(app, broker, batch):
    runs = []

    def again(feeds):
        runs.append(feeds)
        if len(runs) == 1:
            for feed in feeds if batch else [feeds]:
                assert not poll.submit(feed).joined

    poll = app.task(again, name="poll", unique=True, batch=batch, max_retries=0)
    handles = [poll.submit(feed) for feed in "abc"[: batch or 1]]
    async with working(app):
        await asyncio.gather(*handles)
        await until_async(lambda: broker.advance(0.01) or len(runs) > 1)


async def test_a_parent_that_fills_the_lane_of_its_child_fails_with_the_reason(app):
    fetch = app.task(name="fetch", lane="customer", lane_concurrency=1)(lambda customer: "rows")

    @app.task(lane="customer", lane_concurrency=1)
    def report(customer):
        return fetch.submit(customer).result()

    worker = app.worker(executor="thread", concurrency=2)
    serving = asyncio.create_task(worker.serve())
    try:
        with pytest.raises(taskq.TaskFailed, match=r"its lane north \(1 of 1 running\).*deadlock"):
            await report.submit("north")
    finally:
        worker.stop()
        await serving
