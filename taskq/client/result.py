"""Waits for the result of a task.

A question for a result waits at the node until the task has ended, and is renewed now and then.
Inside the run of another task, the wait also looks whether it can ever end.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import nullcontext
from typing import Any
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Caller, Core, after_pipeline, blocks, for_caller, switch
from taskq.client.network.direct import ANSWER_SECONDS
from taskq.client.runtime.current_run import (
    WaitingRun,
    WaitTargetKind,
    awaited_task,
    current_run,
    runs_of,
)
from taskq.client.runtime.watch import StallTimeout
from taskq.client.timeouts import explaining
from taskq.client.views import outcome_of, wait_reason
from taskq.commands import ExplainTasks, ListWorkers, QueryStatus
from taskq.errors import ConnectionFailed, InvalidRequest, TaskqError
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import NoteWait
from taskq.results import FINAL_STATES, TaskState, TaskView

# How long one question for a result waits at the node, unless there are many. Then it is renewed.
RESULT_WAIT_SECONDS = 20.0
# How often a wait inside a task's run looks whether it can ever end.
STUCK_LOOK_SECONDS = 1.0
# How long a blocking caller's own thread waits for a result. After that the event loop does.
_DIRECT_WAIT_MS = int(ANSWER_SECONDS * 1000 / 2)


async def wait_for_result(
    core: Core, task: bytes, timeout: Duration | None, began: float | None = None
) -> bytes | None:
    """`Client.result` for the 16 bytes of an id. `timeout` counts from `began`, a time of
    `time.monotonic`; by default from now."""
    seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
    deadline = (began or time.monotonic()) + seconds
    stall = stall_of_wait(core, seconds)
    await after_pipeline(core, deadline if 0 < seconds < math.inf else None)
    if seconds and blocks(core):
        view = core.channel.ask_directly(QueryStatus(task, _DIRECT_WAIT_MS), stall.seconds)
        if type(view) is TaskView and view.state in FINAL_STATES:
            return outcome_of(view)

    async def wait(own: Core) -> bytes | None:
        run = current_run.get(None) if seconds else None
        with (
            nullcontext() if run is None else RunWait(own, run, task, seconds) as run_wait,
            explaining(own, task, seconds, deadline),
        ):
            return await _ask_until_end(own, task, seconds, deadline, run_wait)

    return await switch(core, wait(for_caller(core, Caller.OWN_LOOP)), stall)


def stall_of_wait(core: Core, seconds: float) -> StallTimeout:
    """When a caller that waits this long for a task gives up on a stalled event loop."""
    if seconds == math.inf:
        return StallTimeout(core.channel.timeout, is_deadline=False)
    return StallTimeout(seconds or core.channel.timeout, times_out=True)


async def _ask_until_end(
    core: Core, task: bytes, timeout: float, deadline: float, run: RunWait | None
) -> bytes | None:
    """The caller's `timeout` ends at the `deadline`, a time of `time.monotonic`."""
    loop, channel = asyncio.get_running_loop(), core.channel
    deadline += loop.time() - time.monotonic()  # a loop may have a clock of its own
    may_wait = not channel.is_full  # a result that is stored needs no place to wait
    while True:
        rest = max(0.0, deadline - loop.time())
        least = RESULT_WAIT_SECONDS if run is None else STUCK_LOOK_SECONDS
        wait = min(rest, channel.wait_seconds(least, task)) if may_wait else 0.0
        may_wait = True
        seconds = wait + channel.timeout
        if timeout:
            seconds = min(rest, seconds)
        try:
            view = await core.send(QueryStatus(task, int(wait * 1000)), seconds)
        except ConnectionFailed:
            if seconds == rest and channel.connected:
                raise _still_running(task, timeout) from None
            raise
        if view.state in FINAL_STATES:
            if run is not None:
                run.has_ended = True
            return outcome_of(view)
        if loop.time() >= deadline:
            raise _still_running(task, timeout)
        if run is not None:
            await run.look(view, min(deadline - loop.time(), channel.timeout))


def time_left(deadline: float) -> float:
    """The time-out for the rest of a wait. Never 0, which would have the client's deadline."""
    return round(max(deadline - time.monotonic(), 0.001), 3)


def _still_running(task: bytes, timeout: float) -> TimeoutError:
    return TimeoutError(f"task {UUID(bytes=task)} has not ended within {timeout} s")


class RunWait:
    """The wait of a run for another task, as a context manager.

    That task may lack a free slot, and the worker may be unable to make an extra one. Or it lacks
    room in a lane or limit, or a unique key, that waiting runs have. From feature level 3 on the
    cluster finds that out, once it has been told of the waits. Call `look` now and then while the
    task has not ended. `seconds` is the time-out of the wait.
    """

    def __init__(self, client: Core, run: WaitingRun, task_id: bytes, seconds: float) -> None:
        self._client = client
        self._run = run
        self._task_id = task_id
        self._seconds = seconds
        self._awaited = awaited_task(WaitTargetKind.OUTCOME, task_id, seconds)
        self._note: NoteWait | None = None  # once it was sent
        self._is_noted = False
        self._is_refused = False
        self._was_warned = False
        self.has_ended = False  # the task has

    def __enter__(self) -> RunWait:
        self._run.wait_begins(awaited=self._awaited)
        return self

    def __exit__(self, *_: object) -> None:
        self._run.wait_ends(awaited=self._awaited)
        if self._note is not None and not self.has_ended:
            try:
                self._client.send(self._note._replace(waits=False)).add_done_callback(_ignore)
            except TaskqError:
                pass  # the client is closed; the note ends with the run

    def follow(self, task_id: bytes) -> None:
        """The run now depends on this task, because its signal has moved there."""
        awaited = awaited_task(WaitTargetKind.OUTCOME, task_id, self._seconds)
        if awaited != self._awaited:
            self._run.wait_ends(awaited=self._awaited)
            self._awaited = awaited
            self._run.wait_begins(awaited=awaited)

    def raise_if_hopeless(self) -> None:
        """The part of `look` that needs no request."""
        self._run.raise_if_hopeless(self._task_id)

    async def look(self, task: TaskView, seconds: float) -> None:
        """Raises if the task will never end. Takes at most `seconds`."""
        self.raise_if_hopeless()
        try:
            async with asyncio.timeout(seconds):
                error = await self._lacks_slot(task) or await self._deadlock()
        except (TaskqError, TimeoutError):
            return  # the wait itself finds out whether the cluster answers
        if error is not None:
            raise error

    async def _lacks_slot(self, task: TaskView) -> Exception | None:
        if self._was_warned or not self._run.is_stuck or task.state != TaskState.READY:
            return None
        if self._run.gets_extra_slot and task.queue in self._run.served_queues:
            return None
        workers = [one async for page in self._client.pages(ListWorkers()) for one in page]
        if not all(worker.leased >= worker.concurrency for worker in workers):
            return None
        self._was_warned = True
        return self._run.stuck_error(self._task_id, alone=len(workers) < 2)

    async def _deadlock(self) -> Exception | None:
        if self._is_refused:
            return None
        if not self._is_noted:
            tokens = [one.token for one in runs_of(self._run)][:BATCH_COUNT_MAX]
            self._note = NoteWait(self._task_id, tokens)
            try:
                await self._client.send(self._note)
            except InvalidRequest:  # below feature level 3
                self._note, self._is_refused = None, True
                return None
            self._is_noted = True
        explained = await self._client.send(ExplainTasks([self._task_id]))
        reason = wait_reason(explained.causes[0], explained.wall_ms)
        if reason is None or not reason.deadlock:
            return None
        return self._run.deadlock_error(self._task_id, reason.text)


def _ignore(future: asyncio.Future[Any]) -> None:
    """If the note cannot be taken back, it ends with the run."""
    if not future.cancelled():
        future.exception()
