"""Defines the handles that an app returns for submitted tasks.

A handle reads a task's status, result, output and logs, and can cancel the task. Unlike the handles
of the low-level client, these decrypt results and convert them to Python values.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeGuard, cast

from taskq.app.arguments import read_result
from taskq.client import Client
from taskq.client.blocking import awaited
from taskq.client.calls.moment import Duration
from taskq.client.core import Core, finish, thread_core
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
    import taskq
    from taskq.workflows.children import ChildOfRun
else:
    from taskq.loading import root_package as taskq

# A function that converts a stored result to a Python value.
Decode = Callable[[bytes], Any]


@advises(HANDLE_HABITS)
class _AppHandle(BaseHandle[Client], Generic[Result]):
    """The code that `Handle` and `AsyncHandle` share."""

    def __init__(
        self,
        client: Client | None,
        task_id: bytes | Source,
        decode: Decode | None,
        app: taskq.App | None = None,
        joined: bool = False,
    ) -> None:
        self._given_client = client  # None selects the app's client.
        # A `Source` holds the task's id. Its subclasses represent tasks that may not have reached
        # the cluster yet, such as a workflow's children. `Source.arrive` waits for such a task.
        if isinstance(task_id, Source):
            self._source = task_id
        else:
            # `joined` means that the submit found an existing task with the same unique key.
            self._source = Source(task_id, joined)
        # This reference also keeps the app alive. A garbage-collected app closes its client.
        self._app = app
        # None if the result's format is unknown. It is then looked up in the task's headers.
        self._decode = decode

    @property
    def _client(self) -> Client:
        """The client for requests about the task.

        For a workflow's child, the client is looked up lazily, because replaying a workflow
        creates many handles that never send a request.
        """
        return self._given_client or cast("taskq.App", self._app).client

    @_client.setter
    def _client(self, client: Client) -> None:
        self._given_client = client

    @property
    def _encryption(self) -> Encrypted | None:
        return None if self._app is None else self._app.encryption

    async def _result(self, timeout: Duration | None) -> Result:
        source = self._source
        if _is_child_in_parent(source):
            # A workflow reads the result of its own child from its stored steps.
            return cast("Result", await source.value_async(timeout))
        core = awaited(self._client)
        data = await source.result_async(core, timeout)
        if data is None:
            return cast("Result", None)
        decode = self._decode or self._decoder(await core.status(source.task_id))
        return self._read(data, decode)

    def _read(self, data: bytes, decode: Decode) -> Result:
        """Decrypts and decodes a stored result. Raises DecryptionError."""
        # Encrypted data begins with `MARK`. If the app has no key for it, `opened` raises.
        if self._encryption is not None or data.startswith(sealed.MARK):
            data = opened(self._encryption, data, sealed.RESULT, self._source.task_id)
        return cast("Result", decode(data))

    def _decoder(self, status: TaskStatus) -> Decode:
        """Chooses the decoder for a result from the task's name and headers."""
        codec = codec_of(sealed.clear_type(status.headers))
        if codec is None:
            return bytes  # A raw task's result needs no decoding.
        task = None if self._app is None else self._app.tasks.get(status.name)
        types = task.rules.types if task else Types(None)
        return partial(read_result, codec=codec, types=types)

    async def _logs(self, core: Core, attempt: int | None) -> TaskLog:
        decode_line = partial(self._text, purpose=sealed.LOG)
        await self._source.prepare(core, "logs")
        return await read_log(core, self._source.task_id, attempt, decode_line)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> OutputStream:
        """Returns the task's output as a live stream, for use with `for` or `async for`.

            for piece in handle.stream():
                if isinstance(piece, str):
                    print(piece, end="")

        Each piece of output is a `str`. An `Again` item means that the task or one of its steps has
        run again. A `Gap` item means that pieces are missing.

        - `after`: where to resume. Pass an item of an earlier stream, its `cursor`, or its
          `number`.
        - `progress`: also yield each new `Progress`.
        - `timeout`: how long the task may take to end. By default there is no limit.

        The stream ends after the last piece, even if the task has failed. Call `result` to learn
        the outcome.

        Iterating can raise TimeoutError, NotFound or DecryptionError. It raises RequestRefused if
        `after` is not a position in this stream.
        """
        source = self._source

        async def arrival(core: Core) -> bytes:
            await source.arrive(core, timeout)
            return source.task_id

        follower = Follower(source.task_id, after, progress, self._text)
        return OutputStream(self._client.core, follower, timeout, arrival)

    def _text(self, data: bytes, content_type: str, purpose: bytes = sealed.OUTPUT) -> str | None:
        """Decrypts and decodes a piece of output or a log line; see `opened_output`."""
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
        """Waits for the task to end, and returns its result.

        - `timeout`: how long to wait. By default there is no limit.

        The result is converted to the function's return annotation. It is None if no result is
        kept.

        Raises TaskFailed, with the traceback of the last attempt, if the task has failed. It can
        also raise TaskCancelled, TaskExpired, TimeoutError, NotFound or DecryptionError.
        """
        source = self._source
        if _is_child_in_parent(source):
            return cast("Result", source.value(timeout))
        data = source.result(self._client, timeout)
        if data is None:
            return cast("Result", None)
        decode = self._decode or self._decoder(self.status())
        return self._read(data, decode)

    def status(self) -> TaskStatus:
        """Returns the task's state and history. Raises NotFound if the task does not exist."""
        self._prepare("status")
        return self._client.status(self._source.task_id)

    def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels the task, and returns the status of the cancellation.

        A waiting task is cancelled at once, and a running task is asked to stop. A
        [workflow](guides/workflows.md#cancel-a-workflow) that has begun is asked to stop even
        while it waits.

        - `force`: cancel the task without waiting for its worker.

        Raises NotFound if the task does not exist.
        """
        self._prepare("cancel")
        # `ended()` returns a status if the task is known to have ended. No request is needed then.
        return self._source.ended() or self._client.cancel(self._source.task_id, force=force)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """Returns the log lines that are stored with the task.

        - `attempt`: the number of the attempt to read. By default all attempts are included.

        Raises NotFound if the task does not exist.
        """
        # `finish` runs the coroutine in this thread, with blocking requests through `Client.call`.
        return finish(self._logs(thread_core(self._client), attempt))

    def _prepare(self, method: str) -> None:
        """Resolves a pending submit, before `method` sends a request about the task."""
        # Most sources need no preparation. Skipping it supports mock clients without a `core`.
        if type(self._source).prepare is not Source.prepare:
            finish(self._source.prepare(thread_core(self._client), method))


class AsyncHandle(_AppHandle[Result]):
    """A task that was submitted, for asyncio code. `await handle` waits for the result."""

    async def result(self, timeout: Duration | None = None) -> Result:
        """The async version of `Handle.result`."""
        return await self._result(timeout)

    async def status(self) -> TaskStatus:
        """The async version of `Handle.status`."""
        core = awaited(self._client)
        await self._source.prepare(core, "status")
        # `asking` keeps a workflow from being suspended during a request about its own child.
        with self._source.asking():
            return await core.status(self._source.task_id)

    async def cancel(self, force: bool = False) -> CancelStatus:
        """The async version of `Handle.cancel`."""
        core = awaited(self._client)
        await self._source.prepare(core, "cancel")
        with self._source.asking():
            return self._source.ended() or await core.cancel(self._source.task_id, force=force)

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """The async version of `Handle.logs`."""
        return await self._logs(awaited(self._client), attempt)


def _is_child_in_parent(source: Source) -> TypeGuard[ChildOfRun]:
    """Returns whether the caller is a workflow and the task is one of its children."""
    return getattr(source, "is_in_parent", False)


def app_of_handle(handle: object) -> taskq.App | None:
    """Returns the app that created a handle, or None if the object is not an app's handle."""
    return handle._app if isinstance(handle, _AppHandle) else None
