"""A task, and a worker that runs it over REST."""

from typing import Any
from uuid import uuid4

import httpx

BOSS = {"X-API-Key": "boss"}


class Run:
    """Submits a task with these fields to a queue of its own, and claims it."""

    def __init__(self, client: httpx.Client, **fields: Any) -> None:
        self.client = client
        self._queue = fields.pop("queue", f"run.{uuid4().hex}")
        self.id = self._post(f"queues/{self._queue}/tasks", **fields).json()["task_id"]
        self.path = f"/v1/tasks/{self.id}"
        self._claim()

    def _post(self, path: str, **body: Any) -> httpx.Response:
        response = self.client.post(f"/v1/{path}", json=body, headers=BOSS)
        assert response.is_success, response.text
        return response

    def _claim(self) -> None:
        (task,) = self._post(f"queues/{self._queue}/claims", wait=10, lease=300).json()["tasks"]
        self.claim = task["claim"]
        self.token = task["token"]
        self._sequence = 0

    def write(self, *pieces: str, **more: Any) -> None:
        self._sequence += 1
        self._post(f"claims/{self.claim}/write", sequence=self._sequence, pieces=pieces, **more)

    def again(self, error: str = "ConnectionError: reset by peer") -> None:
        """Fails, and begins the next attempt."""
        self._post(f"claims/{self.claim}/retry", error=error, delay=0)
        self._claim()

    def complete(self, **body: Any) -> None:
        self._post(f"claims/{self.claim}/complete", **body)
