"""The search box, the suggestions for a filter, and the filters of queues and schedules."""

from collections.abc import AsyncIterator

import pytest

from cluster.gateway.page import schedules
from taskq import AsyncClient
from taskq.messages.schedules import PauseSchedule, PutSchedule
from taskq.testing import Broker
from tests.unit.gateway.page.rig import view

HOUR_MS = 3_600_000


@pytest.fixture
async def client() -> AsyncIterator[AsyncClient]:
    with Broker() as broker:
        async with broker.async_client() as client:
            yield client


async def found_tags(client: AsyncClient, text: str) -> list[str]:
    return [section["tag"] for section in (await view(client, "search", q=text))["tagged"]]


async def add_schedules(client: AsyncClient, count: int) -> None:
    for number in range(count):
        await client.send(PutSchedule(f"tick-{number:03}", "ticks", "tick", every_ms=HOUR_MS))


@pytest.mark.parametrize("text", ["order 4711", "order_id: 4711", "ORDER_ID:4711", "4711 order"])
async def test_a_value_among_words_finds_the_tag_with_that_label_first(
    client: AsyncClient, text: str
) -> None:
    await client.submit("shop", tags=["order_id:4711"])
    await client.submit("shop", tags=["invoice:4711"])
    assert await found_tags(client, text) == ["order_id:4711", "invoice:4711"]


async def test_an_exact_tag_finds_no_other_tags(client: AsyncClient) -> None:
    await client.submit("shop", tags=["order_id:4711"])
    await client.submit("shop", tags=["invoice:4711"])
    assert await found_tags(client, "order_id:4711") == ["order_id:4711"]


async def test_an_id_among_words_finds_its_task(client: AsyncClient) -> None:
    task = await client.submit("shop")
    assert (await view(client, "search", q=f"task_id='{task.id}'"))["task"] == str(task.id)


async def test_only_conditions_that_do_not_exist_get_suggestions(client: AsyncClient) -> None:
    await client.submit("reports", name="shop.report", tags=["order_id:4711"])
    await client.submit("reports-eu", name="shop.report_daily")
    exact = await view(client, "suggestions", queue="reports", name="shop.report")
    assert exact["suggestions"] == {}
    inexact = await view(client, "suggestions", queue="eu", name="daily", tag="#4711")
    assert inexact["suggestions"] == {
        "queue": ["reports-eu"],
        "name": ["shop.report_daily"],
        "tag": ["order_id:4711"],
    }


async def test_schedules_are_filtered_and_counted_beyond_the_first_page(
    client: AsyncClient,
) -> None:
    await add_schedules(client, 120)
    await client.send(PauseSchedule("tick-119"))
    everything = await view(client, "schedules")
    assert everything["count"] == 120
    assert everything["paused_count"] == 1
    assert (await view(client, "schedules", find="TICK-11"))["count"] == 10
    (paused,) = (await view(client, "schedules", paused="1"))["schedules"]
    assert paused["name"] == "tick-119"


async def test_more_schedules_than_one_request_reads_continue_in_another_part(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedules, "READ_PAGE_COUNT_MAX", 1)
    await add_schedules(client, 120)
    first = await view(client, "schedules")
    second = await view(client, "schedules", after=first["after"])
    assert first["count"] + second["count"] == 120
    assert second["after"] is None
