"""The source of a pipeline's handles. It fetches results ahead if they are collected in order.

Each question costs a round trip, and the leader one to another node. Many at once cost little more.
Only the results of completed tasks are kept, because those never change. A fetch is no larger than
the row of results that were just collected, so few of its questions are in vain.

Other handles ask for each result when it is wanted, so that they never miss a deletion (P7).
"""

from __future__ import annotations

import asyncio
import math
import time
import weakref
from contextlib import suppress
from copy import copy

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Core, after_pipeline, finish, switch, thread_core
from taskq.client.handle import BlockingClient, Source
from taskq.client.network.channel import Channel
from taskq.client.network.direct import ANSWER_SECONDS
from taskq.client.pipeline import PipelinedSubmit, PipelineSender, current_pipeline
from taskq.client.result import time_left, wait_for_result
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.commands import QueryStatus
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError
from taskq.limits import MIB
from taskq.results import TaskState, TaskView

# Results are fetched ahead after so many in a row, and at most so many at once.
ROW_MIN = 4
COUNT_MAX = 128
# Bytes of one fetch, if its results are as large as the one before.
SIZE_MAX = 1 * MIB
# The deadline of a fetch.
FETCH_SECONDS = 0.5
# How long a result is kept: another process may delete its task meanwhile.
FRESH_SECONDS = 1.0

# Results whose fetch began before this time are not used.
_forgotten_at = -math.inf


class InPipeline(Source):
    """A submit in a pipeline."""

    __slots__ = ("__weakref__", "_sender", "fetched", "following", "row", "submit")

    def __init__(self, sender: PipelineSender, submit: PipelinedSubmit) -> None:
        self._sender = sender
        self.submit = submit
        self.following: weakref.ref[InPipeline] | None = None  # the client's next submit
        self.row = 0  # how many results were collected in order just before this one
        self.fetched: tuple[float, bytes | None] | None = None  # when, and the result

    @property
    def task_id(self) -> bytes:
        """Waits for the answer. Raises the error of a submit that has failed."""
        return self._answer()[0]

    def _answer(self) -> tuple[bytes, bool]:
        self._sender.wait(self.submit.is_answered)
        if isinstance(answer := self.submit.answer, tuple):
            return answer
        if answer is None:
            raise OutcomeUnknown("the task was submitted in a pipeline of the parent process")
        raise copy(answer)

    def identity(self) -> tuple[bytes, bool]:
        """Waits only for a submit with a unique key. One that has failed keeps the id that it was
        sent with."""
        if self.submit.may_join:
            self._sender.wait(self.submit.is_answered)
            if not isinstance(self.submit.answer, TaskqError):
                return self._answer()
        return self.submit.id, False

    def has_identity(self) -> bool:
        return not self.submit.may_join or self.submit.is_answered()

    async def arrive(self, core: Core, timeout: Duration | None) -> Duration | None:
        seconds = 0.0 if timeout is None else seconds_of(timeout, "timeout")
        deadline = time.monotonic() + seconds if seconds else None
        await after_pipeline(core, deadline)
        if wait := self._sender.wait_for(self.submit.is_answered, deadline):
            await switch(core, *wait)
        return timeout if deadline is None else time_left(deadline)

    def result(self, client: BlockingClient, timeout: Duration | None) -> bytes | None:
        began, left, fetched = time.monotonic(), timeout, None
        if not self.submit.is_answered() or current_pipeline(self._sender.channel) is not None:
            left = finish(self.arrive(thread_core(client), timeout))
        if left is None or seconds_of(left, "timeout") > FETCH_SECONDS + ANSWER_SECONDS:
            fetched = self._fetched_result()
        if fetched:
            result = fetched[0]
        else:
            result = finish(wait_for_result(thread_core(client), self.task_id, timeout, began))
        if (following := self.next()) is not None:
            following.row = min(self.row + 1, COUNT_MAX, SIZE_MAX // (len(result or b"") + 1))
        self.row = 0
        return result

    def next(self) -> InPipeline | None:
        """The next submit, if the program still has its handle."""
        return None if self.following is None else self.following()

    def _fetched_result(self) -> tuple[bytes | None] | None:
        """The result, if it was fetched ahead or can be now. It is returned only once."""
        if self.fetched is None and self.row >= ROW_MIN:
            with suppress(ConnectionFailed, OutcomeUnknown):  # the loop has stalled
                loop_thread().run(_fetch(self, self._sender.channel), StallTimeout(FETCH_SECONDS))
            if self.fetched is None:
                self.row = 0
        fetched, self.fetched = self.fetched, None
        if fetched is None:
            return None
        if time.monotonic() - fetched[0] > FRESH_SECONDS or fetched[0] <= _forgotten_at:
            self.row = 0
            return None
        return (fetched[1],)


class ReadAhead:
    """Links a client's pipelined submits in their order. Threads may share it: their submits then
    make no rows."""

    def __init__(self) -> None:
        self._last: weakref.ref[InPipeline] | None = None

    def submitted(self, source: InPipeline) -> InPipeline:
        """Notes the latest submit, and returns it."""
        before = None if self._last is None else self._last()
        self._last = weakref.ref(source)
        if before is not None:
            before.following = self._last
        return source


def forget_fetched() -> None:
    """This process may have deleted tasks: its clients use no result that they have fetched."""
    global _forgotten_at  # noqa: PLW0603
    _forgotten_at = time.monotonic()


async def _fetch(first: InPipeline, channel: Channel) -> None:
    asked: list[InPipeline] = []
    futures: list[asyncio.Future[TaskView]] = []
    source: InPipeline | None = first
    began = time.monotonic()
    while source is not None and isinstance(source.submit.answer, tuple) and len(asked) < first.row:
        asked.append(source)
        futures.append(channel.send(QueryStatus(source.submit.answer[0]), FETCH_SECONDS))
        source = source.next()
    views = await asyncio.gather(*futures, return_exceptions=True)
    for one, view in zip(asked, views, strict=True):
        if type(view) is TaskView and view.state == TaskState.COMPLETED:
            one.fetched = began, view.result
