"""`GET /v1/events`: what happens in a queue, and how a reader goes on elsewhere."""

from __future__ import annotations

import contextlib
import json
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.integration.config.node_process import NodeProcess
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.test_callers import auth, bearer

pytestmark = pytest.mark.slow

Event = dict[str, Any]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[NodeProcess, httpx.Client]]:
    with rest_node(tmp_path_factory.mktemp("events"), auth()) as found:
        yield found


@contextmanager
def reading(
    client: httpx.Client, queue: str, last: str = "", key: str = "boss"
) -> Iterator[Iterator[Event]]:
    """The events of a queue as they come."""
    headers = {**bearer(key), **({"Last-Event-ID": last} if last else {})}
    with client.stream("GET", "/v1/events", params={"queue": queue}, headers=headers) as answer:
        assert answer.status_code == 200
        assert answer.headers["Content-Type"].startswith("text/event-stream")
        yield _events(answer.iter_lines())


def _events(lines: Iterator[str]) -> Iterator[Event]:
    found: Event = {}
    for line in lines:
        name, _, value = line.partition(": ")
        if line and name:
            found[name] = json.loads(value) if name == "data" else value
        elif found:
            yield found
            found = {}


def kill_one(client: httpx.Client, queue: str) -> str:
    """Submits a task and fails it for good; its id."""
    headers = bearer("boss")
    client.post(f"/v1/queues/{queue}/tasks", json={"max_retries": 0}, headers=headers)
    claim = client.post(f"/v1/queues/{queue}/claims", json={"wait": 5}, headers=headers)
    (run,) = claim.json()["tasks"]
    client.post(f"/v1/claims/{run['claim']}/fail", json={"error": "no"}, headers=headers)
    task: str = run["task_id"]
    return task


def test_counts_and_dead_tasks_are_told(served: tuple[NodeProcess, httpx.Client]) -> None:
    _, client = served
    kill_one(client, "mail.a")  # before anybody reads
    with reading(client, "mail.a", key="mailer") as events:
        assert "retry" in next(events)
        assert len(next(events)["id"]) == 48
        first = next(events)
        assert (first["event"], first["data"]["dead"]) == ("queue", 1)
        other, task = kill_one(client, "mail.b"), kill_one(client, "mail.a")
        assert other != task
        dead = next(event for event in events if event.get("event") == "dead")
        assert dead["data"]["task_id"] == task
        while next(events).get("data", {}).get("dead") != 2:
            pass
    missed = [kill_one(client, "mail.a") for _ in range(3)]
    with reading(client, "mail.a", last=dead["id"]) as events:
        found = [next(event for event in events if event.get("event") == "dead") for _ in missed]
        assert [event["data"]["task_id"] for event in found] == missed


def test_who_may_not_read(served: tuple[NodeProcess, httpx.Client]) -> None:
    _, client = served

    def status(key: str, last: str = "", **query: str) -> int:
        headers = {**bearer(key), "Last-Event-ID": last}
        return client.get("/v1/events", params=query, headers=headers).status_code

    assert status("mailer", queue="shop") == 403
    assert status("nobody", queue="mail.a") == 401
    assert status("boss") == 400
    assert status("boss", queue="a", more="b") == 400
    assert status("boss", "xyz", queue="a") == 400
    assert client.head("/v1/events?queue=mail.a", headers=bearer("boss")).status_code == 200


def test_readers_do_not_hold_up_a_stop(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client), reading(client, "q") as events:
        next(events)
        ended: list[int] = []
        stopping = threading.Thread(target=lambda: ended.append(node.end(signal.SIGTERM)))
        stopping.start()
        with contextlib.suppress(httpx.TransportError):
            list(events)  # to the end of the stream
        stopping.join(15)
        assert ended == [0]
