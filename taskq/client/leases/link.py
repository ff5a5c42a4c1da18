"""The requests of one worker, and their implementation on a client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from taskq.client.calls.batch import state_of, states_in
from taskq.client.worker_session import HEARTBEAT_SECONDS, AsyncWorkerSession, CancelNotice
from taskq.commands import ExtendLease, Nack, TaskResult, TaskResults
from taskq.errors import QueueFull, TaskqError
from taskq.messages.flow import PauseRun, RetryAfter, ReturnTasks
from taskq.messages.steps import Restart, Wait, without_children
from taskq.results import ClaimedTask, HeartbeatReply, TaskState

# Nearly as long as the cluster recognises repeats. Until then the client repeats a claim under its
# number, and so gets the tasks of an answer that was lost with the leader.
CLAIM_TIMEOUT_SECS = 500.0


class Unstarted(NamedTuple):
    """A task for `ReturnTasks`. It is released together with others of its kind only."""

    task_id: bytes
    token: int


# Ends a lease without an outcome.
Release = Nack | PauseRun | Wait | Restart | Unstarted


class WorkerLink(Protocol):
    """What a `Keeper` asks of the cluster. Every request may raise TaskqError.

    The shape is released: `Worker(link=...)` accepts it.
    """

    # Called with the token of a run whose cancellation is requested.
    on_cancel: Callable[[int], None] | None

    async def register(self) -> None:
        """Makes the worker known."""

    async def claim(
        self, queues: Sequence[str], max_tasks: int, wait_secs: float, timeout_secs: float = ...
    ) -> list[ClaimedTask]:
        """Claims up to `max_tasks` tasks; waits up to `wait_secs` for the first."""

    def claim_size(self) -> int:
        """How many tasks one claim can return, as far as is known."""

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        """Extends the leases of these tokens."""

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | TaskState]:
        """Reports outcomes. Returns, for each, the task's state or an error."""

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        """Reports a failure with the delay of its retry. Returns the task's state."""

    async def release(self, releases: Sequence[Release]) -> list[TaskState] | None:
        """Releases tasks. Returns their states, if it knows them."""

    async def extend(self, task: ClaimedTask, lease_ms: int | None) -> int:
        """Extends a lease, by default by its usual length. Returns the milliseconds granted."""

    def request(self, command: Any) -> asyncio.Future[Any]:
        """Sends a request of a run. Only workers with workflows or with output call it."""

    async def deregister(self) -> None:
        """Removes the worker, which releases the tasks that it still holds."""

    async def close(self) -> None:
        """Closes the connection."""


class SessionClient(Protocol):
    """What a `SessionLink` needs of a client, such as `AsyncClient`."""

    def send(self, command: Any) -> asyncio.Future[Any]: ...

    def worker(
        self, *, name: str, concurrency: int, heartbeat_interval: float
    ) -> AsyncWorkerSession: ...

    async def close(self) -> None: ...


class SessionLink:
    """A `WorkerLink` on a client, which reconnects, and a session, which numbers claims and
    registers again after a silence.

    After twice `interval_secs` without contact the cluster declares the worker dead. `lease_secs`:
    None for the lease of the queue.
    """

    def __init__(
        self,
        client: SessionClient,
        name: str,
        concurrency: int,
        interval_secs: float,
        lease_secs: float | None,
    ) -> None:
        self.on_cancel: Callable[[int], None] | None = None
        self.session = client.worker(
            name=name, concurrency=concurrency, heartbeat_interval=interval_secs
        )
        self.session.on_cancel = self._cancelled
        self._client = client
        self._lease_secs = lease_secs

    def _cancelled(self, push: CancelNotice) -> None:
        if self.on_cancel is not None:
            self.on_cancel(push.token)

    async def register(self) -> None:
        await self.session.register()

    async def claim(
        self,
        queues: Sequence[str],
        max_tasks: int,
        wait_secs: float,
        timeout_secs: float = CLAIM_TIMEOUT_SECS,
    ) -> list[ClaimedTask]:
        return await self.session.claim(
            queues, max_tasks, wait=wait_secs, lease=self._lease_secs, timeout=timeout_secs
        )

    async def claim_by_id(self, queues: Sequence[str], task_id: bytes) -> list[ClaimedTask]:
        """Claims one task out of turn. A link that a program gives to its worker lacks this."""
        return await self.session.claim_by_id(
            queues, task_id, lease=self._lease_secs, timeout=CLAIM_TIMEOUT_SECS
        )

    def claim_size(self) -> int:
        return self.session.claim_size

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        # Ends just before the keeper's own time-out, because the client's error names the cause.
        timeout_secs = HEARTBEAT_SECONDS - 0.1
        return await self.session.heartbeat(tokens, cpu_permille, memory_size, timeout_secs)

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | TaskState]:
        command = TaskResults(outcomes)
        return states_in(command, await self._client.send(command))

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        return state_of((await self._client.send(failure)).state)

    async def release(self, releases: Sequence[Release]) -> list[TaskState]:
        if tokens := [one.token for one in releases if isinstance(one, Unstarted)]:
            await self._client.send(ReturnTasks(self.session.worker_id, tokens))
            return [TaskState.READY] * len(tokens)
        return [await self._release(release) for release in releases]

    async def _release(self, release: Release) -> TaskState:
        try:
            return state_of((await self._client.send(release)).state)
        except QueueFull:
            if not (isinstance(release, Wait) and release.children):
                raise
            return await self._release(without_children(release))

    def request(self, command: Any) -> asyncio.Future[Any]:
        return self._client.send(command)

    async def extend(self, task: ClaimedTask, lease_ms: int | None) -> int:
        reply = await self._client.send(ExtendLease(task.task_id, task.token, lease_ms))
        return int(reply.lease_ms)

    async def deregister(self) -> None:
        await self.session.deregister()

    async def close(self) -> None:
        await self._client.close()
