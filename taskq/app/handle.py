"""A submitted task of an app: what became of it, with its result as a Python value."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeGuard, cast

from taskq.app.arguments import read_result
from taskq.client import Client
from taskq.client.blocking import awaited
from taskq.client.calls.moment import Duration
from taskq.client.core import Core, finish, thread_core, through_call
from taskq.client.handle import BaseHandle, Source
from taskq.client.output import After, Follower, OutputStream, TaskLog, plain_text, read_log
from taskq.client.submission import Result
from taskq.client.submitting.habits import HANDLE_HABITS, advises
from taskq.client.views import CancelStatus, TaskStatus
from taskq.functions.encryption import Encrypted, opened, opened_output
from taskq.messages import sealed
from taskq.typed.codec import codec_of
from taskq.typed.signature import Types

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.workflows.children import ChildOfRun

# Reads a result. None: nobody knows how it was written, and the task's headers must be asked.
Decode = Callable[[bytes], Any]


@advises(HANDLE_HABITS)
class _AppHandle(BaseHandle[Client], Generic[Result]):
    """A handle that decodes the result."""

    def __init__(
        self,
        client: Client | None,
        task_id: bytes | Source,
        decode: Decode | None,
        app: App | None = None,
        joined: bool = False,
    ) -> None:
        self._given_client = client
        self._source = task_id if isinstance(task_id, Source) else Source(task_id, joined)
        self._app = app  # kept: an app that nothing refers to closes its client
        self._decode = decode

    @property
    def _client(self) -> Client:
        """A child's is found when it is needed: a replay makes many handles and asks none."""
        return self._given_client or cast("App", self._app).client

    @_client.setter
    def _client(self, client: Client) -> None:
        self._given_client = client

    @property
    def _encryption(self) -> Encrypted | None:
        return None if self._app is None else self._app.encryption

    async def _result(self, timeout: Duration | None) -> Result:
        source = self._source
        if _is_child_in_parent(source):
            return cast("Result", await source.value_async(timeout))
        core = awaited(self._client)
        timeout = await source.arrive(core, timeout)
        if (data := await core.result(source.task_id, timeout=timeout)) is None:
            return cast("Result", None)
        return self._read(data, self._decode or self._decoder(await core.status(source.task_id)))

    def _read(self, data: bytes, decode: Decode) -> Result:
        """Raises DecryptionError."""
        if self._encryption is not None or data.startswith(sealed.MARK):
            data = opened(self._encryption, data, sealed.RESULT, self._source.task_id)
        return cast("Result", decode(data))

    def _decoder(self, status: TaskStatus) -> Decode:
        """What reads the result of a task that was submitted elsewhere."""
        codec = codec_of(sealed.clear_type(status.headers))
        if codec is None:
            return bytes
        task = None if self._app is None else self._app.tasks.get(status.name)
        return partial(read_result, codec=codec, types=task.rules.types if task else Types(None))

    async def _logs(self, core: Core, attempt: int | None) -> TaskLog:
        line = partial(self._text, purpose=sealed.LOG)
        await self._source.prepare(core, "logs")
        return await read_log(core, self._source.task_id, attempt, line)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> OutputStream:
        """What the task writes, as it is written, for `for` or `async for`. Each piece is a `str`.
        `Again` says that a step or the task has run again, and `Gap` that pieces are missing.

        - `after`: where to go on: an item of an earlier stream, its `cursor`, or its `number`.
        - `progress`: the stream also has each new `Progress`.
        - `timeout`: how long the task may take to end (default: as long as it takes).

        The stream ends after the last piece, however the task has ended; `result` says how. It
        raises TimeoutError, NotFound, DecryptionError, or RequestRefused if `after` is no place in
        this stream.
        """
        source = self._source

        async def arrival(core: Core) -> bytes:
            await source.arrive(core, timeout)
            return source.task_id

        follower = Follower(source.task_id, after, progress, self._text)
        return OutputStream(self._client.core, follower, timeout, arrival)

    def _text(self, data: bytes, content_type: str, purpose: bytes = sealed.OUTPUT) -> str | None:
        """The text of a piece or line; see `opened_output`."""
        clear = opened_output(self._encryption, data, content_type, purpose, self._source.task_id)
        return None if clear is None else plain_text(clear, content_type)

    def __await__(self) -> Generator[Any, None, Result]:
        return self._result(None).__await__()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _AppHandle) and self.id == other.id

    __hash__ = BaseHandle.__hash__


class Handle(_AppHandle[Result]):
    """A task that was submitted. Its methods block; `await handle` waits for the result."""

    def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the task to end, at most `timeout` (default: as long as it takes). Returns the
        function's result, converted by its annotation, or None if no result is kept.

        Raises TaskFailed with the traceback of the last attempt, TaskCancelled, TaskExpired,
        TimeoutError, NotFound, or DecryptionError.
        """
        source = self._source
        if _is_child_in_parent(source):
            return cast("Result", source.value(timeout))
        if (data := source.result(self._client, timeout)) is None:
            return cast("Result", None)
        return self._read(data, self._decode or self._decoder(self.status()))

    def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        self._prepare("status")
        return self._client.status(self._source.task_id)

    def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels a waiting task at once and asks a running one to stop; `force` does not wait
        for its worker. A [workflow](workflows.md#cancelling) that has begun is asked to stop in
        every state. Raises NotFound."""
        self._prepare("cancel")
        return self._source.ended() or self._client.cancel(self._source.task_id, force=force)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """The lines that are kept of the task's log: of one attempt, or of all. Raises NotFound."""
        return finish(self._logs(through_call(self._client), attempt))

    def _prepare(self, method: str) -> None:
        if type(self._source) is not Source:  # a mock of the client has no core
            finish(self._source.prepare(thread_core(self._client), method))


class AsyncHandle(_AppHandle[Result]):
    """A task that was submitted, for asyncio code. `await handle` waits for the result."""

    async def result(self, timeout: Duration | None = None) -> Result:
        """See `Handle.result`."""
        return await self._result(timeout)

    async def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        core = awaited(self._client)
        await self._source.prepare(core, "status")
        with self._source.asking():
            return await core.status(self._source.task_id)

    async def cancel(self, force: bool = False) -> CancelStatus:
        """See `Handle.cancel`."""
        core = awaited(self._client)
        await self._source.prepare(core, "cancel")
        with self._source.asking():
            return self._source.ended() or await core.cancel(self._source.task_id, force=force)

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """See `Handle.logs`."""
        return await self._logs(awaited(self._client), attempt)


def _is_child_in_parent(source: Source) -> TypeGuard[ChildOfRun]:
    """Returns whether the task is a child of the workflow whose code is the caller."""
    return getattr(source, "is_in_parent", False)


def app_of_handle(handle: object) -> App | None:
    """The app that has made a handle; None for anything else."""
    return handle._app if isinstance(handle, _AppHandle) else None
