"""The iterators that `handle.stream()` returns."""

from __future__ import annotations

import math
import time
from collections import deque
from typing import TYPE_CHECKING, Self
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.operations.steps import explained
from taskq.client.output.follower import Follower
from taskq.client.output.items import Item, Progress
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import InvalidRequest
from taskq.messages.output import OutputPage, ReadOutput
from taskq.results import TaskState

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient

# How long one request waits at the node, unless there are many. After that the stream asks again.
WAIT_SECONDS = 20.0


class AsyncOutputStream:
    """What a task writes, for `async for`; see `Handle.stream`. It holds nothing in the cluster, so
    it need not be closed. After an error it can be iterated further, and goes on where it was."""

    def __init__(self, core: AsyncClient, follower: Follower, timeout: Duration | None) -> None:
        self._core, self._follower = core, follower
        self._seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
        self._deadline = time.monotonic() + self._seconds
        self._items: deque[Item] = deque()
        self._cursor = follower.cursor

    @property
    def cursor(self) -> str:
        """The place after the last item that it has returned, for `stream(after=...)`."""
        return self._cursor

    @property
    def state(self) -> TaskState | None:
        """The state of the task when it was last asked; after the stream, how the task has ended.
        None before the first item."""
        return self._follower.state

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        while (request := self._next_request()) is not None:
            self._items += self._follower.take(await self._fetch_async(*request))
        if not self._items:
            raise StopAsyncIteration
        return self._next_item()

    def _next_request(self) -> tuple[ReadOutput, float] | None:
        """The request that is needed for a further item, and its deadline. Raises TimeoutError."""
        follower = self._follower
        if self._items or follower.is_over:
            return None
        rest = self._deadline - time.monotonic()
        if rest <= 0 and follower.is_current:
            task_id = UUID(bytes=follower.task_id)
            raise TimeoutError(f"task {task_id} has not ended within {self._seconds:g} s")
        wait = min(max(rest, 0.0), self._core.channel.wait_seconds(WAIT_SECONDS, follower.task_id))
        return follower.request(math.ceil(wait * 1000)), wait + self._core.channel.timeout

    def _next_item(self) -> Item:
        item = self._items.popleft()
        if not isinstance(item, Progress):
            self._cursor = item.cursor
        return item

    async def _fetch(self, request: ReadOutput, seconds: float) -> OutputPage:
        try:
            page: OutputPage = await self._core.send(request, seconds)
        except InvalidRequest as error:
            raise explained(error) from None
        return page

    async def _fetch_async(self, request: ReadOutput, seconds: float) -> OutputPage:
        return await self._fetch(request, seconds)


class OutputStream(AsyncOutputStream):
    """What a task writes, for `for` or `async for`; see `Handle.stream`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        while (request := self._next_request()) is not None:
            page = loop_thread().run(self._fetch(*request), StallTimeout(request[1]))
            self._items += self._follower.take(page)
        if not self._items:
            raise StopIteration
        return self._next_item()

    async def _fetch_async(self, request: ReadOutput, seconds: float) -> OutputPage:
        return await loop_thread().run_async(self._fetch(request, seconds), StallTimeout(seconds))
