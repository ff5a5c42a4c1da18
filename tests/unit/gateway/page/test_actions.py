"""Actions on tasks, with the real state machine in memory."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.actions import on_tasks
from cluster.gateway.page.search import count
from cluster.gateway.page.sending import run_again
from taskq.testing import Broker
from tests.unit.gateway.page.rig import asker_of, fail


def now_ms(broker: Broker) -> int:
    return int(broker.now.timestamp() * 1000)


async def test_a_filter_means_the_tasks_that_were_counted() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            await fail(client, 2, "no type", name="")
            await fail(client, 1, "no type")
            await fail(client, 1, "ValueError: no type", name="")
            wanted = {"state": "dead", "unnamed": "1", "error": "", "message": "no type"}
            counted = await count(asker_of(client), wanted)
            assert counted["count"] == 2
            broker.advance(5)
            await fail(client, 3, "no type", name="")
            asked = {"action": "delete", "filter": wanted, "as_of": counted["now"]}
            assert (await on_tasks(asker_of(client), asked))["done"] == 2
            assert len([task async for task in client.dead()]) == 5


async def test_refusals_are_told_as_such() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            (dead,) = await fail(client, 1, "ValueError: page 7 has no text", unique="account")
            newer = await client.submit("mail", name="send", unique="account")
            asker = asker_of(client)
            held = ("another task holds the same unique key", 1)
            ids = [str(dead.id), str(newer.id)]
            seen = {"task_ids": ids, "state": "dead", "as_of": now_ms(broker)}
            told = await on_tasks(asker, {"action": "redrive", **seen})
            assert told["skipped"] == [held, ("changed in the meantime", 1)]


@pytest.mark.parametrize(
    "asked",
    [
        {"filter": {"state": "dead"}},
        {"filter": {"state": "dead"}, "as_of": 0},
        {"filter": {"state": "dead"}, "as_of": 1 << 70},
        {"filter": {"state": "gone"}, "as_of": 1},
        {"filter": {"since": "yesterday"}, "as_of": 1},
        {"filter": {"state": "dead"}, "as_of": 1, "after": 7},
        {"filter": [], "as_of": 1},
        {"task_ids": ["none"], "state": "dead", "as_of": 1},
        {"task_ids": 7, "state": "dead", "as_of": 1},
        {"task_ids": [], "state": "dead", "as_of": 1},
        {"task_ids": ["0" * 32], "as_of": 1},
        {"task_ids": ["0" * 32], "state": "dead"},
    ],
)
async def test_what_selects_no_tasks(asked: dict[str, Any]) -> None:
    with pytest.raises(Problem) as caught:
        await on_tasks(asker_of(None), {"action": "delete", **asked})  # type: ignore[arg-type]
    assert caught.value.status == 400


async def test_a_second_run_needs_the_role_producer() -> None:
    asker = AsyncMock()
    asker.rights.return_value = ("viewer", "*")
    with pytest.raises(Problem, match="producer"):
        await run_again(asker, {})
