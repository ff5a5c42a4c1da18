"""Connects the gateway's web UI code to a real state machine in memory."""

from __future__ import annotations

from typing import Any

from cluster.gateway.page.asking import AnswerCache, Asker
from cluster.gateway.page.survey import survey
from cluster.gateway.page.views import VIEWS
from cluster.gateway.upstream.broker import Caller
from taskq import AsyncClient
from taskq.commands import TaskResult, TaskResults


class Channel:
    """The gateway's way to the node, without the node."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def call(self, _caller: Caller, command: Any, _secs: float) -> Any:
        return await self._client.send(command)


def asker_of(client: AsyncClient) -> Asker:
    return Asker(Channel(client), Caller(None, "192.0.2.7:1"), AnswerCache())  # type: ignore[arg-type]


async def view(client: AsyncClient, name: str, **asked: str) -> dict[str, Any]:
    """What the browser gets for a view."""
    asker = asker_of(client)
    surveyed = await survey(asker)
    return {"head": surveyed.head(), **await VIEWS[name](asker, surveyed, asked)}


async def fail(client: AsyncClient, count: int, error: str, **options: Any) -> list[Any]:
    """Makes tasks whose first run has failed: dead ones, unless the options allow a retry."""
    task = {"queue": "mail", "name": "send", "max_retries": 0, **options}
    handles = await client.submit_many([task] * count)
    worker = client.worker()
    while claimed := await worker.claim([task["queue"]], max_tasks=count):
        ends = [TaskResult(one.task_id, one.token, ok=False, error=error) for one in claimed]
        await client.send(TaskResults(ends))
    return handles
