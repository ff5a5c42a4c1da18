"""Connects the gateway's web UI code to a real state machine in memory."""

from typing import Any

from cluster.gateway.page.asking import AnswerCache, Asker
from cluster.gateway.page.survey import survey
from cluster.gateway.page.views import VIEWS
from cluster.gateway.upstream.broker import Caller
from taskq import AsyncClient
from taskq.commands import TaskResult, TaskResults


class Channel:
    """Replaces the gateway's connection to its node with a client of the test broker."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def call(self, _caller: Caller, command: Any, _secs: float) -> Any:
        return await self._client.send(command)


def asker_of(client: AsyncClient) -> Asker:
    return Asker(Channel(client), Caller(None, "192.0.2.7:1"), AnswerCache())  # type: ignore[arg-type]


async def view(client: AsyncClient, name: str, /, **query: str) -> dict[str, Any]:
    """Returns the data that the browser receives for a view. `query` has its parameters."""
    asker = asker_of(client)
    surveyed = await survey(asker)
    return {"head": surveyed.head(), **await VIEWS[name](asker, surveyed, query)}


async def fail(client: AsyncClient, count: int, error: str, **options: Any) -> list[Any]:
    """Submits tasks, and fails their first run. They are dead unless the options allow a retry."""
    task = {"queue": "mail", "name": "send", "max_retries": 0, **options}
    handles = await client.submit_many([task] * count)
    worker = client.worker()
    while claimed := await worker.claim([task["queue"]], max_tasks=count):
        results = [TaskResult(run.task_id, run.token, ok=False, error=error) for run in claimed]
        await client.send(TaskResults(results))
    return handles
