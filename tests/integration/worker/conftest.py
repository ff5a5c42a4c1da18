"""Fixtures that run a worker against the in-memory broker, or against a scripted cluster.

Use `work` and `tried` to test the outcome of a task. Use `start` and `cluster` to test the worker's
requests and their timing, or replies that a healthy cluster would never send.
"""

import asyncio
import itertools
import json
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from taskq import TaskState, TaskStatus
from taskq.client.leases.link import Unstarted
from taskq.client.worker_session import CLAIM_SIZE_DEFAULT
from taskq.commands import Nack, TaskResult
from taskq.errors import ConnectionFailed, StaleToken, TaskqError
from taskq.results import ClaimedTask, HeartbeatReply
from taskq.testing import Broker
from taskq.worker import Worker
from tests.waiting import until_async

HERE = Path(__file__).parent


class FakeCluster:
    """A worker's `Link` that hands out tasks, records requests, and fails on demand.

    - `refusals`: the answers to the next outcomes, in order. None accepts an outcome.
    - `invalid`, `cancel`: the tokens that heartbeats report as lost and as cancelled.
    - `down`: whether every request fails.
    - `hang`: whether every request hangs.
    """

    def __init__(self) -> None:
        self.on_cancel: Callable[[int], None] | None = None
        self.ready: asyncio.Queue[ClaimedTask] = asyncio.Queue()
        self.log: list[str] = []
        self.claims: list[int] = []
        self.heartbeats: list[list[int]] = []
        self.heartbeat_times: list[float] = []
        self.outcomes: dict[int, TaskResult] = {}
        self.batches: list[int] = []
        self.released: list[int] = []
        self.unknown: list[Nack] = []
        self.extended: list[tuple[int, int | None]] = []
        self.invalid: list[int] = []
        self.cancel: list[int] = []
        self.refusals: list[TaskqError | None] = []
        self.down = False
        self.hang = False
        self._tokens = itertools.count(1)

    def submit(self, *args: Any, name: str = "", lease_ms: int = 30_000) -> ClaimedTask:
        payload = json.dumps({"args": args, "kwargs": {}}).encode()
        token = next(self._tokens)
        task = ClaimedTask(
            uuid.uuid4().bytes, token, "work", name, payload, {}, 150, 1, lease_ms, None, 0
        )
        self.ready.put_nowait(task)
        return task

    async def _answer(self, what: str) -> None:
        """Logs a request, and fails or hangs if the test has asked for that."""
        self.log.append(what)
        if self.down:
            raise ConnectionFailed("the test cut the line")
        if self.hang:
            await asyncio.sleep(3600)

    async def register(self) -> None:
        await self._answer("register")

    async def claim(
        self, queues: Sequence[str], max_tasks: int, wait_secs: float
    ) -> list[ClaimedTask]:
        await self._answer("claim")
        self.claims.append(max_tasks)
        if self.ready.empty() and not wait_secs:
            return []
        tasks = [await self.ready.get()]
        while len(tasks) < max_tasks and not self.ready.empty():
            tasks.append(self.ready.get_nowait())
        return tasks

    def claim_size(self) -> int:
        return CLAIM_SIZE_DEFAULT

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        self.heartbeat_times.append(asyncio.get_running_loop().time())
        await self._answer("heartbeat")
        assert memory_size > 0
        self.heartbeats.append(tokens)
        return HeartbeatReply(list(self.invalid), list(self.cancel))

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | None]:
        await self._answer("outcomes")
        self.batches.append(len(outcomes))
        answers = []
        for outcome in outcomes:
            refusal = self.refusals.pop(0) if self.refusals else None
            if refusal is None:
                self.outcomes[outcome.token] = outcome
            answers.append(refusal)
        return answers

    async def release(self, releases: Sequence[Nack | Unstarted]) -> None:
        await self._answer("release")
        self.released += [release.token for release in releases]
        nacks = [release for release in releases if isinstance(release, Nack)]
        self.unknown += [nack for nack in nacks if nack.unknown_task]

    async def extend(self, task: ClaimedTask, lease_ms: int | None) -> int:
        await self._answer("extend")
        if task.token in self.invalid:
            raise StaleToken("STALE_TOKEN", "the token is not valid any more")
        self.extended.append((task.token, lease_ms))
        return lease_ms or task.lease_ms

    async def deregister(self) -> None:
        await self._answer("deregister")

    async def close(self) -> None:
        self.log.append("close")

    async def outcome(self, task: ClaimedTask, within: float = 15.0) -> TaskResult:
        """Waits until the worker has sent the outcome of a task, and returns it."""
        await until_async(lambda: task.token in self.outcomes, within_secs=within)
        return self.outcomes[task.token]


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
async def _launch(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Provides a function that starts a worker. Stops the workers after the test."""
    monkeypatch.syspath_prepend(str(HERE))
    started: list[tuple[Worker, asyncio.Task[None]]] = []

    async def launch(
        url: str | None, function: Any, **options: Any
    ) -> tuple[Worker, asyncio.Task[None]]:
        if isinstance(function, str) and ":" not in function:
            function = f"functions:{function}"
        worker = Worker(url, function, "work", **options)
        serving = asyncio.create_task(worker.serve())
        started.append((worker, serving))
        return worker, serving

    yield launch
    for worker, _ in started:
        worker.stop()
        worker.stop()  # The second call does not wait for running tasks.
    await asyncio.gather(*(serving for _, serving in started), return_exceptions=True)


@pytest.fixture
def start(cluster: FakeCluster, _launch: Any) -> Any:
    """Provides a function that starts a worker on the fake `cluster`."""
    yield partial(_launch, None, link=cluster)
    cluster.down = False
    cluster.hang = False


@pytest.fixture
def work(broker: Broker, _launch: Any) -> Any:
    """Provides a function that starts a worker on the test broker."""
    return partial(_launch, broker.url)


@pytest.fixture
async def tried(broker: Broker) -> Any:
    """Provides a function that submits a task, and returns its status after one run.

    The status includes the result. The broker's time stands still, so a task that can be retried
    stays in the state RETRYING.
    """

    async def submit(
        *args: Any, kwargs: Any = None, payload: bytes | None = None, **options: Any
    ) -> TaskStatus:
        payload = payload or json.dumps({"args": args, "kwargs": kwargs or {}}).encode()
        handle = await client.submit("work", payload, **options)

        async def status() -> TaskStatus | None:
            current = await client.status(handle.id)
            if current.state is TaskState.COMPLETED:
                return replace(current, result=await handle.result())
            return None if current.state in (TaskState.READY, TaskState.LEASED) else current

        return await until_async(status, "the end of the first run")

    async with broker.async_client() as client:
        yield submit
