"""A submitted task of an app: what became of it, with its result as a Python value."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from taskq import sealed
from taskq.app.arguments import read_result
from taskq.client import Client
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.handle import BaseHandle
from taskq.client.output.follower import Follower, plain_text
from taskq.client.output.items import After, TaskLog
from taskq.client.output.log import log_of, log_of_async
from taskq.client.output.stream import OutputStream
from taskq.client.pipeline.block import wait_for_pipeline_async
from taskq.client.pipeline.sender import Pipelined
from taskq.client.read_ahead import Ticket
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import call_stall_timeout, result_stall_timeout
from taskq.client.submission import Result
from taskq.client.views import CancelStatus, TaskStatus
from taskq.functions.codec import codec_of
from taskq.functions.encryption import opened, opened_output
from taskq.typed.signature import Types

if TYPE_CHECKING:
    from taskq.app.application import App

Reply = TypeVar("Reply")

# Reads a result. None: nobody knows how it was written, and the task's headers must be asked.
Decode = Callable[[bytes], Any]

# What the handles of other task queues have -> what takes its place.
_HABITS = {
    **dict.fromkeys(("get", "get_result"), "result(timeout=...)"),
    **dict.fromkeys(("ready", "state", "successful", "failed"), "status(), and read its state"),
    "revoke": "cancel()",
}


async def on_client_loop(
    client: Client, coroutine: Coroutine[Any, Any, Reply], timeout: Duration | None = None
) -> Reply:
    """Runs a coroutine of a client on the loop that all clients of a process share, and waits for
    it on the caller's. `timeout`: the deadline of the call, if it is not the client's."""
    try:
        stall = call_stall_timeout(client.core.channel.timeout, timeout)
        await wait_for_pipeline_async(client.core.channel)
    except BaseException:
        coroutine.close()
        raise
    return await loop_thread().run_async(coroutine, stall)


class _AppHandle(BaseHandle[Client], Generic[Result]):
    """A handle that decodes the result."""

    __slots__ = ("_app", "_decode")

    def __init__(
        self,
        client: Client,
        task_id: bytes | Ticket,
        decode: Decode | None,
        app: App | None = None,
        joined: bool = False,
    ) -> None:
        self._client, self._task, self._joined = client, task_id, joined
        self._app = app  # kept: an app that nothing refers to closes its client
        self._decode = decode

    async def _fetch(self, timeout: Duration | None) -> Callable[[], Any]:
        """Waits for the result; returns what reads it. The caller's thread does that: the classes
        of a result may run any code."""
        data = await self._client.core.result(self._id, timeout=timeout)
        if data is None:
            return lambda: None
        decode = self._decode or self._decoder(await self._client.core.status(self._id))
        return partial(decode, self._opened(data, sealed.RESULT))

    def _opened(self, data: bytes, purpose: bytes) -> bytes:
        """A value of the task, decrypted. Raises DecryptionError."""
        encryption = None if self._app is None else self._app.encryption
        if encryption is None and not data.startswith(sealed.MARK):
            return data
        return opened(encryption, data, purpose, self._id)

    def _decoder(self, status: TaskStatus) -> Decode:
        """What reads the result of a task that was submitted elsewhere."""
        codec = codec_of(sealed.clear_type(status.headers))
        if codec is None:
            return bytes
        task = None if self._app is None else self._app.tasks.get(status.name)
        return partial(read_result, codec=codec, types=task.rules.types if task else Types(None))

    async def _result(self, timeout: Duration | None) -> Result:
        stall = result_stall_timeout(self._client.core.channel.timeout, timeout)
        if isinstance(self._task, Pipelined):
            seconds = 0.0 if timeout is None else seconds_of(timeout, "timeout")
            deadline = time.monotonic() + seconds if seconds else None
            is_answered = self._task.answer is not None
            await self._task.wait_async(deadline)
            if deadline is not None and not is_answered:
                timeout = round(max(0.0, deadline - time.monotonic()), 3)
        read: Callable[[], Result] = await loop_thread().run_async(self._fetch(timeout), stall)
        return read()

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
        follower = Follower(self._id, after, progress, self._text)
        return OutputStream(self._client.core, follower, timeout)

    def _text(self, data: bytes, content_type: str, purpose: bytes = sealed.OUTPUT) -> str | None:
        """The text of a piece; see `opened_output`."""
        encryption = None if self._app is None else self._app.encryption
        clear = opened_output(encryption, data, content_type, purpose, self._id)
        return None if clear is None else plain_text(clear, content_type)

    def _line(self, data: bytes, content_type: str) -> str | None:
        """The text of a line of the log."""
        return self._text(data, content_type, sealed.LOG)

    def __await__(self) -> Generator[Any, None, Result]:
        return self._result(None).__await__()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _AppHandle) and self._identity()[0] == other._identity()[0]

    __hash__ = BaseHandle.__hash__

    if not TYPE_CHECKING:  # type checkers would allow every name

        def __getattr__(self, name):
            hint = f"; write .{_HABITS[name]}" if name in _HABITS else ""
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{hint}")


class Handle(_AppHandle[Result]):
    """A task that was submitted. Its methods block; `await handle` waits for the result."""

    __slots__ = ()

    def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the task to end, at most `timeout` (default: as long as it takes). Returns the
        function's result, converted by its annotation, or None if no result is kept.

        Raises TaskFailed with the traceback of the last attempt, TaskCancelled, TaskExpired,
        TimeoutError, NotFound, or DecryptionError.
        """
        data = self._client._result_of(self._task, timeout)
        if data is None:
            return cast("Result", None)
        decode = self._decode or self._decoder(self.status())
        return cast("Result", decode(self._opened(data, sealed.RESULT)))

    def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        return self._client.status(self._id)

    def cancel(self, force: bool = False) -> CancelStatus:
        """Cancels a waiting task at once and asks a running one to stop; `force` does not wait
        for its worker. A [workflow](workflows.md#cancelling) that has begun is asked to stop in
        every state. Raises NotFound."""
        return self._client.cancel(self._id, force=force)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """The lines that are kept of the task's log: of one attempt, or of all. Raises NotFound."""
        return log_of(self, self._id, attempt, self._line)


class AsyncHandle(_AppHandle[Result]):
    """A task that was submitted, for asyncio code. `await handle` waits for the result."""

    __slots__ = ()

    async def result(self, timeout: Duration | None = None) -> Result:
        """See `Handle.result`."""
        return await self._result(timeout)

    async def status(self) -> TaskStatus:
        """The state and history of the task. Raises NotFound."""
        return await on_client_loop(self._client, self._client.core.status(self._id))

    async def cancel(self, force: bool = False) -> CancelStatus:
        """See `Handle.cancel`."""
        return await on_client_loop(self._client, self._client.core.cancel(self._id, force=force))

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """See `Handle.logs`."""
        reading = log_of_async(self._client.core, self._id, attempt, self._line)
        return await on_client_loop(self._client, reading)
