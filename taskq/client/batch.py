"""Batches: many submits in few frames, and the answer to each of them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import repeat
from typing import Any

from taskq.client.belief import doubted
from taskq.client.submission import Submit, in_frames
from taskq.commands import SubmitTasks, TaskResults
from taskq.errors import (
    RETRYABLE,
    InvalidRequest,
    ProtocolError,
    Refusal,
    RequestRefused,
    TaskqError,
    as_exception,
)
from taskq.messages.flow import Enqueue, Enqueued, NewTask
from taskq.registry import MESSAGE_OF
from taskq.results import BatchReply, Submitted

# Pause before a repeat if the refusal names none.
RETRY_SECONDS = 0.05


def doubt_batch(command: Any, reply: BatchReply) -> BatchReply:
    """The reply to a batch of which an earlier attempt may have been carried out."""
    members = command[0] if type(command) in (SubmitTasks, TaskResults) else repeat(command)
    return BatchReply(
        [
            answer
            if answer[0]
            else [False, list(doubted(Refusal(*answer[1]), unknown=True, command=member))]
            for answer, member in zip(reply.answers, members, strict=False)
        ]
    )


def batch_answers(command: Any, reply: BatchReply) -> list[Any]:
    """For each member of a batch, its reply or, as a value, the exception of its refusal.

    Raises ProtocolError if the number of answers is wrong.
    """
    shape = MESSAGE_OF[type(command)].member
    assert shape is not None, command
    if len(reply.answers) != len(command[0]):
        raise ProtocolError(f"{len(reply.answers)} answers to a batch of {len(command[0])}")
    return [
        shape(*fields) if accepted else as_exception(Refusal(*fields))
        for accepted, fields in reply.answers
    ]


async def submit_all(
    commands: list[Submit | InvalidRequest],
    send: Callable[..., asyncio.Future[Any]],
    seconds: float,
    *,
    retry_full: bool,
) -> list[Submitted | Enqueued | TaskqError]:
    """For each command, in order, its reply or the error."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    answers: list[Any] = list(commands)  # errors stay, the others are replaced
    legal = {n: c for n, c in enumerate(commands) if not isinstance(c, InvalidRequest)}
    rest = list(legal)
    while rest:
        frames = in_frames(legal[n] for n in rest)
        seconds = max(0.0, deadline - loop.time())
        again, pause = [], 0.0
        replies = await _send_frames(frames, send, seconds)
        for position, reply in zip(rest, replies, strict=True):
            answers[position] = reply
            if isinstance(reply, RequestRefused) and reply.code in RETRYABLE:
                again.append(position)
                pause = max(pause, reply.retry_after, RETRY_SECONDS)
        if not retry_full or loop.time() + pause >= deadline:
            break
        rest = again
        if rest:
            await asyncio.sleep(pause)
    return answers


def _batch_of(tasks: list[Any]) -> SubmitTasks | Enqueue:
    """Tasks without terms go as a command that every cluster knows."""
    if NewTask in map(type, tasks):
        return Enqueue([NewTask(*task) for task in tasks])
    return SubmitTasks(tasks)


async def _send_frames(
    frames: list[list[Submit]], send: Callable[..., asyncio.Future[Any]], seconds: float
) -> list[Any]:
    """The answers to all tasks of all frames, in order. If a frame fails, each of its tasks gets
    its error."""
    batches = [_batch_of(frame) for frame in frames]
    futures = [send(batch, seconds) for batch in batches]
    try:
        replies = await asyncio.gather(*futures, return_exceptions=True)
    finally:
        for future in futures:
            future.cancel()
    answers: list[Any] = []
    for batch, reply in zip(batches, replies, strict=True):
        if isinstance(reply, TaskqError):
            answers += [reply] * len(batch.tasks)
        elif isinstance(reply, BaseException):
            raise reply
        else:
            answers += batch_answers(batch, reply)
    return answers
