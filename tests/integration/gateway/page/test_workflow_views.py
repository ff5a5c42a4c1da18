"""Workflows on the page, with the real state machine in memory."""

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

import taskq
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.actions import ACTIONS
from taskq.testing import Broker
from tests.integration.gateway.page.orders import approved, orders
from tests.unit.gateway.page.rig import asker_of, view


@pytest.fixture
def shop() -> Iterator[SimpleNamespace]:
    with Broker() as broker, taskq.App(broker.url, queue="shop") as app:
        made = orders(app)
        made.broker, made.app, made.work = broker, app, lambda: broker.run(app)
        yield made


def asking(shop: SimpleNamespace, ask: Any) -> Any:
    async def asked() -> Any:
        async with shop.broker.async_client() as client:
            return await ask(client)

    return asyncio.run(asked())


def shown(shop: SimpleNamespace, handle: Any, **asked: str) -> Any:
    shop.work()
    return asking(shop, lambda client: view(client, "task", id=str(handle.id), **asked))["workflow"]


def edges(workflow: Any) -> dict[str, list[str]]:
    boxes = workflow["graph"]["boxes"]
    return {box["name"]: [boxes[at]["name"] for at in box["after"]] for box in boxes}


def test_a_step_follows_those_that_had_ended_when_it_began(shop: SimpleNamespace) -> None:
    handle = shop.order.submit(17)
    assert shown(shop, handle)["signals"] == ["approved"]
    approved.send(handle, "Ann")
    assert edges(shown(shop, handle)) == {
        "charge": [],
        "approved": ["charge"],
        "invoice": ["approved"],
        "pack": ["approved"],
        "mails": ["invoice", "pack"],
        "label": ["mails"],
    }


def test_a_task_tells_of_its_unread_signals(shop: SimpleNamespace) -> None:
    handle = shop.order.submit(17)
    approved.send(handle, "Ann")
    approved.send(handle, "Bob")
    shop.work()
    page = asking(shop, lambda client: view(client, "task", id=str(handle.id)))
    assert page["task"]["unread_signals"] == 1
    assert [row["text"] for row in page["workflow"]["rows"] if row["state"] == "unread"] == [
        '"Bob"'
    ]


def test_a_graph_is_drawn_as_planned_and_equal_parts_share_a_box(shop: SimpleNamespace) -> None:
    shop.app.client.create_queue("editors")
    shop.app.client.pause_queue("editors")
    handle = shop.album(9)
    workflow = shown(shop, handle)
    assert edges(workflow) == {
        "fetch": [],
        "shop.resize": ["fetch"],
        "caption": ["fetch"],
        "contact sheet": ["shop.resize"],
        "publish": ["caption", "contact sheet"],
    }
    states = [box["text"] or box["state"] for box in workflow["graph"]["boxes"]]
    assert states == ["completed", "9 completed", "ready", "completed", "not started"]
    (caption,) = (row for row in workflow["rows"] if row["state"] == "ready")
    assert caption["why"] == "Queue editors is paused."
    assert "of its parts (1 not ended yet)" in handle.status().waits.text


def test_a_time_out_and_hidden_values(shop: SimpleNamespace) -> None:
    handle = shop.order.options(hide_args=True).submit(17)
    shop.work()
    shop.broker.advance(4 * 86_400)
    workflow = shown(shop, handle)
    assert [(row["name"], row["state"], row["text"]) for row in workflow["rows"]] == [
        ("charge", "completed", ""),
        ("approved", "timed out", ""),
    ]
    assert workflow["hidden"]


def test_many_steps_are_abridged_and_have_pages(shop: SimpleNamespace) -> None:
    handle = shop.count.submit(120)
    workflow = shown(shop, handle)
    (gap,) = (row for row in workflow["rows"] if "left_out" in row)
    assert (len(workflow["rows"]), gap["left_out"], gap["page"]) == (31, 91, 1)
    assert (len(workflow["graph"]["boxes"]), workflow["graph"]["stage_count"]) == (8, 121)
    last = shown(shop, handle, page="3")
    assert [row["name"] for row in last["rows"]][::20] == ["shelf 100", "approved"]


def test_a_cancel_and_then_one_by_force(shop: SimpleNamespace) -> None:
    given = {"task": str(shop.order.submit(17).id)}
    shop.work()

    def cancel(**more: Any) -> Any:
        return asking(shop, lambda client: ACTIONS["cancel"](asker_of(client), given | more))

    assert cancel() == {"state": "ready", "requested": True}
    assert cancel(force=True) == {"state": "cancelled", "requested": False}


def test_a_signal_is_audited_without_its_value(shop: SimpleNamespace) -> None:
    handle = shop.order.submit(17)
    given = {"task": str(handle.id), "name": "approved", "key": "k", "value": '"secret"'}

    def send(**changed: Any) -> Any:
        return asking(shop, lambda client: ACTIONS["signal"](asker_of(client), given | changed))

    with capture_logs() as lines:
        assert [send(), send()] == [{"known": False}, {"known": True}]
    assert [(line["event"], line["name"]) for line in lines] == [("Signal", "approved")] * 2
    assert "secret" not in str(lines)
    for wrong in ({"value": "Ann"}, {"value": 1}, {"value": "1" * 9_000}, {"name": None}):
        with pytest.raises(Problem):
            send(**wrong)
