"""The worker's view of the cluster: its requests, in the words of the wire.

`cluster_link.py` gives it through the client.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from taskq.commands import Nack, TaskResult
from taskq.errors import (
    ConnectionFailed,
    OutcomeUnknown,
    ProtocolError,
    TaskqError,
    Unavailable,
)
from taskq.messages.flow import PauseRun, RetryAfter
from taskq.messages.schedules import Declared, DeclareRelease, DeclareSchedules
from taskq.results import ClaimedTask, HeartbeatReply, TaskState

# Errors after which the same request may well succeed.
TRANSIENT = (ConnectionFailed, OutcomeUnknown, ProtocolError, Unavailable, TimeoutError, OSError)
# Seconds of pause after a request that failed although the client had already repeated it.
PAUSE_SECS = 0.5


class Link(Protocol):
    """A worker's session with the cluster. All raise TaskqError; TRANSIENT ones may pass.

    `on_cancel` is called with the token of a run whose cancellation is wanted.
    """

    on_cancel: Callable[[int], None] | None

    async def reach(self, timeout_secs: float) -> None:
        """Makes contact. The error of a failure says where a broker was looked for."""

    async def register(self) -> None:
        """Makes the worker known."""

    async def declare(self, schedules: DeclareRelease | DeclareSchedules) -> Declared:
        """Tells the cluster the schedules of the worker's app."""

    async def claim(
        self, queues: Sequence[str], max_tasks: int, wait_secs: float
    ) -> list[ClaimedTask]:
        """Takes up to `max_tasks` tasks; waits up to `wait_secs` for the first."""

    def claim_size(self) -> int:
        """How many tasks one claim can return, as far as is known."""

    async def heartbeat(
        self, tokens: list[int], cpu_permille: int, memory_size: int
    ) -> HeartbeatReply:
        """Says what is held."""

    async def send(self, outcomes: list[TaskResult]) -> list[TaskqError | TaskState]:
        """Hands in outcomes; for each, in order, the state that the task has now, or an error."""

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        """Hands in a failure with the time of its retry; the state that the task has now."""

    async def release(self, releases: Sequence[Nack | PauseRun]) -> None:
        """Gives tasks back; those no longer held are no error."""

    async def extend(self, task: ClaimedTask, lease_ms: int | None) -> int:
        """A longer lease from now on, default its usual length; the milliseconds granted."""

    async def deregister(self) -> None:
        """Forgets the worker; what it holds is free again."""

    async def close(self) -> None:
        """Closes the connection."""
