"""Sends many single submits or outcomes as one batch, and takes its answer apart again.

A request costs client and leader several times as much as a member of a batch. So calls that wait
side by side to be sent share a request. No call waits for others, and their order stays. Each
keeps its own future, deadline and repeats; a repeat goes alone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any

from taskq.client.calls.call import Call
from taskq.commands import Ack, SubmitTask, SubmitTasks, TaskResult, TaskResults
from taskq.errors import ProtocolError, Refusal
from taskq.fields import compile_make
from taskq.limits import KIB
from taskq.messages.flow import Enqueue, NewTask
from taskq.primitives.shaped import shaped
from taskq.results import BatchReply

# Fewer calls gain little, and a node's metrics then show the requests as the program made them.
COUNT_MIN = 8
# A part of what a log entry takes: the first answers leave while the node applies the next batch.
COUNT_MAX = 128
# Bytes of payload, result and texts of one call. Larger calls go alone.
SIZE_MAX = 4 * KIB
# A batch has one deadline at the node. Those of its calls differ by at most this many seconds.
DEADLINE_SPREAD = 0.05

_BATCH_OF: dict[type, type] = {
    SubmitTask: SubmitTasks,
    Enqueue: Enqueue,
    TaskResult: TaskResults,
    Ack: TaskResults,
}


def join(waiting: deque[Call]) -> tuple[Any, list[Call]] | None:
    """Takes the first calls out of `waiting` if they make a batch. Returns it, and these calls."""
    if len(waiting) < COUNT_MIN:
        return None
    first = waiting[0]
    shape = _BATCH_OF.get(type(first.command))
    if shape is None:
        return None
    members: list[Any] = []
    for call in waiting:
        if (
            len(members) == COUNT_MAX
            or _BATCH_OF.get(type(call.command)) is not shape
            or call.first_sent is not None
            or call.future.done()
            or abs(call.deadline - first.deadline) > DEADLINE_SPREAD
        ):
            break
        fields = _member(call)
        if fields is None:
            break
        members.append(fields)
    if len(members) < COUNT_MIN:
        return None
    return shape(members), [waiting.popleft() for _ in members]


def _member(call: Call) -> Sequence[Any] | None:
    """The fields of a call in a batch. None if it is large, or invalid: a node would refuse the
    whole batch for it."""
    command = call.command
    if type(command) is Enqueue:
        return _with_terms(call)
    if call.row.make(*command) is None:
        return None
    if type(command) is Ack:
        return (*command, True)
    if type(command) is TaskResult:
        return command if len(command.result or b"") + len(command.error) <= SIZE_MAX else None
    return command if _is_small(command) else None


def _with_terms(call: Call) -> NewTask | None:
    """A single submit with terms is an atomic `Enqueue` of one task. A URL that may not be notified
    refuses a whole request."""
    tasks, atomic = call.command
    if atomic is not True or type(tasks) is not list or len(tasks) != 1:
        return None
    task = tasks[0]
    if type(task) is not NewTask or compile_make(NewTask)(*task) is None:
        return None
    return task if "notify" not in task.terms and _is_small(task) else None


def _is_small(task: SubmitTask | NewTask) -> bool:
    size = len(task.payload)
    for key, value in task.headers.items():
        size += len(key) + len(value)
    return size <= SIZE_MAX


def split(calls: list[Call], value: Any) -> list[Any]:
    """The reply or refusal for each call of a request that was answered with `value`. Raises
    ProtocolError if that is no answer to it."""
    row = calls[0].row
    reply: Any = row.reply
    if type(value) is Refusal:
        return [value] * len(calls)
    if len(calls) == 1 and type(value) is reply:
        return [value]
    if len(calls) > 1 and type(value) is BatchReply and len(value.answers) == len(calls):
        if reply is BatchReply:
            return [
                shaped(BatchReply, 1, ([one],)) if one[0] else Refusal(*one[1])
                for one in value.answers
            ]
        count = len(reply._fields)
        return [
            shaped(reply, count, one[1]) if one[0] else Refusal(*one[1]) for one in value.answers
        ]
    raise ProtocolError(f"{row.name} was answered with {type(value).__name__}")
