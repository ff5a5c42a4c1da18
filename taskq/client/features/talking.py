"""Waits for the answer to a signal, and for the values of a task. Both stay encoded here."""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import Any
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Caller, Core, for_caller, switch
from taskq.client.output import WAIT_SECONDS
from taskq.client.result import STUCK_LOOK_SECONDS, RunWait, stall_of_wait
from taskq.client.runtime.current_run import WaitTargetKind, awaited_task, current_run, waiting_for
from taskq.client.timeouts import timed_out
from taskq.commands import QueryStatus
from taskq.errors import ConnectionFailed, NotAnswered, OutcomeUnknown, TaskqError, Unavailable
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, ReadAnswer
from taskq.messages.output import ReadValues
from taskq.messages.steps import StepOutcome
from taskq.results import TaskState, TaskView

# A request whose time is over still gets so long for its reply.
_REPLY_SECONDS = 1.0


class TimeLimit:
    """The `timeout` of a wait that takes several requests. Raises TypeError or ValueError."""

    def __init__(self, timeout: Duration | None) -> None:
        self.seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
        self._end = time.monotonic() + self.seconds

    @property
    def left(self) -> float:
        """Its remaining seconds."""
        return max(self._end - time.monotonic(), 0.0)

    def for_request(self, core: Core, wait: float = 0.0) -> float:
        """The time-out of a request that waits so long at the node."""
        usual = wait + core.channel.timeout
        return min(usual, self.left + _REPLY_SECONDS) if self.seconds else usual

    async def wait(
        self, core: Core, question: ReadAnswer | ReadValues, least: float = WAIT_SECONDS
    ) -> Any:
        """The reply to a question that waits for the remaining time, or a part of it."""
        wait = min(self.left, core.channel.wait_seconds(least, question.task_id))
        waiting = question._replace(wait_ms=math.ceil(wait * 1000))
        if isinstance(question, ReadAnswer):  # `RunWait` tells the worker of the whole ask
            return await core.call(waiting, self.for_request(core, wait))
        with waiting_for(awaited_task(WaitTargetKind.UPDATE, question.task_id, self.seconds)):
            return await core.call(waiting, self.for_request(core, wait))


async def wait_for_answer(core: Core, question: ReadAnswer, limit: TimeLimit) -> Answer:
    """Raises NotAnswered, TimeoutError and NotFound. The signal has been sent, so it raises
    OutcomeUnknown if the receiver is dead, or the cluster is lost before the time is over."""
    if (run := current_run.get(None)) is None or not limit.seconds:
        return await _read_answer(core, question, limit, None)

    async def in_run(own: Core) -> Answer:
        with RunWait(own, run, question.task_id, limit.seconds) as run_wait:
            return await _read_answer(own, question, limit, run_wait)

    return await switch(
        core, in_run(for_caller(core, Caller.OWN_LOOP)), stall_of_wait(core, limit.seconds)
    )


async def _read_answer(
    core: Core, question: ReadAnswer, limit: TimeLimit, run: RunWait | None
) -> Answer:
    """A task that asks keeps its slot, which the receiver may need. `run` finds that out."""
    while True:
        try:
            answer: Answer = await limit.wait(
                core, question, STUCK_LOOK_SECONDS if run else WAIT_SECONDS
            )
        except (ConnectionFailed, Unavailable) as error:
            if limit.left:
                text = f"the signal {question.name!r} was sent, but its answer cannot be read"
                raise OutcomeUnknown(f"{text}: {error}") from error
            answer = Answer(question.task_id)
        if answer.outcome == StepOutcome.OK:
            return answer
        if answer.outcome == RECEIVER_DEAD:
            raise OutcomeUnknown(
                f"task {UUID(bytes=answer.task_id)} has died before answering the signal "
                f"{question.name!r} with the key {question.key!r}, and may answer after a redrive"
            )
        if answer.outcome:
            raise not_answered(answer.task_id, question.name, answer.error)
        if not limit.left and answer.task_id == question.task_id:
            text = (
                f"task {UUID(bytes=answer.task_id)} has the signal {question.name!r}, but has not "
                f"answered within {limit.seconds:g} s; ask again with the key {question.key!r}"
            )
            raise await timed_out(core, answer.task_id, limit.seconds, text)
        question = question._replace(task_id=answer.task_id)
        if run is not None:
            run.follow(answer.task_id)
            run.raise_if_hopeless()
            if receiver := await _status_if_ready(core, answer.task_id, limit):
                await run.look(receiver, limit.for_request(core))


async def _status_if_ready(core: Core, task_id: bytes, limit: TimeLimit) -> TaskView | None:
    with suppress(TaskqError):  # the next read finds out whether the cluster answers
        view: TaskView = await core.call(QueryStatus(task_id), limit.for_request(core))
        if view.state == TaskState.READY:
            return view
    return None


def not_answered(task_id: bytes, signal: str, why: str) -> NotAnswered:
    """The exception for an answer that has failed."""
    shown = str(UUID(bytes=task_id))
    return NotAnswered(shown, f"task {shown} does not answer the signal {signal!r}: {why}")
