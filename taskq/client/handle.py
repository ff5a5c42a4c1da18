"""The handles that a client returns for submitted tasks.

A handle consists of a client, which sends its requests, and a `Source`, which supplies the task's
id. Usually the cluster already has the task. Subclasses of `Source` prefetch results, or are for
tasks that a pipeline, a database outbox or a parent workflow may not have sent yet.

`TaskHandle` and `AsyncTaskHandle` return results as bytes. The handles of an app have the same base
class, and also decode the results.
"""

from collections.abc import Generator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Protocol, cast
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.core import Core, finish, thread_core
from taskq.client.output import (
    After,
    AsyncOutputStream,
    Follower,
    OutputStream,
    TaskLog,
    read_log,
)
from taskq.client.result import wait_for_result
from taskq.client.views import CancelStatus, TaskStatus


class BlockingClient(Protocol):
    """The methods of `Client` that a handle uses. A subclass or a mock may override them."""

    @property
    def core(self) -> Core: ...
    def status(self, task_id: bytes) -> TaskStatus: ...
    def result(self, task_id: bytes, *, timeout: Duration | None) -> bytes | None: ...
    def cancel(self, task_id: bytes, *, force: bool) -> CancelStatus: ...
    def _has_own_result(self) -> bool: ...


class AwaitingClient(Protocol):
    """The methods of `AsyncClient` that a source uses. A subclass or a mock may override them."""

    async def result(self, task_id: bytes, *, timeout: Duration | None) -> bytes | None: ...
    def _has_own_result(self) -> bool: ...


class Source:
    """Identifies the task behind a handle.

    This class is for a task that the cluster already has, so its hooks do nothing. Subclasses
    override them for tasks that may not have been sent yet.
    """

    __slots__ = ("_joined", "_task_id")

    def __init__(self, task_id: bytes, joined: bool = False) -> None:
        self._task_id = task_id
        self._joined = joined

    def __hash__(self) -> int:
        """Returns the handle's hash. It must stay constant, even if a subclass changes the id."""
        task_id, _ = self.identity()
        return hash(task_id)

    @property
    def task_id(self) -> bytes:
        """The id to use in requests. A subclass raises an error if there is no such task."""
        return self._task_id

    def identity(self) -> tuple[bytes, bool]:
        """Returns the task's id, and whether the submit joined an existing task.

        A submit joins an existing task, instead of creating one, if both have the same unique key.
        """
        return self._task_id, self._joined

    def has_identity(self) -> bool:
        """Returns whether `identity` can return without waiting."""
        return True

    async def prepare(self, core: Core, method: str) -> None:
        """Runs before the handle's `status`, `cancel` or `logs`. `method` is that method's name."""

    def asking(self) -> AbstractContextManager[None]:
        """Returns a context manager that wraps each awaited request about the task."""
        return nullcontext()

    async def arrive(self, core: Core, timeout: Duration | None) -> Duration | None:
        """Waits until the cluster has the task, and returns what is left of `timeout`."""
        return timeout

    def result(self, client: BlockingClient, timeout: Duration | None) -> bytes | None:
        """Blocks until the task has ended, and returns its result."""
        return finish(wait_for_result(thread_core(client), self.task_id, timeout))

    async def result_async(self, client: AwaitingClient, timeout: Duration | None) -> bytes | None:
        """The async version of `result`."""
        remaining = await self.arrive(cast("Core", client), timeout)
        return await client.result(self.task_id, timeout=remaining)

    def ended(self) -> CancelStatus | None:
        """Returns what `cancel` should report if the task is known to have ended, or else None."""
        return None


class BaseHandle[AnyClient]:
    """The base class of all handles. A handle does not cache the state of its task."""

    __slots__ = ("_client", "_source")

    def __init__(self, client: AnyClient, task_id: bytes | Source, joined: bool = False) -> None:
        self._client = client
        self._source = task_id if isinstance(task_id, Source) else Source(task_id, joined)

    @property
    def joined(self) -> bool:
        """Whether the submit returned an existing task that has the same unique key."""
        _, joined = self._source.identity()
        return joined

    @property
    def id(self) -> UUID:
        """The task's id. Pass it to `app.handle` or `client.task` to get a handle elsewhere."""
        task_id, _ = self._source.identity()
        return UUID(bytes=task_id)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, type(self)) and self.id == other.id

    def __hash__(self) -> int:
        return hash(self._source)

    def __repr__(self) -> str:
        task = self.id if self._source.has_identity() else "of an unanswered submit"
        return f"<{type(self).__name__} {task}>"


def source_of(handle: object) -> Source | None:
    """Returns the source of a handle, or None if the object is not a handle."""
    return handle._source if isinstance(handle, BaseHandle) else None


def client_of[AnyClient](handle: BaseHandle[AnyClient]) -> AnyClient:
    """Returns the client that sends a handle's requests."""
    return handle._client


class AsyncTaskHandle(BaseHandle[Any]):
    """A submitted task, for asyncio code. `await handle` waits for its result."""

    __slots__ = ()

    async def status(self) -> TaskStatus:
        """Returns the state and history of the task. Raises NotFound if it does not exist."""
        status: TaskStatus = await self._client.status(self._source.task_id)
        return status

    async def result(self, timeout: Duration | None = None) -> bytes | None:
        """Waits for the result; see `Client.result`."""
        return await self._source.result_async(self._client, timeout)

    async def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels the task; see `Client.cancel`."""
        status: CancelStatus = await self._client.cancel(self._source.task_id, force=force)
        return status

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> AsyncOutputStream:
        """Returns an async iterator over the task's output; see `Handle.stream`."""
        follower = Follower(self._source.task_id, after, progress)
        return AsyncOutputStream(self._client, follower, timeout)

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """Returns the task's stored log; see `Handle.logs`."""
        return await read_log(self._client, self._source.task_id, attempt)

    def __await__(self) -> Generator[Any, None, bytes | None]:
        return self.result().__await__()


class TaskHandle(BaseHandle[BlockingClient]):
    """A submitted task. `Client.submit` and `Client.task` return this handle.

    For example:

        handle = client.submit("emails", b"ann@example.com")
        print(handle.id, handle.status().state)
        result = handle.result(timeout=60)
    """

    __slots__ = ()

    def status(self) -> TaskStatus:
        """Returns the state and history of the task. Raises NotFound if it does not exist."""
        return self._client.status(self._source.task_id)

    def result(self, timeout: Duration | None = None) -> bytes | None:
        """Waits for the result; see `Client.result`."""
        client = self._client
        source = self._source
        is_made_from_id = type(source) is Source
        # `_has_own_result` is true if a subclass or a mock has overridden the client's `result`.
        if is_made_from_id or client._has_own_result():
            return client.result(source.task_id, timeout=timeout)
        return source.result(client, timeout)  # The source may have prefetched the result.

    def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels the task; see `Client.cancel`."""
        return self._client.cancel(self._source.task_id, force=force)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> OutputStream:
        """Returns an iterator over the task's output; see `Handle.stream`."""
        follower = Follower(self._source.task_id, after, progress)
        return OutputStream(self._client.core, follower, timeout)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """Returns the task's stored log; see `Handle.logs`."""
        return finish(read_log(thread_core(self._client), self._source.task_id, attempt))
