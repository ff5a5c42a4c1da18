"""The interface through which a worker sends its requests to the cluster.

`WorkerLink` declares the requests that a `Keeper` needs to claim tasks and keep their leases.
`SessionLink` implements the interface with a client.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from taskq.client.calls.batch import state_of, states_in
from taskq.client.worker_session import (
    HEARTBEAT_SECONDS,
    LATE_HEARTBEAT_SECONDS,
    AsyncWorkerSession,
    CancelNotice,
)
from taskq.commands import ExtendLease, Nack, RunAgain, TaskResult, TaskResults
from taskq.errors import QueueFull, TaskqError
from taskq.messages.flow import PauseRun, RetryAfter, ReturnTasks
from taskq.messages.steps import Restart, Wait, without_children
from taskq.results import ClaimedTask, HeartbeatReply, TaskState

# The client retries a claim for this long. Claims are numbered, so the cluster recognizes a retry.
# If a reply is lost in a failover, the retry gets the same tasks while their leases are valid.
CLAIM_TIMEOUT_SECS = 500.0


class Unstarted(NamedTuple):
    """A claimed task that the worker gives back without having started it.

    A call of `WorkerLink.release` must not mix these with other kinds of release.
    """

    task_id: bytes
    token: int


# A release ends a lease without completing or failing the task.
Release = Nack | RunAgain | PauseRun | Wait | Restart | Unstarted


class WorkerLink(Protocol):
    """The requests that a `Keeper` sends to the cluster. Each may raise TaskqError."""

    # Called with the token of a run whose cancellation is requested.
    on_cancel: Callable[[int], None] | None

    async def register(self) -> None:
        """Registers the worker with the cluster."""

    async def claim(
        self, queues: Sequence[str], max_tasks: int, wait_secs: float, timeout_secs: float = ...
    ) -> list[ClaimedTask]:
        """Claims up to `max_tasks` tasks; waits up to `wait_secs` for the first."""

    def claim_size(self) -> int:
        """Returns the maximum number of tasks per claim, as far as the link knows it."""

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        """Extends the leases of these tokens."""

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | TaskState]:
        """Reports outcomes. Returns the task's new state, or an error, for each outcome."""

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        """Reports a failure with the delay of its retry. Returns the task's state."""

    async def release(self, releases: Sequence[Release]) -> list[TaskState] | None:
        """Gives tasks back. Returns their new states, or None if the link does not know them."""

    async def extend(self, task: ClaimedTask, lease_ms: int | None) -> int:
        """Extends a lease, and returns its new length in milliseconds.

        If `lease_ms` is None, the lease gets its usual length.
        """

    def request(self, command: Any) -> asyncio.Future[Any]:
        """Sends a command on behalf of a running task. Only workflows and task output need this."""

    async def deregister(self) -> None:
        """Removes the worker, which releases the tasks that it still holds."""

    async def close(self) -> None:
        """Closes the connection."""


class SessionClient(Protocol):
    """The part of `AsyncClient` that a `SessionLink` uses."""

    def send(self, command: Any) -> asyncio.Future[Any]: ...

    def worker(
        self, *, name: str, concurrency: int, heartbeat_interval: float
    ) -> AsyncWorkerSession: ...

    async def close(self) -> None: ...


class SessionLink:
    """Implements `WorkerLink` with a client and a worker session.

    The client reconnects after failures. The session numbers the claims, and registers the worker
    again after a long silence.

    - `interval_secs`: the heartbeat interval. The cluster declares the worker dead after twice this
      time without contact.
    - `lease_secs`: the length of leases, or None to use each queue's setting.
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
        """Claims a specific task. This is not part of `WorkerLink`, so users' links lack it."""
        return await self.session.claim_by_id(
            queues, task_id, lease=self._lease_secs, timeout=CLAIM_TIMEOUT_SECS
        )

    def claim_size(self) -> int:
        return self.session.claim_size

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        # The `Keeper` gives up after HEARTBEAT_SECONDS with a bare TimeoutError. Time out slightly
        # earlier, because the client's own error says what went wrong.
        timeout_secs = HEARTBEAT_SECONDS - 0.1
        return await self.session.heartbeat(tokens, cpu_permille, memory_size, timeout_secs)

    async def patient_heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        """Sends a heartbeat, and waits for a late answer. Users' links lack this method."""
        timeout_secs = LATE_HEARTBEAT_SECONDS - 0.1
        return await self.session.heartbeat(tokens, cpu_permille, memory_size, timeout_secs)

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | TaskState]:
        command = TaskResults(outcomes)
        return states_in(command, await self._client.send(command))

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        return state_of((await self._client.send(failure)).state)

    async def release(self, releases: Sequence[Release]) -> list[TaskState]:
        tokens = [release.token for release in releases if isinstance(release, Unstarted)]
        if tokens:  # Then all the releases are `Unstarted`, because callers never mix the kinds.
            await self._client.send(ReturnTasks(self.session.worker_id, tokens))
            return [TaskState.READY] * len(tokens)
        return [await self._release(release) for release in releases]

    async def _release(self, release: Release) -> TaskState:
        try:
            return state_of((await self._client.send(release)).state)
        except QueueFull:
            if not (isinstance(release, Wait) and release.children):
                raise
            # A workflow tried to create child tasks and wait for them, but their queue is full.
            # Suspend it briefly without the children. Its next run tries to create them again.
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
