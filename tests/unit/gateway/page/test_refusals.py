"""A queue reports a refusal exactly while a further submit would get it."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from taskq import AsyncClient
from taskq.commands import ListQueues, SubmitTask, TaskResult, TaskResults
from taskq.errors import QueueFull
from taskq.testing import Broker

LIMITS = {"queue_depth_threshold": 30, "delayed_max": 3, "queue_bytes_threshold": 20_000}
PAYLOAD = bytes(1_000)
DAY_MS = 86_400_000


@pytest.fixture
async def client() -> AsyncIterator[AsyncClient]:
    with Broker(settings=LIMITS) as broker:
        async with broker.async_client() as client:
            yield client


async def refusals(client: AsyncClient) -> list[str]:
    page = await client.call(ListQueues())
    return [message for queue in page.queues for message in queue.refusals]


async def fill(client: AsyncClient, *, fails: bool = False, **fields: Any) -> str:
    """Submits tasks until one is refused, and returns why. Until then, none may be reported."""
    worker = client.worker()
    for number in range(1, 100):
        reported = await refusals(client)
        try:
            await client.send(SubmitTask(number.to_bytes(16), "mail", "send", **fields))
        except QueueFull as error:
            assert reported == [error.message]
            return error.message
        assert reported == []
        if fails:
            (run,) = await worker.claim(["mail"])
            await client.send(TaskResults([TaskResult(run.task_id, run.token, False, error="no")]))
    pytest.fail("No submit was refused.")


@pytest.mark.parametrize(
    ("fields", "setting"),
    [
        ({}, "queue_depth_threshold"),
        ({"payload": PAYLOAD}, "queue_bytes_threshold"),
        ({"delay_ms": DAY_MS}, "delayed_max"),
    ],
)
async def test_a_full_queue_reports_the_refusal_until_it_is_purged(
    client: AsyncClient, fields: dict[str, Any], setting: str
) -> None:
    assert setting in await fill(client, **fields)
    await client.purge_queue("mail")
    assert await refusals(client) == []


async def test_a_queue_at_its_cap_reports_the_refusal(client: AsyncClient) -> None:
    await client.create_queue("mail", max_waiting=2)
    assert "max_waiting" in await fill(client)


@pytest.mark.parametrize(
    "fields",
    [
        {"payload": PAYLOAD, "max_retries": 0},
        {"payload": PAYLOAD, "backoff_ms": DAY_MS, "backoff_max_ms": DAY_MS},
        {"backoff_ms": DAY_MS, "backoff_max_ms": DAY_MS},
    ],
)
async def test_a_function_whose_failures_fill_its_share_is_named(
    client: AsyncClient, fields: dict[str, Any]
) -> None:
    assert "for submits of send" in await fill(client, fails=True, **fields)
