"""A timeout of asyncio keeps running while its workflow is suspended."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.conftest import Work, error_of

HOUR = 3600
approval = taskq.Signal("approval", str)

type Limit = Callable[[Awaitable[Any], float], Awaitable[Any]]


async def within_timeout(work: Awaitable[Any], secs: float) -> Any:
    async with asyncio.timeout(secs):
        return await work


async def within_scope(work: Awaitable[Any], secs: float) -> Any:
    with anyio.fail_after(secs):
        return await work


async def within_wait(work: Awaitable[Any], secs: float) -> Any:
    task = asyncio.ensure_future(work)
    await asyncio.wait([task], timeout=secs)
    if task.cancel():
        raise TimeoutError
    return task.result()


async def or_late(work: Awaitable[Any]) -> Any:
    try:
        return await work
    except TimeoutError:
        return "late"


def is_waiting(handle: taskq.Handle[Any]) -> bool:
    return handle.status().state is taskq.TaskState.SCHEDULED


@pytest.mark.parametrize("limit", [asyncio.wait_for, within_timeout, within_scope, within_wait])
def test_a_timeout_ends_a_suspension_and_every_replay_agrees(
    app: taskq.App, broker: Broker, work: Work, limit: Limit
) -> None:
    reports: list[str] = []

    @app.workflow
    async def order() -> str:
        outcome: str = await or_late(limit(approval.wait_async(), HOUR))
        await taskq.step_async("report", reports.append, outcome)
        await taskq.sleep_async("cool off", 60)
        return outcome

    handle = order.submit()
    work()
    broker.advance(HOUR - 60)
    work()
    assert reports == []
    broker.advance(60)
    work()
    assert reports == ["late"]
    approval.send(handle, "yes")
    broker.advance(60)
    work()
    assert handle.result(0) == "late"
    assert reports == ["late"]


def test_a_result_in_time_wins_even_after_the_deadline_has_passed(
    app: taskq.App, broker: Broker, work: Work
) -> None:
    @app.workflow
    async def order() -> Any:
        outcome = await or_late(asyncio.wait_for(approval.wait_async(), HOUR))
        await taskq.sleep_async("cool off", 2 * HOUR)
        return outcome

    handle = order.submit()
    work()
    approval.send(handle, "yes")
    for _ in range(2):
        broker.advance(2 * HOUR)
        work()
    assert handle.result(0) == "yes"


def test_a_timeout_around_a_loop_counts_from_its_start(
    app: taskq.App, broker: Broker, work: Work
) -> None:
    @app.workflow
    async def poll() -> int:
        count = 0
        try:
            async with asyncio.timeout(2.5 * HOUR):
                while True:
                    await taskq.sleep_async("pause", HOUR)
                    count += 1
        except TimeoutError:
            return count

    handle = poll.submit()
    work()
    for secs in (HOUR, HOUR, HOUR / 2):
        assert is_waiting(handle)
        broker.advance(secs)
        work()
    assert handle.result(0) == 2


def test_an_old_timeout_does_not_shorten_a_newer_one(
    app: taskq.App, broker: Broker, work: Work
) -> None:
    async def later() -> Any:
        await taskq.sleep_async("pause", HOUR - 600)
        return await or_late(asyncio.wait_for(approval.wait_async(), 1200))

    @app.workflow
    async def order() -> list[Any]:
        early = or_late(asyncio.wait_for(taskq.sleep_async("for ever", 100 * HOUR), HOUR))
        return list(await asyncio.gather(early, later()))

    handle = order.submit()
    work()
    for secs in (HOUR - 600, 600, 60):
        broker.advance(secs)
        work()
    assert is_waiting(handle)
    approval.send(handle, "yes")
    work()
    assert handle.result(0) == ["late", "yes"]


def test_a_timeout_ends_the_wait_for_a_child(app: taskq.App, broker: Broker, work: Work) -> None:
    ship = app.task(name="ship")(lambda: "shipped")

    @app.workflow
    async def order() -> Any:
        child = await ship.options(delay=2 * HOUR).submit_async()
        return await or_late(within_timeout(child, HOUR))

    handle = order.submit()
    work()
    broker.advance(HOUR)
    work()
    assert handle.result(0) == "late"


@pytest.mark.parametrize("max_retries", [0, 2])
def test_only_a_redrive_starts_an_uncaught_timeout_afresh(
    app: taskq.App, broker: Broker, work: Work, max_retries: int
) -> None:
    @app.workflow(max_retries=max_retries)
    async def order() -> str:
        return await asyncio.wait_for(approval.wait_async(), HOUR)

    handle = order.submit()
    work()
    broker.advance(HOUR)
    for _ in range(max_retries + 1):
        work()
        broker.advance(60)
    assert "TimeoutError" in error_of(handle)
    app.client.redrive([handle.id])
    work()
    assert is_waiting(handle)
    approval.send(handle, "yes")
    work()
    assert handle.result(0) == "yes"
