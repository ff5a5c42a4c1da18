"""Actions on tasks, with the real state machine in memory."""

from typing import Any

import pytest

from cluster.gateway.http.problem import Problem, problem_from
from cluster.gateway.page.actions import delete, on_tasks, redrive
from cluster.gateway.page.failures import PIECE_COUNT, count_group
from cluster.gateway.page.search import count
from taskq.errors import RequestRefused
from taskq.testing import Broker
from tests.unit.gateway.page.rig import asker_of, fail

GROUP = ["send", "ValueError", "page # has no text"]


def now_ms(broker: Broker) -> int:
    return int(broker.now.timestamp() * 1000)


async def test_a_group_is_tried_again_piece_by_piece_and_nothing_else() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            await fail(client, PIECE_COUNT + 1, "ValueError: page 7 has no text")
            await fail(client, 1, "ValueError: another cause")
            asked: dict[str, Any] = {"group": GROUP, "until": now_ms(broker)}
            first = await redrive(asker_of(client), asked)
            assert first["done"] == PIECE_COUNT
            second = await redrive(asker_of(client), {**asked, "after": first["after"]})
            assert (second["done"], second["after"]) == (1, None)
            assert [task.error async for task in client.dead()] == ["ValueError: another cause"]


async def test_tasks_that_die_later_are_left_alone() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            await fail(client, 2, "ValueError: page 7 has no text")
            asked = {"group": GROUP, "until": now_ms(broker)}
            broker.advance(5)
            await fail(client, 3, "ValueError: page 8 has no text")
            told = await delete(asker_of(client), asked)
            assert told == {"done": 2, "skipped": [], "after": None}
            assert len([task async for task in client.dead()]) == 3


@pytest.mark.parametrize(
    "asked",
    [
        {},
        {"task": "none"},
        {"task": 7},
        {"group": ["send"], "until": 1},
        {"group": GROUP, "until": "now"},
        {"group": GROUP, "until": 1, "after": "xyz"},
        {"group": GROUP, "until": 1, "queue": 7},
    ],
)
async def test_what_is_no_act(asked: dict[str, Any]) -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            with pytest.raises(Problem) as caught:
                await redrive(asker_of(client), asked)
            assert caught.value.status == 400


async def test_a_group_is_counted_as_it_is_acted_on() -> None:
    with Broker() as broker:
        async with broker.async_client() as client:
            await fail(client, 2, "ValueError: page 7 has no text")
            await fail(client, 1, "ValueError: page 7 has no text", queue="other")
            await fail(client, 1, "ValueError: another cause")
            asked = dict(zip(("name", "error", "message"), GROUP, strict=True), queue="mail")
            counted = await count_group(asker_of(client), asked)
            assert (counted["count"], counted["after"]) == (2, None)
            broker.advance(5)
            await fail(client, 1, "ValueError: page 8 has no text")
            group = {"group": GROUP, "queue": "mail", "until": counted["now"]}
            assert (await delete(asker_of(client), group))["done"] == 2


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
            with pytest.raises(RequestRefused, match="the same unique key") as caught:
                await redrive(asker, {"task": str(dead.id)})
            assert problem_from(caught.value).status == 409
            held = ("another task holds the same unique key", 1)
            told = await redrive(asker, {"group": GROUP, "until": now_ms(broker)})
            assert (told["done"], told["skipped"]) == (0, [held])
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
