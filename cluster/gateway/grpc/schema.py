"""Derives the messages and methods of the gRPC service from the commands in `taskq.registry`.

A command `X` becomes the method `X` with the request message `XRequest`. Replies and fields keep
their names. The number of a field is its position in the command. Fields are only ever added at the
end, so a number never changes its meaning.

`messages.py` builds protobuf classes from this schema, and `docs/generate/proto.py` writes it to
`taskq.proto`.

taskq's commands and replies are named tuples, and a tuple nested in one is called a record. Each
field has a kind, which describes its type and limits. Below, a `row` is the registry's entry for a
command. A row refers to these named tuple classes:

- `row.shape`: the command.
- `row.reply`: the command's reply.
- `row.member`: the answer to one member of a batch, or None if the command is not a batch.
"""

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
# The categories of messages that become methods. The handshake, `Hello`, gets no method, because
# the gateway performs the handshake with the node on behalf of gRPC clients.
SORTS = (Sort.COMMAND, Sort.READ, Sort.CLUSTER)
STATE = "TaskState"
STATE_PREFIX = "TASK_STATE_"


class ProtoField(NamedTuple):
    """A field of a protobuf message."""

    name: str
    number: int
    type: str  # a proto3 scalar type, or the name of a message or enum
    rule: str = ""  # "", "optional", "repeated", or "map" (from strings to `type`)
    oneof: str = ""  # fields with the same oneof exclude each other
    text: str = ""  # the field's comment in `taskq.proto`


class Shape(NamedTuple):
    """The definition of a protobuf message.

    `text` is its comment in `taskq.proto`.
    """

    name: str
    text: str
    fields: tuple[ProtoField, ...]


class Call(NamedTuple):
    """A method of the service, with the names of its request and reply messages."""

    name: str
    request: str
    reply: str
    text: str


PAIR = Shape(
    "NodeAddress",
    "A node and its address.",
    (ProtoField("node_id", 1, "string"), ProtoField("address", 2, "string")),
)

# The messages that exist only for the workers' stream. Some of their fields refer to messages that
# are derived from the registry.
WORK = (
    Shape(
        "WorkBegin",
        "The first message of the stream, which names the worker and its queues.\n"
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
        "A message from a worker. `credits` is how many more tasks the worker can take.",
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
        "The answer to a result, a release or an extension. It has either the task's new state or\n"
        "a refusal. The refusal STALE_TOKEN means that the lease has ended. After any other\n"
        "refusal, the worker still holds the task, and must report it again.",
        (
            ProtoField("task_id", 1, "string"),
            ProtoField("token", 2, "int64"),
            ProtoField("state", 3, STATE, oneof="answer"),
            ProtoField("refusal", 4, "Refusal", oneof="answer"),
        ),
    ),
    Shape(
        "WorkStop",
        "Tells the worker to stop a task. If `lost` is true, the lease has ended, and the result\n"
        "would be refused. Otherwise the task is being cancelled.",
        (
            ProtoField("task_id", 1, "string"),
            ProtoField("token", 2, "int64"),
            ProtoField("lost", 3, "bool"),
        ),
    ),
    Shape(
        "WorkEvent",
        "A message to a worker. `begun` has the worker's id. `stopping` means that an operator\n"
        "has stopped the worker. The worker then gets no more tasks, and the stream ends when its\n"
        "current tasks have finished.",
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
    """Returns the commands that become methods, ordered by their message codes."""
    return tuple(row for _, row in sorted(MESSAGES.items()) if row.sort in SORTS)


def calls() -> list[Call]:
    """Returns every method except the workers' stream, `Work`."""
    methods = []
    for row in rows():
        first_paragraph = _text_of(row.shape).split("\n\n")[0]
        methods.append(Call(row.name, name_of(row.shape), reply_name(row), first_paragraph))
    return methods


def name_of(tuple_class: type) -> str:
    """Returns the protobuf message name for a command, a reply or a nested record.

    Commands get the suffix "Request", because their plain names are used for the methods.
    """
    is_command = tuple_class in MESSAGE_OF
    return f"{tuple_class.__name__}Request" if is_command else tuple_class.__name__


def reply_name(row: Message) -> str:
    """Returns the name of the message that answers a command.

    Each batch command has its own reply message, so that the answers to its members are typed.
    """
    if row.member is not None:
        return f"{row.name}Reply"
    assert row.reply is not None, row
    return row.reply.__name__


@cache
def shapes() -> tuple[Shape, ...]:
    """Returns all messages of the service.

    Nested records come before the messages that contain them.
    """
    messages: dict[str, Shape] = {}
    for row in rows():
        _add(messages, row.shape, is_request=True)
        if row.member is None:
            _add(messages, row.reply, is_request=False)
            continue
        # A batch's reply is a list of answers, each of which is a success or a refusal.
        _add(messages, row.member, is_request=False)
        _add(messages, Refusal, is_request=False)
        answer = Shape(
            f"{row.name}Answer",
            "The answer to one member of the batch.",
            (
                ProtoField("reply", 1, row.member.__name__, oneof="answer"),
                ProtoField("refusal", 2, Refusal.__name__, oneof="answer"),
            ),
        )
        messages[answer.name] = answer
        fields = (ProtoField("answers", 1, answer.name, "repeated"),)
        name = reply_name(row)
        messages[name] = Shape(name, "One answer for each member of the batch, in order.", fields)
    _add(messages, ClaimedTask, is_request=False)
    return (*messages.values(), PAIR, *WORK)


def _add(messages: dict[str, Shape], tuple_class: Any, *, is_request: bool) -> None:
    """Adds the message for `tuple_class` to `messages`, after those for its nested records."""
    name = name_of(tuple_class)
    if name in messages:
        return
    defaults = tuple_class._field_defaults
    fields = []
    for number, (field, kind) in enumerate(kinds_of(tuple_class).items(), start=1):
        if inner := record_in(kind):
            _add(messages, inner, is_request=is_request)
        type_, rule = _type_of(kind)
        # proto3 reads an omitted field as zero unless the field is "optional". A field with a
        # non-zero default must be optional, so that the gateway can tell when to use the default.
        may_be_omitted = is_request and field in defaults
        if may_be_omitted and not rule and defaults[field]:
            rule = "optional"
        fields.append(ProtoField(field, number, type_, rule, text=_note_on(tuple_class, field)))
    messages[name] = Shape(name, _text_of(tuple_class), tuple(fields))


def _type_of(kind: Kind) -> tuple[str, str]:
    """Returns the `type` and the `rule` of the `ProtoField` for a field of this kind."""
    match kind:
        case kinds.Maybe(inner):
            return _type_of(inner)[0], "optional"
        case kinds.NodeAddress():
            return PAIR.name, ""
        # Protobuf cannot nest rules, so a list is supported only if its items have an empty rule.
        case kinds.ListOf(inner) if not _type_of(inner)[1]:
            return _type_of(inner)[0], "repeated"
        case kinds.MapOf():
            return _type_of(kind.value)[0], "map"
        case kinds.Record():
            return name_of(kind.shape), ""
        case kinds.StateNumber():
            return STATE, ""
        case kinds.Int():
            fits_int32 = kind.low >= -INT32_MAX and kind.high <= INT32_MAX
            return ("int32" if fits_int32 else "int64"), ""
        case kinds.Real():
            return "double", ""
        case kinds.Bool():
            return "bool", ""
        case kinds.Text() | kinds.Id():
            return "string", ""
        case kinds.Bytes():
            return "bytes", ""
    raise AssertionError(f"gRPC has no type for {kind}: add one in cluster/gateway/grpc/schema.py")


def _note_on(tuple_class: type, field: str) -> str:
    """Returns the comment for a field in `taskq.proto`."""
    meaning = re.sub(r"\bnil\b", "unset", meaning_of(tuple_class, field))
    is_id = isinstance(core_of(kinds_of(tuple_class)[field]), kinds.Id)
    return f"UUID: {meaning}" if is_id else meaning


def _text_of(tuple_class: type) -> str:
    return inspect.cleandoc(tuple_class.__doc__ or "")


def states() -> dict[str, int]:
    """Returns the values of the task state enum, including the zero that proto3 requires."""
    values = {f"{STATE_PREFIX}UNSPECIFIED": 0}
    for state in TaskState:
        values[f"{STATE_PREFIX}{state.name}"] = state.value
    return values
