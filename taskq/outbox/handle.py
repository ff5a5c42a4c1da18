"""The handle of a task that is in the outbox, and may not have reached the cluster yet."""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from uuid import UUID

from taskq.app.handle import AsyncHandle, Decode, Handle, _AppHandle
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.output.items import After, TaskLog
from taskq.client.output.stream import OutputStream
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.client.submission import Result
from taskq.client.views import CancelStatus, TaskStatus
from taskq.commands import QueryStatus
from taskq.errors import ErrorCode, NotFound
from taskq.messages.flow import NewTask, Submit
from taskq.messages.output import OutputPage, ReadOutput
from taskq.outbox.delivery import find_submit
from taskq.outbox.entries import subject_of

if TYPE_CHECKING:
    from taskq.app.application import App

# The pause between two questions doubles from the first value to the second.
_PAUSE_SECS = (0.005, 0.25)
# Of the handles that have reached the longer pause, so many ask; the others wait for their turn.
_POLLING_COUNT_MAX = 50


@lru_cache(maxsize=1)  # a process that was forked has a new loop
def _turns(_loop: asyncio.AbstractEventLoop) -> asyncio.Semaphore:
    return asyncio.Semaphore(_POLLING_COUNT_MAX)


class Arriving(_AppHandle[Result]):
    """Its id is that of the submit, until it learns that this has joined another task."""

    def __init__(self, app: App, task: Submit, decode: Decode | None) -> None:
        assert task.id is not None
        super().__init__(app.client, task.id, decode, app)
        self._submit_id, self._queue, self._subject = task.id, task.queue, subject_of(task)
        self._may_join = isinstance(task, NewTask) and "unique" in task.terms
        self._has_arrived = False

    def __hash__(self) -> int:
        return hash(self._submit_id)

    async def _is_there(self) -> bool:
        channel = self._client.core.channel
        if self._may_join:
            found = await find_submit(channel, self._submit_id, self._queue, channel.timeout)
            self._task, self._joined = found or (self._submit_id, False)
            return found is not None
        try:
            await channel.send(QueryStatus(self._submit_id, 0, False))
        except NotFound:
            return False
        return True

    async def _arrival(self, timeout: Duration | None) -> float | None:  # noqa: ASYNC109
        """Waits for the task, and returns what is left of `timeout`. Without one it waits for the
        client's time-out, because a task that was rolled back never arrives."""
        given = math.inf if timeout is None else seconds_of(timeout, "timeout")
        secs = self._client.core.channel.timeout if timeout is None else given
        began, pause = time.monotonic(), _PAUSE_SECS[0]
        while not (self._has_arrived or await self._is_there()):
            if (left := began + secs - time.monotonic()) <= 0:
                text = (
                    f"task {UUID(bytes=self._submit_id)} has not arrived from the outbox: its"
                    " transaction is open or was rolled back, or its row is stuck"
                )
                raise (
                    NotFound(ErrorCode.NOT_FOUND.value, text)
                    if timeout is None
                    else TimeoutError(text)
                )
            if pause < _PAUSE_SECS[1]:
                await asyncio.sleep(min(pause, left))
            else:
                await self._poll_in_turns(left)
            pause = min(2 * pause, _PAUSE_SECS[1])
        self._has_arrived = True
        return None if timeout is None else round(max(0.0, began + given - time.monotonic()), 3)

    async def _poll_in_turns(self, secs: float) -> None:
        """Asks until the task is there, for at most `secs`. Only a miss keeps its turn for a pause,
        so thousands of handles cost little, and still end quickly once their tasks arrive."""
        with suppress(TimeoutError):
            async with asyncio.timeout(secs):
                while not self._has_arrived:
                    async with _turns(asyncio.get_running_loop()):
                        self._has_arrived = await self._is_there()
                        if not self._has_arrived:
                            await asyncio.sleep(_PAUSE_SECS[1])

    async def _look(self) -> None:
        """Asks once which task the submit has joined."""
        if self._may_join and not self._has_arrived:
            self._has_arrived = await self._is_there()

    def _stall(self) -> StallTimeout:
        return StallTimeout(self._client.core.channel.timeout, is_deadline=False)

    def stream(
        self, after: After = 0, *, progress: bool = False, timeout: Duration | None = None
    ) -> OutputStream:
        """As `Handle.stream`. Reading it waits for the task to arrive."""
        stream = _Stream(
            self._client.core, super().stream(after, progress=progress)._follower, timeout
        )
        stream.handle, stream.timeout = self, timeout
        return stream

    async def _result(self, timeout: Duration | None) -> Result:  # noqa: ASYNC109
        left = await loop_thread().run_async(self._arrival(timeout), self._stall())
        return await super()._result(left)


class _Stream(OutputStream):
    handle: Arriving[Any]
    timeout: Duration | None

    async def _fetch(self, request: ReadOutput, seconds: float) -> OutputPage:
        await self.handle._arrival(self.timeout)
        self._follower.task_id = self.handle._id
        return await super()._fetch(request._replace(task_id=self.handle._id), seconds)


class OutboxHandle(Arriving[Result], Handle[Result]):
    """What `add` returns for a task."""

    def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the task to arrive, and then as `Handle.result`."""
        return super().result(loop_thread().run(self._arrival(timeout), self._stall()))

    def status(self) -> TaskStatus:
        """As `Handle.status`. Raises NotFound until the task has arrived."""
        loop_thread().run(self._look(), self._stall())
        return super().status()

    def cancel(self, force: bool = False) -> CancelStatus:
        """As `Handle.cancel`. Raises NotFound until the task has arrived."""
        loop_thread().run(self._look(), self._stall())
        return super().cancel(force)

    def logs(self, attempt: int | None = None) -> TaskLog:
        """As `Handle.logs`. Raises NotFound until the task has arrived."""
        loop_thread().run(self._look(), self._stall())
        return super().logs(attempt)


class AsyncOutboxHandle(Arriving[Result], AsyncHandle[Result]):
    """What `add_async` returns for a task."""

    async def status(self) -> TaskStatus:
        """See `OutboxHandle.status`."""
        await loop_thread().run_async(self._look(), self._stall())
        return await super().status()

    async def cancel(self, force: bool = False) -> CancelStatus:
        """See `OutboxHandle.cancel`."""
        await loop_thread().run_async(self._look(), self._stall())
        return await super().cancel(force)

    async def logs(self, attempt: int | None = None) -> TaskLog:
        """See `OutboxHandle.logs`."""
        await loop_thread().run_async(self._look(), self._stall())
        return await super().logs(attempt)
