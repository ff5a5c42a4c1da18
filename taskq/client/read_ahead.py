"""Prefetches the results of the tasks that a client has submitted.

Each query for a result costs two round trips: one to the cluster's leader, and one in which the
leader confirms its role with another node. Many concurrent queries take little longer than a single
query. So when a program collects results in the order of submission, the following results are
fetched in advance.

A streak is the number of results that the program has just collected in order. A prefetch requests
at most that many results, so few queries are wasted. Only the results of completed tasks are
cached, because they never change.

The order of the submits is a chain of weak references between the sources of their handles. It
therefore takes no memory once the program has dropped those handles.

A handle that is made from an id does not prefetch, so it always notices that its task was deleted
(promise P7 in `docs/reference/promises.md`).
"""

import asyncio
import math
import time
import weakref
from contextlib import suppress
from copy import copy
from typing import NamedTuple, cast

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Caller, Core, after_pipeline, finish, for_caller, switch, thread_core
from taskq.client.handle import AwaitingClient, BlockingClient, Source
from taskq.client.network.direct import ANSWER_SECONDS
from taskq.client.pipeline import PipelinedSubmit, PipelineSender
from taskq.client.result import time_left, wait_for_result
from taskq.client.runtime.watch import StallTimeout
from taskq.commands import QueryStatus
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError
from taskq.limits import MIB
from taskq.results import TaskState, TaskView

# Prefetching begins once the streak has this length.
STREAK_MIN = 4
# The maximum number of results in one prefetch.
COUNT_MAX = 128
# The maximum bytes in one prefetch, estimated from the size of the previous result.
SIZE_MAX = 1 * MIB
# The timeout of a prefetch.
FETCH_SECONDS = 0.5
# A prefetched result expires after this long, because another process may delete its task.
FRESH_SECONDS = 1.0

# Results that were requested before this time are invalid; see `forget_fetched`.
_invalidated_at = -math.inf


class _Prefetched(NamedTuple):
    """A result that was fetched before the program asked for it."""

    requested_at: float  # A value of `time.monotonic()`.
    result: bytes | None


class Linked(Source):
    """The source of a task that this client has submitted. It is linked to the next submit."""

    __slots__ = ("__weakref__", "fetched", "following", "streak")

    def __init__(self, task_id: bytes, joined: bool = False) -> None:
        # Batches make many of these objects, so this saves the call of `Source.__init__`.
        self._task_id = task_id
        self._joined = joined
        self.following: weakref.ref[Linked] | None = None  # The client's next submit.
        self.streak = 0  # How many results were collected in order just before this one.
        self.fetched: _Prefetched | None = None

    def stored_id(self) -> bytes | None:
        """Returns the task's id without waiting, or None unless the cluster has the task."""
        return self._task_id

    def next(self) -> Linked | None:
        """Returns the next submit, if the program still has its handle."""
        return None if self.following is None else self.following()

    def result(self, client: BlockingClient, timeout: Duration | None) -> bytes | None:
        return finish(self._read(thread_core(client), timeout))

    async def result_async(self, client: AwaitingClient, timeout: Duration | None) -> bytes | None:
        if client._has_own_result():
            return await super().result_async(client, timeout)
        return await self._read(cast("Core", client), timeout)

    async def _read(self, core: Core, timeout: Duration | None) -> bytes | None:
        """Returns the task's result, and passes the streak on to the next submit."""
        began = time.monotonic()
        remaining = await self.arrive(core, timeout)
        fetched = None
        # Prefetch only if there would still be time for an ordinary query afterwards.
        if remaining is None or seconds_of(remaining, "timeout") > FETCH_SECONDS + ANSWER_SECONDS:
            fetched = await self._take_prefetched(core)
        if fetched is not None:
            result = fetched.result
        else:
            result = await wait_for_result(core, self.task_id, timeout, began)
        following = self.next()
        if following is not None:
            # Assume that the next results have the same size. Adding 1 avoids a division by zero.
            count_that_fits = SIZE_MAX // (len(result or b"") + 1)
            following.streak = min(self.streak + 1, COUNT_MAX, count_that_fits)
        self.streak = 0
        return result

    async def _take_prefetched(self, core: Core) -> _Prefetched | None:
        """Removes and returns the cached result, if it is still valid.

        If nothing is cached and the streak is long enough, this runs a prefetch first.
        """
        if self.fetched is None and self.streak >= STREAK_MIN:
            fetch = _fetch(self, for_caller(core, Caller.OWN_LOOP))
            with suppress(ConnectionFailed, OutcomeUnknown):  # The loop has stalled.
                await switch(core, fetch, StallTimeout(FETCH_SECONDS))
            if self.fetched is None:
                self.streak = 0  # The prefetch did not get this result, so pause prefetching.
        fetched = self.fetched
        self.fetched = None
        if fetched is None:
            return None
        has_expired = time.monotonic() - fetched.requested_at > FRESH_SECONDS
        if has_expired or fetched.requested_at <= _invalidated_at:
            self.streak = 0
            return None
        return fetched


class InPipeline(Linked):
    """The source of a task that a pipeline sends in the background."""

    __slots__ = ("_sender", "submit")

    def __init__(self, sender: PipelineSender, submit: PipelinedSubmit) -> None:
        super().__init__(submit.id)
        self._sender = sender
        self.submit = submit

    def stored_id(self) -> bytes | None:
        answer = self.submit.answer
        return answer[0] if isinstance(answer, tuple) else None

    @property
    def task_id(self) -> bytes:
        """Waits until the submit is answered, and returns the task's id."""
        task_id, _ = self._answer()
        return task_id

    def _answer(self) -> tuple[bytes, bool]:
        """Waits for the submit, and returns (task id, whether it joined an existing task).

        If the submit has failed, this raises its error.
        """
        self._sender.wait(self.submit.is_answered)
        answer = self.submit.answer
        if isinstance(answer, tuple):
            return answer
        if answer is None:  # `wait` returns without an answer only in a forked child.
            raise OutcomeUnknown("the task was submitted in a pipeline of the parent process")
        raise copy(answer)  # Submits may share one error object, so give each its own traceback.

    def identity(self) -> tuple[bytes, bool]:
        """Returns the task's id, and whether the submit joined an existing task.

        Only a submit with a unique key can join a task, so only that kind has to wait for its
        answer. A failed submit keeps the id that it was sent with.
        """
        if self.submit.may_join:
            self._sender.wait(self.submit.is_answered)
            if not isinstance(self.submit.answer, TaskqError):
                return self._answer()
        return self.submit.id, False

    def has_identity(self) -> bool:
        return not self.submit.may_join or self.submit.is_answered()

    async def arrive(self, core: Core, timeout: Duration | None) -> Duration | None:
        """Waits until the submit is answered, and returns what is left of `timeout`."""
        seconds = 0.0 if timeout is None else seconds_of(timeout, "timeout")
        # A timeout of 0 means "check the task once". The task must exist for that check, so the
        # wait for the submit gets no deadline.
        deadline = time.monotonic() + seconds if seconds else None
        await after_pipeline(core, deadline)
        wait = self._sender.wait_for(self.submit.is_answered, deadline)
        if wait is not None:
            coroutine, stall = wait
            await switch(core, coroutine, stall)
        return timeout if deadline is None else time_left(deadline)


class ReadAhead:
    """Links each submit of a client to the next.

    Threads may share this object. Their submits are then interleaved, so no streaks form.
    """

    def __init__(self) -> None:
        self._last: weakref.ref[Linked] | None = None

    def submitted(self, *sources: Linked) -> None:
        """Appends new submits to the chain."""
        previous = None if self._last is None else self._last()
        for source in sources:
            self._last = weakref.ref(source)
            if previous is not None:
                previous.following = self._last
            previous = source


def forget_fetched() -> None:
    """Invalidates all prefetched results. Call it when this process may have deleted tasks."""
    global _invalidated_at  # noqa: PLW0603
    _invalidated_at = time.monotonic()


async def _fetch(first: Linked, core: Core) -> None:
    """Queries up to `first.streak` consecutive tasks, and caches the results that are ready."""
    sources: list[Linked] = []
    futures: list[asyncio.Future[TaskView]] = []
    source: Linked | None = first
    began = time.monotonic()
    while source is not None and len(sources) < first.streak:
        task_id = source.stored_id()
        if task_id is None:
            break  # The submit has failed, or has not been answered.
        sources.append(source)
        futures.append(core.send(QueryStatus(task_id), FETCH_SECONDS))
        source = source.next()
    views = await asyncio.gather(*futures, return_exceptions=True)
    for source, view in zip(sources, views, strict=True):
        if type(view) is TaskView and view.state == TaskState.COMPLETED:
            source.fetched = _Prefetched(began, view.result)
