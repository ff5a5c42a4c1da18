"""Splits many submits or outcomes into batches, and decodes the replies to batches.

An outcome is a worker's report that a task has completed or failed. Each batch is sent as one
frame, which is one message of the protocol. The first field of a batch command is the list of its
members.

A `BatchReply` has one answer per member. An answer is a list `[ok, fields]`. If `ok` is true,
`fields` describes the member's success, such as a `Submitted`. Otherwise it describes a `Refusal`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import repeat
from typing import Any, Final

from taskq.client.calls.capacity import Sampler
from taskq.client.calls.refusals import doubted
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import SubmitTasks, TaskResult, TaskResults
from taskq.errors import (
    RETRYABLE,
    InvalidRequest,
    ProtocolError,
    Refusal,
    RequestRefused,
    TaskqError,
    as_exception,
)
from taskq.limits import BATCH_COUNT_MAX, ENTRY_SIZE_MAX
from taskq.messages.flow import Enqueue, Enqueued, NewTask, Submit, ordered_lane
from taskq.primitives.shaped import shaped
from taskq.registry import MESSAGE_OF
from taskq.results import BatchReply, Submitted, TaskState

# The pause before a retry, if the refusal does not suggest one.
RETRY_SECONDS = 0.05
# The time reserved for a submit's last attempt. An attempt counts as the last if the wait for
# capacity has less than this time left.
LAST_ATTEMPT_SECONDS = 1.0
# The estimated bytes that a submit needs in a frame, apart from its strings and payload.
_OVERHEAD_SIZE: Final = 120
# The same estimate for an outcome, and for one item of a dictionary.
_OUTCOME_OVERHEAD_SIZE: Final = 100
_ITEM_OVERHEAD_SIZE: Final = 8
# The most bytes that one character takes in UTF-8.
_CHARACTER_SIZE_MAX: Final = 4
# The indexes of the two parts of an answer.
_OK: Final = 0
_FIELDS: Final = 1
_STATES: Final = {state.value: state for state in TaskState}


def mark_unknown_outcomes(command: Any, reply: BatchReply) -> BatchReply:
    """Adjusts the reply to a retried batch whose earlier attempt may have been carried out.

    A member that is refused now may have succeeded in the earlier attempt. Its outcome is therefore
    marked as unknown, unless the refusal proves that the earlier attempt failed, too.
    """
    # `doubted` marks a refusal as unknown, depending on which command was refused. The members of
    # `SubmitTasks` and `TaskResults` are commands. Any other batch stands in for its own members.
    members = command[0] if type(command) in (SubmitTasks, TaskResults) else repeat(command)
    answers: list[Any] = []
    for answer, member in zip(reply.answers, members, strict=False):
        if answer[_OK]:
            answers.append(answer)
        else:
            refusal = doubted(Refusal(*answer[_FIELDS]), unknown=True, command=member)
            answers.append([False, list(refusal)])
    return BatchReply(answers)


def batch_answers(command: Any, reply: BatchReply) -> list[Any]:
    """Returns a list with the reply or the exception for each member of a batch.

    Raises ProtocolError if the number of answers is wrong.
    """
    reply_type: Any = MESSAGE_OF[type(command)].member
    _check_count(command, reply)
    field_count = len(reply_type._fields)
    answers: list[list[Any]] = reply.answers
    # `shaped` is a faster way to call `reply_type(*fields)`.
    return [
        shaped(reply_type, field_count, answer[_FIELDS]) if answer[_OK] else _error_in(answer)
        for answer in answers
    ]


def _error_in(answer: list[Any]) -> Any:
    """Returns the exception for an answer that is a refusal."""
    return as_exception(Refusal(*answer[_FIELDS]))


async def submit_all(
    commands: list[Submit | InvalidRequest],
    send: Callable[..., asyncio.Future[Any]],
    seconds: float,
    *,
    retry_seconds: float = 0.0,
    sleep: Callable[[float], Awaitable[None]] = real_sleep_async,
) -> list[Submitted | Enqueued | TaskqError]:
    """Submits commands in batches, and returns the reply or error for each, in order.

    - `commands`: the submits. An error in this list is passed through to the result.
    - `send`: takes a batch and a timeout, and returns a future for the reply.
    - `seconds`: the timeout for all batches together.
    - `retry_seconds`: how long to retry after temporary refusals, such as a full queue. Each
      retry sends only a sample of the refused submits (see `capacity.py`).
    - `sleep`: waits between those retries.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    retry_until = loop.time() + retry_seconds
    answers: list[Any] = list(commands)  # Each submit is later replaced by its answer.
    # The positions of the commands to send. Commands and replies are tuples, and errors are not.
    positions = [index for index, command in enumerate(commands) if isinstance(command, tuple)]
    pauses = await _attempt(commands, positions, answers, send, deadline)
    if not pauses or not retry_seconds:
        return answers
    sampler = Sampler([(position, commands[position]) for position in pauses])
    pause = max(pauses.values())
    must_pause = True
    while not sampler.is_done and loop.time() + (pause if must_pause else 0.0) < retry_until:
        if must_pause:
            await sleep(pause)
        # A sample that is sent at the last moment still gets time for its reply.
        reply_by = max(deadline, loop.time() + min(seconds, LAST_ATTEMPT_SECONDS))
        pauses = await _attempt(commands, sampler.take(), answers, send, reply_by)
        pause = max(pauses.values(), default=pause)
        must_pause = sampler.record(set(pauses))
    return answers


async def _attempt(
    commands: list[Any],
    positions: list[int],
    answers: list[Any],
    send: Callable[..., asyncio.Future[Any]],
    deadline: float,
) -> dict[int, float]:
    """Sends the commands at `positions` once, and stores their answers.

    Returns the pause before a retry for each position that was refused only temporarily.
    """
    now = asyncio.get_running_loop().time
    submits = [commands[position] for position in positions]
    frames = in_frames(submits)
    # Concurrent frames may arrive in any order. So send them one at a time if any task must run in
    # the order of submission (`ordered_lane`). Only a `NewTask` can require that, so the cheaper
    # test for `NewTask` comes first.
    is_ordered = (
        len(frames) > 1 and NewTask in map(type, submits) and any(map(ordered_lane, submits))
    )
    groups = [[frame] for frame in frames] if is_ordered else [frames]
    replies = []
    for group in groups:
        replies += await _send_frames(group, send, max(0.0, deadline - now()))
    pauses: dict[int, float] = {}
    for position, reply in zip(positions, replies, strict=True):
        answers[position] = reply
        if isinstance(reply, tuple):
            continue  # The submit has succeeded.
        if isinstance(reply, RequestRefused) and reply.code in RETRYABLE:
            pauses[position] = max(reply.retry_after, RETRY_SECONDS)
    return pauses


def batch_of(tasks: list[Any]) -> SubmitTasks | Enqueue:
    """Returns the command that submits a list of tasks.

    A `NewTask` has newer options, and requires `Enqueue`. Otherwise `SubmitTasks` is used, because
    clusters of all versions support it.
    """
    if NewTask in map(type, tasks):
        return Enqueue([NewTask(*task) for task in tasks])
    return SubmitTasks(tasks)


async def _send_frames(
    frames: list[list[Submit]], send: Callable[..., asyncio.Future[Any]], seconds: float
) -> list[Any]:
    """Sends frames concurrently, and returns the answers for all their tasks in order.

    If a whole frame fails, its error becomes the answer for each of its tasks.
    """
    batches = [batch_of(frame) for frame in frames]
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


def in_frames(commands: list[Submit]) -> list[list[Submit]]:
    """Splits commands into batches of at most 1,000 tasks and about 4 MiB, keeping their order.

    A larger frame would become a large Raft log entry, which would delay heartbeats.
    """
    frames: list[list[Submit]] = []
    batch: list[Submit] = []
    batch_size = 0
    for command in commands:
        size = _OVERHEAD_SIZE + len(command.payload) + len(command.queue) + len(command.name)
        if command.headers:
            for key, value in command.headers.items():
                size += len(key) + len(value) + _ITEM_OVERHEAD_SIZE
        if type(command) is NewTask:
            for key, value in command.terms.items():
                size += len(key) + len(value) + _ITEM_OVERHEAD_SIZE
        is_full = len(batch) == BATCH_COUNT_MAX or batch_size + size > ENTRY_SIZE_MAX
        if batch and is_full:
            frames.append(batch)
            batch = []
            batch_size = 0
        batch.append(command)
        batch_size += size
    if batch:
        frames.append(batch)
    return frames


def outcome_batches(outcomes: Iterable[TaskResult]) -> list[list[TaskResult]]:
    """Splits outcomes into batches with the same limits as `in_frames`, keeping their order."""
    batches: list[list[TaskResult]] = []
    # The size of the last batch. It starts at the limit, so the first outcome opens a new batch.
    size = ENTRY_SIZE_MAX
    for outcome in outcomes:
        error_size = _CHARACTER_SIZE_MAX * len(outcome.error)
        added = _OUTCOME_OVERHEAD_SIZE + len(outcome.result or b"") + error_size
        if size + added > ENTRY_SIZE_MAX or len(batches[-1]) == BATCH_COUNT_MAX:
            batches.append([])
            size = 0
        batches[-1].append(outcome)
        size += added
    return batches


def states_in(batch: TaskResults, reply: BatchReply) -> list[Any]:
    """Returns a list with the task's new state, or the exception, for each outcome of a batch.

    Raises ProtocolError if the number of answers is wrong.
    """
    _check_count(batch, reply)
    answers: list[list[Any]] = reply.answers
    # The state is the first field of the reply to an outcome.
    return [
        state_of(answer[_FIELDS][0]) if answer[_OK] else _error_in(answer) for answer in answers
    ]


def state_of(number: int) -> TaskState:
    """Returns `TaskState(number)`. A dictionary lookup is faster than calling the enum."""
    return _STATES.get(number) or TaskState(number)


def _check_count(batch: Any, reply: BatchReply) -> None:
    if len(reply.answers) != len(batch[0]):
        raise ProtocolError(f"{len(reply.answers)} answers to a batch of {len(batch[0])}")
