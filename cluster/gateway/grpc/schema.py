"""The messages and calls of the gRPC service, made from the registry of commands. Pure.

A command `X` becomes the call `X` with the message `XRequest`; replies keep their names. Each field
has the name of `docs/protocol.md`; its number is its place. Fields are only ever added at the end,
so numbers never change their meaning. `messages.py` makes classes of this, and
`docs/generate/proto.py` writes it down as `taskq.proto`.
"""

from __future__ import annotations

import inspect
import re
from functools import cache
from typing import Any, NamedTuple

from taskq import fields as kinds
from taskq.errors import Refusal
from taskq.fields import Kind, core_of, kinds_of, meaning_of, record_in
from taskq.registry import MESSAGE_OF, MESSAGES, Message, Sort
from taskq.results import ClaimedTask, TaskState

PACKAGE = "taskq.v1"
SERVICE = "Taskq"
INT32_MAX = (1 << 31) - 1
# What clients may ask for. Hello is not among them: the gateway greets.
SORTS = (Sort.COMMAND, Sort.READ, Sort.CLUSTER)
STATE = "TaskState"
STATE_PREFIX = "TASK_STATE_"


class ProtoField(NamedTuple):
    """A field of a message. `type`: a scalar of proto3, or the name of a message or enum. `rule`:
    "", "optional", "repeated", or "map" (from text to `type`). Fields of the same `oneof` exclude
    each other."""

    name: str
    number: int
    type: str
    rule: str = ""
    oneof: str = ""
    text: str = ""


class Shape(NamedTuple):
    """A message, with what is said about it."""

    name: str
    text: str
    fields: tuple[ProtoField, ...]


class Call(NamedTuple):
    """A method of the service: what goes in and what comes out."""

    name: str
    request: str
    reply: str
    text: str


PAIR = Shape(
    "NodeAddress",
    "A node and its address.",
    (ProtoField("node_id", 1, "string"), ProtoField("address", 2, "string")),
)

# The stream of a worker. Its members are messages of the registry, or stand here.
WORK = (
    Shape(
        "WorkBegin",
        "The worker and its queues; the first message of the stream.\n"
        "`concurrency` is only displayed. A task keeps its lease while the stream is open.",
        (
            ProtoField("queues", 1, "string", "repeated"),
            ProtoField("name", 2, "string"),
            ProtoField("concurrency", 3, "int32", "optional"),
            ProtoField("lease_ms", 4, "int64", "optional"),
        ),
    ),
    Shape(
        "WorkRequest",
        "A message from a worker. `credits`: it can take this many more tasks.",
        (
            ProtoField("begin", 1, "WorkBegin", oneof="step"),
            ProtoField("credits", 2, "int32", oneof="step"),
            ProtoField("result", 3, "TaskResultRequest", oneof="step"),
            ProtoField("release", 4, "NackRequest", oneof="step"),
            ProtoField("extend", 5, "ExtendLeaseRequest", oneof="step"),
            ProtoField("pause", 6, "PauseRunRequest", oneof="step"),
            ProtoField("retry", 7, "RetryAfterRequest", oneof="step"),
        ),
    ),
    Shape(
        "WorkAnswer",
        "The answer to a result, a release or an extension: the state of the task after it, or\n"
        "why it was refused. After a refusal with the code STALE_TOKEN the lease has ended. After\n"
        "any other the worker still holds the task, and must report it again.",
        (
            ProtoField("task_id", 1, "string"),
            ProtoField("token", 2, "int64"),
            ProtoField("state", 3, STATE, oneof="answer"),
            ProtoField("refusal", 4, "Refusal", oneof="answer"),
        ),
    ),
    Shape(
        "WorkStop",
        "Stop working on this task: it is being cancelled, or (`lost`) its lease has ended\n"
        "and the result would be refused.",
        (
            ProtoField("task_id", 1, "string"),
            ProtoField("token", 2, "int64"),
            ProtoField("lost", 3, "bool"),
        ),
    ),
    Shape(
        "WorkEvent",
        "A message to a worker. `begun` has the worker's id. `stopping`: an operator has stopped\n"
        "the worker; it gets no more tasks, and the stream ends when it has finished its own.",
        (
            ProtoField("begun", 1, "string", oneof="event"),
            ProtoField("task", 2, "ClaimedTask", oneof="event"),
            ProtoField("stop", 3, "WorkStop", oneof="event"),
            ProtoField("answer", 4, "WorkAnswer", oneof="event"),
            ProtoField("stopping", 5, "bool", oneof="event"),
        ),
    ),
)
WORK_CALL = Call(
    "Work",
    "WorkRequest",
    "WorkEvent",
    "A worker's stream: it sends credits and results, and receives tasks and cancellations. Tasks\n"
    "that it still holds when the stream ends are released.",
)


@cache
def rows() -> tuple[Message, ...]:
    """The commands that are calls, in the order of their codes."""
    return tuple(row for _, row in sorted(MESSAGES.items()) if row.sort in SORTS)


def calls() -> list[Call]:
    """Every call but `Work`."""
    return [
        Call(row.name, name_of(row.shape), reply_name(row), _text_of(row.shape).split("\n\n")[0])
        for row in rows()
    ]


def name_of(shape: type) -> str:
    """The message for a command or a record. Calls have the plain names of the commands."""
    return f"{shape.__name__}Request" if shape in MESSAGE_OF else shape.__name__


def reply_name(row: Message) -> str:
    """The message that answers a command. A batch has one of its own, which names its members."""
    if row.member is not None:
        return f"{row.name}Reply"
    assert row.reply is not None, row
    return row.reply.__name__


@cache
def shapes() -> tuple[Shape, ...]:
    """Every message, each behind those that it is made of."""
    found: dict[str, Shape] = {}
    for row in rows():
        _add(found, row.shape, is_request=True)
        if row.member is None:
            _add(found, row.reply, is_request=False)
            continue
        _add(found, row.member, is_request=False)
        _add(found, Refusal, is_request=False)
        answer = Shape(
            f"{row.name}Answer",
            "The answer to one member of the batch.",
            (
                ProtoField("reply", 1, row.member.__name__, oneof="answer"),
                ProtoField("refusal", 2, Refusal.__name__, oneof="answer"),
            ),
        )
        found[answer.name] = answer
        fields = (ProtoField("answers", 1, answer.name, "repeated"),)
        name = reply_name(row)
        found[name] = Shape(name, "One answer for each member of the batch, in order.", fields)
    _add(found, ClaimedTask, is_request=False)
    return (*found.values(), PAIR, *WORK)


def _add(found: dict[str, Shape], shape: Any, *, is_request: bool) -> None:
    name = name_of(shape)
    if name in found:
        return
    defaults = shape._field_defaults
    fields = []
    for number, (field, kind) in enumerate(kinds_of(shape).items(), start=1):
        if inner := record_in(kind):
            _add(found, inner, is_request=is_request)
        type_, rule = _type_of(kind)
        # Without presence nobody could tell "not said" from zero, which is another value here.
        if is_request and field in defaults and not rule and defaults[field]:
            rule = "optional"
        fields.append(ProtoField(field, number, type_, rule, text=_note_on(shape, field)))
    found[name] = Shape(name, _text_of(shape), tuple(fields))


def _type_of(kind: Kind) -> tuple[str, str]:
    """Type and rule of a field."""
    match kind:
        case kinds.Maybe(inner):
            return _type_of(inner)[0], "optional"
        case kinds.NodeAddress():
            return PAIR.name, ""
        case kinds.ListOf(inner) if not _type_of(inner)[1]:
            return _type_of(inner)[0], "repeated"
        case kinds.MapOf():
            return _type_of(kind.value)[0], "map"
        case kinds.Record():
            return name_of(kind.shape), ""
        case kinds.StateNumber():
            return STATE, ""
        case kinds.Int():
            return ("int32" if kind.low >= -INT32_MAX and kind.high <= INT32_MAX else "int64"), ""
        case kinds.Real():
            return "double", ""
        case kinds.Bool():
            return "bool", ""
        case kinds.Text() | kinds.Id():
            return "string", ""
        case kinds.Bytes():
            return "bytes", ""
    raise AssertionError(f"gRPC has no type for {kind}: add one in cluster/gateway/grpc/schema.py")


def _note_on(shape: type, field: str) -> str:
    meaning = re.sub(r"\bnil\b", "unset", meaning_of(shape, field))
    return f"UUID: {meaning}" if isinstance(core_of(kinds_of(shape)[field]), kinds.Id) else meaning


def _text_of(shape: type) -> str:
    return inspect.cleandoc(shape.__doc__ or "")


def states() -> dict[str, int]:
    """The values of the enum of task states. proto3 wants a zero: a state that is not known."""
    return {f"{STATE_PREFIX}UNSPECIFIED": 0} | {
        f"{STATE_PREFIX}{one.name}": one.value for one in TaskState
    }
