"""The handle of a submitted task. It holds nothing that can become outdated."""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.output.follower import Follower
from taskq.client.output.items import After, TaskLog
from taskq.client.output.log import log_of, log_of_async
from taskq.client.output.stream import AsyncOutputStream, OutputStream
from taskq.client.read_ahead import Ticket
from taskq.client.views import CancelStatus, TaskStatus

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient  # noqa: F401  # named in a base class
    from taskq.client.blocking import Client  # noqa: F401


AnyClient = TypeVar("AnyClient")


class BaseHandle(Generic[AnyClient]):
    """What the handles of clients and of apps share: a task's id, and a client to ask about it."""

    __slots__ = ("_client", "_joined", "_task")

    def __init__(self, client: AnyClient, task_id: bytes | Ticket, joined: bool = False) -> None:
        self._client = client
        self._task = task_id
        self._joined = joined

    @property
    def _id(self) -> bytes:
        """The id, for a request. Waits for a submit in a pipeline, and raises its error."""
        return self._task if isinstance(self._task, bytes) else self._task.task()[0]

    def _identity(self) -> tuple[bytes, bool]:
        task = self._task
        return (task, self._joined) if isinstance(task, bytes) else task.identity()

    @property
    def joined(self) -> bool:
        """Whether the submit made no task, because this earlier one has the same unique key."""
        return self._identity()[1]

    @property
    def id(self) -> UUID:
        """The task's id. `app.handle(id)` and `client.task(id)` give a handle in any process."""
        return UUID(bytes=self._identity()[0])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, type(self)) and self._identity()[0] == other._identity()[0]

    def __hash__(self) -> int:
        return hash(self._identity()[0])

    def __repr__(self) -> str:
        is_known = isinstance(self._task, bytes) or self._task.has_identity()
        return f"<{type(self).__name__} {self.id if is_known else 'of an unanswered submit'}>"


class AsyncTaskHandle(BaseHandle["AsyncClient"]):
    """A submitted task, for asyncio code. `await handle` waits for its result."""

    __slots__ = ()

    async def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        return await self._client.status(self._id)

    async def result(self, timeout: Duration | None = None) -> bytes | None:
        """Waits for the result; see `Client.result`."""
        return await self._client.result(self._id, timeout=timeout)

    async def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels the task; see `Client.cancel`."""
        return await self._client.cancel(self._id, force=force)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> AsyncOutputStream:
        """What the task writes, for `async for`; see `Handle.stream`."""
        return AsyncOutputStream(self._client, Follower(self._id, after, progress), timeout)

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """See `Handle.logs`."""
        return await log_of_async(self, self._id, attempt)

    def __await__(self) -> Generator[Any, None, bytes | None]:
        return self.result().__await__()


class TaskHandle(BaseHandle["Client"]):
    """A submitted task."""

    __slots__ = ()

    def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        return self._client.status(self._id)

    def result(self, timeout: Duration | None = None) -> bytes | None:
        """Waits for the result; see `Client.result`."""
        client, task = self._client, self._task
        if not isinstance(task, Ticket):
            return client.result(task, timeout=timeout)
        if client._has_own_result():
            return client.result(self._id, timeout=timeout)
        return client._result_of(task, timeout)

    def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels the task; see `Client.cancel`."""
        return self._client.cancel(self._id, force=force)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> OutputStream:
        """What the task writes; see `Handle.stream`."""
        return OutputStream(self._client.core, Follower(self._id, after, progress), timeout)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """See `Handle.logs`."""
        return log_of(self, self._id, attempt)
