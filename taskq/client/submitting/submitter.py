"""Sends submits. Inside the run of a task, that takes more than one request.

A submit with a unique key names its run, so that it does not join itself. A submit that a cap
refuses waits for room, unless its own run holds up the tasks that would make the room. That cannot
always be seen, so after a wait in vain it exceeds the caps of the queues that its worker serves.

A submit with the time-out 0 does none of this, and raises QueueFull at once.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from taskq.client.calls.batch import RETRY_SECONDS, submit_all
from taskq.client.network.channel import Channel
from taskq.client.runtime.current_run import (
    WaitingRun,
    current_run,
    pause_for_room,
    room_seconds,
    runs_of,
)
from taskq.client.runtime.loop_thread import blocks_a_loop
from taskq.client.submitting.terms import past_caps
from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import InvalidRequest, OutcomeUnknown, QueueFull, Refusal, TaskqError
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.messages.terms import SUBMITTER, write_tokens
from taskq.results import BatchReply
from taskq.text.refusal_text import is_cap_refusal, is_retry_refused_as_full, mentions_term

_log = logging.getLogger("taskq.client")

# After a cluster below feature level 3 has refused the term, it is left out for so many seconds.
REFUSED_SECONDS = 30.0
# With less time left to wait for room, an attempt may be the last.
_LAST_SECONDS = 1.0

# By channel, until when the term is left out.
_refused_until: WeakKeyDictionary[Channel, float] = WeakKeyDictionary()


class Sending(Protocol):
    """A client, on its own loop."""

    channel: Channel

    def send(self, command: Any, timeout: float, **how: Any) -> asyncio.Future[Any]: ...


def send_submits(client: Sending, command: Any, seconds: float) -> asyncio.Future[Any]:
    """The future of the reply to a request that submits tasks. It does not wait for room."""
    if (run := current_run.get(None)) is None:
        return client.send(command, seconds)
    return asyncio.ensure_future(_attempt(client, run, command, seconds))


def send_within_caps(client: Sending, command: Any, seconds: float) -> asyncio.Future[Any]:
    """`send_submits` for a submit with the time-out 0, which accepts the refusal of any cap."""
    if (run := current_run.get(None)) is None:
        return client.send(command, seconds)
    return asyncio.ensure_future(_send_from(client, run, command, seconds))


async def send_until_room(client: Sending, command: Any, seconds: float, retry_full: bool) -> Any:
    """The reply to such a request. It waits for room with `retry_full`, and inside a run."""
    if not seconds:
        return await send_within_caps(client, command, client.channel.timeout)
    if (run := current_run.get(None)) is None:
        return await client.send(command, seconds, retry_full=retry_full)
    room = room_seconds(seconds, retry_full)
    deadline = time.monotonic() + seconds
    try:
        return await _until_room(partial(_attempt, client, run), command, seconds, room)
    except (QueueFull, OutcomeUnknown) as error:
        exempt = _exempted(command, partial(_may_exceed, run)) if is_cap_refusal(error) else None
        if exempt is None:
            raise
        try:
            return await _send_from(client, run, exempt, _time_for_last_attempt(deadline))
        except QueueFull:
            raise error from None  # the first error tells whether an answer was lost


async def exceed_caps(
    client: Sending, commands: list[Any], answers: list[Any], deadline: float
) -> list[Any]:
    """The final answers to submits that have waited for room. Inside a run, those that a cap still
    refuses are sent once more, exempt from it. `deadline` is a time of `time.monotonic`."""
    run = current_run.get(None)
    if run is None:
        return answers
    refused = [
        position
        for position, answer in enumerate(answers)
        if isinstance(answer, TaskqError)
        and is_cap_refusal(answer)
        and _may_exceed(run, commands[position])
    ]
    exempt: list[Any] = [past_caps(commands[position]) for position in refused]
    send = partial(send_within_caps, client)
    last_answers = await submit_all(exempt, send, _time_for_last_attempt(deadline))
    final = list(answers)
    for position, answer in zip(refused, last_answers, strict=True):
        if not isinstance(answer, QueueFull):
            final[position] = answer
    return final


def _may_exceed(run: WaitingRun, task: Submit) -> bool:
    """Whether a submit whose wait is over may exceed its caps. One that blocks an event loop has
    not waited."""
    return task.queue in run.served_queues and not blocks_a_loop.get()


def _time_for_last_attempt(deadline: float) -> float:
    """With `retry_full`, the wait has used up the time-out, but the answer needs a moment."""
    return max(deadline - time.monotonic(), _LAST_SECONDS)


async def _attempt(client: Sending, run: WaitingRun, command: Any, secs: float) -> Any:
    """If a cap refuses tasks that the run holds up, sends them again past the cap."""
    deadline = time.monotonic() + secs
    try:
        reply = await _send_from(client, run, command, secs)
        refusals = [one for ok, one in getattr(reply, "answers", ()) if not ok]
        if not (any(map(is_cap_refusal, refusals)) and (again := _unblocked(command, run, secs))):
            return reply
    except QueueFull as error:
        if not (is_cap_refusal(error) and (again := _unblocked(command, run, secs))):
            raise
    reply = await _send_from(client, run, again, max(0.0, deadline - time.monotonic()))
    if type(command) is SubmitTasks:  # its answers have only the id
        return BatchReply([[ok, one[:1] if ok else one] for ok, one in reply.answers])
    return reply


async def _send_from(client: Sending, run: WaitingRun, command: Any, seconds: float) -> Any:
    if type(command) is not Enqueue or not any("unique" in one.terms for one in command.tasks):
        return await client.send(command, seconds)
    began = time.monotonic()
    reply: BatchReply
    if began >= _refused_until.get(client.channel, 0.0):
        try:
            reply = await client.send(_with_submitter(command, run), seconds)
            if not any(_names_it(one) for ok, one in reply.answers if not ok):
                return reply
        except InvalidRequest as error:
            if not mentions_term(error.message, SUBMITTER):
                raise
        _refused_until[client.channel] = began + REFUSED_SECONDS
    left = max(0.0, seconds - (time.monotonic() - began))
    reply = await client.send(command, left)  # the tasks that were taken are repeats
    _warn_if_joined_itself(run, reply)
    return reply


async def _until_room(
    attempt: Callable[[Any, float], Awaitable[Any]], command: Any, seconds: float, room: float
) -> Any:
    deadline, room_until = time.monotonic() + seconds, time.monotonic() + room
    doubt: TaskqError | None = None  # a refusal after an attempt whose answer was lost
    while True:
        try:
            return await attempt(command, max(0.0, deadline - time.monotonic()))
        except QueueFull as error:
            refusal, pause = doubt or error, max(error.retry_after, RETRY_SECONDS)
        except OutcomeUnknown as error:
            if not is_retry_refused_as_full(str(error)):
                raise
            refusal = doubt = error
            pause = RETRY_SECONDS
        if time.monotonic() + pause >= room_until:
            raise refusal
        await pause_for_room(pause)


def _unblocked(command: Any, run: WaitingRun, secs: float) -> Enqueue | None:
    """The request in which the tasks that the run holds up pass the caps; None if it has none."""
    is_last = room_seconds(secs) < _LAST_SECONDS
    return _exempted(command, lambda task: run.holds_up(task.queue, task.terms, is_last=is_last))


def _exempted(command: Any, is_exempt: Callable[[NewTask], bool]) -> Enqueue | None:
    """The request with the chosen tasks exempt from caps; None if no task is chosen."""
    is_single = type(command) is SubmitTask
    given = [NewTask(*task) for task in ([command] if is_single else command.tasks)]
    tasks = [past_caps(task) if is_exempt(task) else task for task in given]
    return None if tasks == given else Enqueue(tasks, getattr(command, "atomic", is_single))


def _with_submitter(command: Enqueue, run: WaitingRun) -> Enqueue:
    term = {SUBMITTER: write_tokens(one.token for one in runs_of(run))}
    tasks = [
        task._replace(terms=task.terms | term) if "unique" in task.terms else task
        for task in command.tasks
    ]
    return command._replace(tasks=tasks)


def _names_it(refusal: Any) -> bool:
    return mentions_term(Refusal(*refusal).message, SUBMITTER)


def _warn_if_joined_itself(run: WaitingRun, reply: BatchReply) -> None:
    joined = {answer[0] for ok, answer in reply.answers if ok}
    for one in runs_of(run):
        if one.id.bytes in joined:
            _log.warning(
                "Task %s submitted a task with its own unique key, and the submit joined it: no"
                " further task will run. Raise the feature level with `taskq cluster upgrade`.",
                one.id,
            )
