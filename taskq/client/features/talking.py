"""Waits for a workflow's answer to a signal, or for the values that a task publishes.

Answers to signals and published values are both fetched by long polling: the node holds each query
until there is something to return. This module returns bytes, which an app's task handles then
decode.
"""

import math
import time
from contextlib import suppress
from typing import Any
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Caller, Core, for_caller, switch
from taskq.client.output import WAIT_SECONDS
from taskq.client.result import DEADLOCK_CHECK_SECONDS, RunWait, stall_of_wait
from taskq.client.runtime.current_run import WaitTargetKind, awaited_task, current_run, waiting_for
from taskq.client.timeouts import timed_out
from taskq.commands import QueryStatus
from taskq.errors import ConnectionFailed, NotAnswered, OutcomeUnknown, TaskqError, Unavailable
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, ReadAnswer
from taskq.messages.output import ReadValues
from taskq.messages.steps import StepOutcome
from taskq.results import TaskState, TaskView

# A request may exceed the time limit by this long, so that the node's last reply can arrive.
_REPLY_SECONDS = 1.0


class TimeLimit:
    """Tracks one timeout across several requests.

    The constructor raises TypeError or ValueError if `timeout` is invalid.
    """

    def __init__(self, timeout: Duration | None) -> None:
        self.seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
        self._end = time.monotonic() + self.seconds

    @property
    def left(self) -> float:
        """The remaining time in seconds."""
        return max(self._end - time.monotonic(), 0.0)

    def for_request(self, core: Core, wait: float = 0.0) -> float:
        """Returns the timeout for a request that the node may hold for `wait` seconds."""
        usual = wait + core.channel.timeout
        if not self.seconds:
            return usual  # A limit of 0 means "check once", and that request still needs time.
        return min(usual, self.left + _REPLY_SECONDS)

    async def wait(
        self, core: Core, query: ReadAnswer | ReadValues, poll_seconds: float = WAIT_SECONDS
    ) -> Any:
        """Sends one long poll within the time limit, and returns the reply.

        `poll_seconds` is the usual length of a poll. A client with many open polls waits longer.
        """
        wait = min(self.left, core.channel.wait_seconds(poll_seconds, query.task_id))
        poll = query._replace(wait_ms=math.ceil(wait * 1000))
        # If the caller is itself a task, its worker must be told about the wait. For an answer,
        # `wait_for_answer` has already done that.
        if isinstance(query, ReadAnswer):
            return await core.call(poll, self.for_request(core, wait))
        with waiting_for(awaited_task(WaitTargetKind.UPDATE, query.task_id, self.seconds)):
            return await core.call(poll, self.for_request(core, wait))


async def wait_for_answer(core: Core, query: ReadAnswer, limit: TimeLimit) -> Answer:
    """Waits for the answer to a signal that has already been sent.

    Raises:

    - NotAnswered if the receiver will not answer.
    - TimeoutError if the time limit expires.
    - NotFound if the receiver does not exist.
    - OutcomeUnknown if the receiver has failed permanently, or the cluster becomes unreachable.
    """
    run = current_run.get(None)  # Set if the caller is itself a running task.
    if run is None or not limit.seconds:
        return await _read_answer(core, query, limit, run_wait=None)

    async def in_run(loop_core: Core) -> Answer:
        with RunWait(loop_core, run, query.task_id, limit.seconds) as run_wait:
            return await _read_answer(loop_core, query, limit, run_wait)

    # `RunWait` reports the wait to the caller's worker. It uses asyncio, so switch to the client's
    # event loop.
    coroutine = in_run(for_caller(core, Caller.OWN_LOOP))
    return await switch(core, coroutine, stall_of_wait(core, limit.seconds))


async def _read_answer(
    core: Core, query: ReadAnswer, limit: TimeLimit, run_wait: RunWait | None
) -> Answer:
    """Polls until the signal is answered.

    If the caller is itself a task, it may occupy the only worker slot in which the receiver could
    run. `run_wait` detects that deadlock, and is None for other callers.
    """
    poll_seconds = WAIT_SECONDS if run_wait is None else DEADLOCK_CHECK_SECONDS
    while True:
        try:
            answer: Answer = await limit.wait(core, query, poll_seconds)
        except (ConnectionFailed, Unavailable) as error:
            if limit.left:
                text = f"the signal {query.name!r} was sent, but its answer cannot be read"
                raise OutcomeUnknown(f"{text}: {error}") from error
            answer = Answer(query.task_id)  # An empty answer, which leads to TimeoutError below.
        if answer.outcome == StepOutcome.OK:
            return answer
        if answer.outcome == RECEIVER_DEAD:
            raise OutcomeUnknown(
                f"task {UUID(bytes=answer.task_id)} has died before answering the signal "
                f"{query.name!r} with the key {query.key!r}, and may answer after a redrive"
            )
        if answer.outcome:  # The outcome is empty for as long as an answer may still come.
            raise not_answered(answer.task_id, query.name, answer.error)
        # The cluster may have moved the signal to another task with the same unique key. The reply
        # then names the new receiver, which is polled once even if no time is left.
        if not limit.left and answer.task_id == query.task_id:
            text = (
                f"task {UUID(bytes=answer.task_id)} has the signal {query.name!r}, but has not "
                f"answered within {limit.seconds:g} s; ask again with the key {query.key!r}"
            )
            raise await timed_out(core, answer.task_id, limit.seconds, text)
        query = query._replace(task_id=answer.task_id)
        if run_wait is not None:
            run_wait.follow(answer.task_id)
            run_wait.raise_if_hopeless()
            receiver = await _status_if_ready(core, answer.task_id, limit)
            if receiver is not None:
                await run_wait.check(receiver, limit.for_request(core))


async def _status_if_ready(core: Core, task_id: bytes, limit: TimeLimit) -> TaskView | None:
    """Returns a task's status if the task is waiting for a worker, and otherwise None."""
    with suppress(TaskqError):  # If the cluster is unreachable, the next poll reports that.
        view: TaskView = await core.call(QueryStatus(task_id), limit.for_request(core))
        if view.state == TaskState.READY:
            return view
    return None


def not_answered(task_id: bytes, signal: str, reason: str) -> NotAnswered:
    """Returns the exception for a signal that its receiver will not answer."""
    id_text = str(UUID(bytes=task_id))
    return NotAnswered(id_text, f"task {id_text} does not answer the signal {signal!r}: {reason}")
