"""Acts on groups of dead tasks, with the real state machine in memory."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.gateway.broker import Caller
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.actions import delete, redrive
from cluster.gateway.page.asking import Asker
from cluster.gateway.page.groups import PIECE_COUNT
from cluster.gateway.page.shared import Shared
from taskq import AsyncClient
from taskq.testing import Broker

GROUP = ["send", "ValueError", "page # has no text"]


class Door:
    """The gateway's way to the node, without the node."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def call(self, _caller: Caller, command: Any, _secs: float) -> Any:
        return await self._client.send(command)


async def fail(client: AsyncClient, count: int, error: str) -> None:
    """Makes dead tasks."""
    for _ in range(count):
        await client.submit("mail", name="send", max_retries=0)
    worker = client.worker()
    while claimed := await worker.claim(["mail"], max_tasks=count):
        for task in claimed:
            await worker.fail(task, error)


def asker_of(client: AsyncClient) -> Asker:
    return Asker(Door(client), Caller(None, "192.0.2.7:1"), Shared())  # type: ignore[arg-type]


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
