"""Joins single requests into a batch, and splits the batch's reply again.

A separate request costs the client and the leader several times as much as a member of a batch. So
a connection joins consecutive submits that are waiting to be sent. It does the same for outcomes,
which are workers' reports on their tasks.

No call is delayed to fill a batch, and the calls stay in order. Each call keeps its own future and
deadline. A retry is always sent alone.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from taskq.client.calls.call import Call
from taskq.commands import Ack, SubmitTask, SubmitTasks, TaskResult, TaskResults
from taskq.errors import ProtocolError, Refusal
from taskq.fields import compile_make
from taskq.limits import KIB
from taskq.messages.flow import Enqueue, NewTask
from taskq.primitives.shaped import shaped
from taskq.results import BatchReply

# The smallest batch. Joining fewer calls would gain little, so they are sent separately. A node's
# metrics then show the same requests that the program has made.
COUNT_MIN = 8
# The largest batch. It is small enough that a node can send the first answers while it is still
# applying the next batch.
COUNT_MAX = 128
# A call whose payload, result and strings exceed this many bytes is sent alone.
SIZE_MAX = 4 * KIB
# A batch has a single deadline, so its calls' deadlines may differ by at most this many seconds.
DEADLINE_SPREAD = 0.05

# The reply to a batch has a list `[ok, fields]` for each member. These are indexes into it.
_OK: Final = 0
_FIELDS: Final = 1

# Maps each command that can be joined to the type of its batch.
_BATCH_OF: dict[type, type] = {
    SubmitTask: SubmitTasks,
    Enqueue: Enqueue,
    TaskResult: TaskResults,
    Ack: TaskResults,
}


def join(waiting: deque[Call]) -> tuple[Any, list[Call]] | None:
    """Builds a batch from the first calls in `waiting`, and removes them from that queue.

    Returns the batch command and its calls, or None if too few calls can be joined.
    """
    if len(waiting) < COUNT_MIN:
        return None
    first = waiting[0]
    batch_type = _BATCH_OF.get(type(first.command))
    if batch_type is None:
        return None
    members: list[Any] = []
    for call in waiting:
        if len(members) == COUNT_MAX or _BATCH_OF.get(type(call.command)) is not batch_type:
            break
        is_retry = call.first_sent is not None
        if is_retry or call.future.done():
            break
        if abs(call.deadline - first.deadline) > DEADLINE_SPREAD:
            break
        fields = _member(call)
        if fields is None:
            break
        members.append(fields)
    if len(members) < COUNT_MIN:
        return None
    return batch_type(members), [waiting.popleft() for _ in members]


def _member(call: Call) -> Sequence[Any] | None:
    """Returns the fields that represent a call in a batch, or None if it must be sent alone.

    A call is sent alone if it is large or invalid. One invalid member would make the node refuse
    the whole batch.
    """
    command = call.command
    if type(command) is Enqueue:
        return _enqueued_task(call)
    if call.row.make(*command) is None:  # A field is invalid.
        return None
    if type(command) is Ack:
        return (*command, True)  # The fields of a `TaskResult` with `ok=True`.
    if type(command) is TaskResult:
        size = len(command.result or b"") + len(command.error)
        return command if size <= SIZE_MAX else None
    return command if _is_small(command) else None


def _enqueued_task(call: Call) -> NewTask | None:
    """Returns the task in an `Enqueue` call, or None if the call must be sent alone.

    `Enqueue` submits a list of tasks. A call is joined only if it has the form that `Client.submit`
    produces: exactly one task, with `atomic=True`.
    """
    tasks, atomic = call.command
    if atomic is not True or type(tasks) is not list or len(tasks) != 1:
        return None
    task = tasks[0]
    if type(task) is not NewTask:
        return None
    validate = compile_make(NewTask)
    if validate(*task) is None:  # A field is invalid.
        return None
    if "notify" in task.terms:
        return None  # A webhook URL that is not allowed would make the node refuse the batch.
    return task if _is_small(task) else None


def _is_small(task: SubmitTask | NewTask) -> bool:
    size = len(task.payload)
    for key, value in task.headers.items():
        size += len(key) + len(value)
    return size <= SIZE_MAX


def split(calls: list[Call], value: Any) -> list[Any]:
    """Splits a node's answer `value` into a reply or refusal for each call of the request.

    Raises ProtocolError if the answer does not match the request.
    """
    row = calls[0].row  # The registry's description of the command.
    reply_type: Any = row.reply
    if type(value) is Refusal:
        return [value] * len(calls)
    if len(calls) == 1 and type(value) is reply_type:
        return [value]
    if len(calls) > 1 and type(value) is BatchReply and len(value.answers) == len(calls):
        field_count = len(reply_type._fields)
        replies: list[Any] = []
        # Below, `shaped(cls, field_count, fields)` is a faster way to call `cls(*fields)`.
        for answer in value.answers:
            if not answer[_OK]:
                replies.append(Refusal(*answer[_FIELDS]))
            elif reply_type is BatchReply:
                # The call was an `Enqueue`, so it expects a `BatchReply` with a single answer.
                replies.append(shaped(BatchReply, 1, ([answer],)))
            else:
                replies.append(shaped(reply_type, field_count, answer[_FIELDS]))
        return replies
    raise ProtocolError(f"{row.name} was answered with {type(value).__name__}")
