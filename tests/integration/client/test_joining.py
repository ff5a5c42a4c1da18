"""Single calls that wait side by side share a request, and each ends as it would alone."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from bench.harness.broker import Cluster
from taskq import AsyncClient, InvalidRequest, NotFound, QueueFull, TaskState
from taskq import commands as c
from taskq.client.calls import joining
from taskq.client.identifier import new_task_id
from taskq.client.network.connection import EARLY_COUNT
from taskq.errors import ErrorCode, refuse
from taskq.results import BatchReply
from tests.integration.client.scripted_node import Drop, ScriptedNode

COUNT = 30


@pytest.fixture
async def node() -> AsyncIterator[ScriptedNode]:
    async with ScriptedNode() as started:
        yield started


@pytest.fixture
async def client(node: ScriptedNode, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[AsyncClient]:
    monkeypatch.setattr(joining, "COUNT_MIN", 8)
    monkeypatch.setattr(joining, "DEADLINE_SPREAD", 60.0)  # this process may stall between calls
    async with AsyncClient(node.url) as opened:
        await opened.ping()
        yield opened


def submits(count: int = COUNT) -> list[c.SubmitTask]:
    return [c.SubmitTask(new_task_id(), "q", "f", b"%d" % number) for number in range(count)]


async def send_all(client: AsyncClient, commands: list[Any]) -> list[Any]:
    return await asyncio.gather(*map(client.send, commands), return_exceptions=True)


async def test_submits_share_requests_and_keep_order_and_options(node, client):
    tasks = submits(2 * EARLY_COUNT)
    tasks[5] = tasks[5]._replace(priority=1, headers={"a": "b"})
    assert [reply.task_id for reply in await send_all(client, tasks)] == [one.id for one in tasks]
    assert list(node.tasks.values()) == tasks
    assert (node.count(c.SubmitTasks), node.count(c.SubmitTask)) == (2, 0)


async def test_outcomes_share_a_request(node, client):
    await send_all(client, submits(10))
    worker = client.worker()
    first, *others = await worker.claim(["q"], 10)
    states = await asyncio.gather(worker.complete(first, b"r"), *map(worker.complete, others))
    assert states == [TaskState.COMPLETED] * 10
    assert (node.count(c.TaskResults), node.results[first.task_id]) == (1, b"r")


@pytest.mark.parametrize("wrong", [{"priority": 999}, {"name": "\ud800"}, {"payload": object()}])
async def test_an_invalid_call_fails_alone(node, client, wrong):
    tasks = submits()
    tasks[12] = tasks[12]._replace(**wrong)
    assert isinstance((await send_all(client, tasks))[12], InvalidRequest)
    assert list(node.tasks.values()) == tasks[:12] + tasks[13:]


async def test_a_refused_call_fails_alone(node, client):
    tasks = submits()
    full = refuse(ErrorCode.QUEUE_FULL, "full")
    node.member_script = lambda member: full if member.id == tasks[3].id else None
    replies = await send_all(client, tasks)
    assert [n for n, reply in enumerate(replies) if isinstance(reply, QueueFull)] == [3]
    assert len(node.tasks) == COUNT - 1


@pytest.mark.parametrize(
    "setback",
    [
        Drop(carried_out=True),
        Drop(carried_out=False),
        refuse(ErrorCode.NO_LEADER, "none"),
        BatchReply([[True, [bytes(16)]]]),
    ],
)
async def test_each_call_is_repeated(node, client, setback):
    tasks = submits()
    node.script = lambda command: setback if type(command) is c.SubmitTasks else None
    assert [reply.task_id for reply in await send_all(client, tasks)] == [one.id for one in tasks]
    assert (node.count(c.SubmitTasks), len(node.tasks)) == (1, COUNT)


async def test_a_cancelled_call_is_not_sent_and_another_deadline_goes_alone(node, client):
    tasks = submits()
    futures = [client.send(task, 500 if n == 20 else 30) for n, task in enumerate(tasks)]
    futures.pop(10).cancel()
    await asyncio.gather(*futures)
    assert list(node.tasks.values()) == tasks[:10] + tasks[11:]
    assert [one for one in node.received if type(one) is c.SubmitTask] == [tasks[20]]


@pytest.mark.slow
async def test_submits_with_terms_get_the_answers_of_single_ones(monkeypatch):
    monkeypatch.setattr(joining, "COUNT_MIN", 8)
    terms = [{"lane": "a"}] * 8 + [{"unique": "k"}] * 2
    terms += [{"limits": ["missing"]}, {"unique": "k", "on_conflict": "refuse"}]
    with await asyncio.to_thread(Cluster, 1, {}) as cluster:
        async with AsyncClient(cluster.url) as real:
            calls = [real.submit("q", **one) for one in terms]
            *made, again, unknown, taken = await asyncio.gather(*calls, return_exceptions=True)
            assert [task.id async for task in real.tasks()] == [handle.id for handle in made]
    assert again == made[-1]
    assert isinstance(unknown, NotFound)
    assert taken.code == ErrorCode.ALREADY_EXISTS
