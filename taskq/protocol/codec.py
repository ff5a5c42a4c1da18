"""Converts messages to payloads and back. Payloads are msgpack arrays that begin with the format.

    request   [1, request id, deadline_ms, fields]     type: the message's code
    reply     [1, request id, fields]                  type: code | 0x80
    refusal   [1, request id, fields of Refusal]       type: 0xFF
    push      [1, fields]                              type: the message's code

Pure; everything is derived from the registry. `deadline_ms`: how long the sender waits; 0 is the
default. The client chooses the request ids: 1..2^63-1, unique among unanswered requests.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple

import msgpack

from taskq.commands import (
    ClaimTask,
    DeleteDead,
    Heartbeat,
    RedriveDead,
    SubmitTask,
    SubmitTasks,
    TaskResults,
)
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.explain import explain, shown
from taskq.fields import SHORT_COUNT, Record, compile_check, compile_each
from taskq.limits import DURATION_MS_MAX, KIB
from taskq.messages.flow import Enqueue, terms_in
from taskq.protocol.frame import pack_frame
from taskq.protocol.revive import revive, trimmed
from taskq.protocol.unpack import (
    ARRAY_COUNT_LEAST,
    REQUEST_VALUE_COUNT_MAX,
    array_count_max,
    unpack,
)
from taskq.registry import GROWN, MESSAGE_OF, MESSAGES, Message, Sort
from taskq.results import BatchReply
from taskq.text.refusal_text import unknown_type_text

FORMAT = 1
REPLY_BIT = 0x80
REFUSAL_TYPE = 0xFF
# The id of an answer that belongs to no request.
NO_REQUEST = 0
REQUEST_ID_MAX = (1 << 63) - 1

Pack = Callable[[Any], bytes]

# An answer is an array of three: the format, the request id, fields. In msgpack, ids below 0x80 are
# one byte; others have 1, 2, 4 or 8 behind a byte that says so.
_REPLY_HEAD = bytes((0x93, FORMAT))
_FIRST_LONG_ID = 0xCC
_SMALL_IDS = [bytes((number,)) for number in range(0x80)]

# By message type, so that the hot path needs one look-up.
_REQUESTS = {
    code: row for code, row in MESSAGES.items() if row.sort not in (Sort.INTERNAL, Sort.PUSH)
}
_PUSHES = {code: row for code, row in MESSAGES.items() if row.sort is Sort.PUSH}
# The options of a submit follow its id, queue, name and payload.
_OPTIONS_AT: Final[int] = SHORT_COUNT
_NO_OPTIONS: Final = SubmitTask(None, "")[_OPTIONS_AT:]

# A decoded request takes more memory than its bytes on the wire. Small values grow most: a header
# of two empty texts is two bytes there and 200 here. This spread is added to the size of a request,
# so that the limit on bytes in flight limits memory.
#
# A member of a batch: its list, its numbers, its place among the answers.
MEMBER_COST = 256
# Two texts and their place in a dictionary.
HEADER_COST = 256
# An integer and its place in a list.
TOKEN_COST = 48
# A task id and its place in a list.
ID_COST = 64
# The text, and the claim's place in the line of those that wait for this queue.
QUEUE_COST = KIB

_HEADERS = SubmitTask._fields.index("headers")


class Request(NamedTuple):
    """A received request. `size`: about how much memory it takes, for the limit on bytes in flight.
    `scope`: the queues that the sender's key covers, set by the node."""

    request_id: int
    message: Message
    command: Any
    deadline_ms: int
    size: int
    scope: Any = None


class Rejected(NamedTuple):
    """An invalid request, with the refusal that answers it."""

    request_id: int
    refusal: Refusal


class Reply(NamedTuple):
    """A received answer: an instance of the message's reply shape, or a `Refusal`."""

    request_id: int
    value: Any


class Push(NamedTuple):
    """A message that a node sent without a request."""

    command: Any


def make_pack() -> Pack:
    """A new packer. Use each packer in one thread only, because all its calls share a buffer."""
    pack: Pack = msgpack.Packer(use_bin_type=True, autoreset=True).pack
    return pack


def encode_request(pack: Pack, command: Any, request_id: int, deadline_ms: int = 0) -> bytes:
    """The frame of a request. Raises ProtocolError if it is too large."""
    row = MESSAGE_OF[type(command)]
    fields = command if row.shape not in GROWN else _said(command)
    if type(command) is SubmitTasks:
        fields = ([_brief(task) for task in command.tasks],)
    return pack_frame(row.code, pack((FORMAT, request_id, deadline_ms, fields)))


def _said(command: Any) -> tuple[Any, ...]:
    """The fields of a request, without newer fields at its end that have their default values."""
    count = len(command)
    defaults = command._field_defaults
    while (
        count > GROWN[type(command)] and command[count - 1] == defaults[command._fields[count - 1]]
    ):
        count -= 1
    return tuple(command[:count])


def _brief(task: Any) -> Any:
    """A submit of a batch, without its options if they are the defaults: the leader would check
    them, and every node unpack them."""
    is_plain = type(task) is SubmitTask and task[_OPTIONS_AT:] == _NO_OPTIONS
    return task[:_OPTIONS_AT] if is_plain else task


@cache
def _array_count(kind: int) -> int:
    """The longest array to take in a frame of this type. Not made for all types at import: short
    commands start sooner so."""
    row = _REQUESTS.get(kind)
    return ARRAY_COUNT_LEAST if row is None else array_count_max(row.shape)


def decode_request(kind: int, payload: bytes) -> Request | Rejected:
    """A request frame, checked field by field.

    Raises ProtocolError if it has no valid request id, because then it cannot be answered.
    """
    array_count = _array_count(kind)
    head = unpack(payload, array_count, REQUEST_VALUE_COUNT_MAX)
    if type(head) is not list or len(head) < 2:
        raise ProtocolError("a request must be an array [format, request id, deadline_ms, fields]")
    version, request_id = head[0], head[1]
    if type(request_id) is not int or not 0 < request_id <= REQUEST_ID_MAX:
        raise ProtocolError("a request id must be an integer from 1 to 2^63-1")
    if version != FORMAT or type(version) is not int:
        text = f"format {shown(version)}; this node reads {FORMAT}"
        return Rejected(request_id, refuse(ErrorCode.UNSUPPORTED_VERSION, text))
    row = _REQUESTS.get(kind)
    if row is None:
        return Rejected(request_id, refuse(ErrorCode.UNKNOWN_MESSAGE, unknown_type_text(kind)))
    if len(head) != 4 or type(head[2]) is not int or not 0 <= head[2] <= DURATION_MS_MAX:
        text = "expected [format, request id, deadline_ms, fields]"
        return Rejected(request_id, refuse(ErrorCode.INVALID_REQUEST, text))
    try:
        command = row.parse(head[3])
    except ValueError as error:
        text = f"{row.name}: {error}"
        return Rejected(request_id, refuse(ErrorCode.INVALID_REQUEST, text))
    spread = _SPREAD.get(row.shape)
    size = len(payload) if spread is None else len(payload) + spread(command)
    # The call of a `NamedTuple` takes twice as long.
    return tuple.__new__(Request, (request_id, row, command, head[2], size, None))


def encode_reply(pack: Pack, code: int, request_id: int, value: Any) -> bytes:
    """The frame that answers a request of type `code`: with a reply or with a `Refusal`."""
    kind = REFUSAL_TYPE if type(value) is Refusal else code | REPLY_BIT
    return pack_frame(kind, pack((FORMAT, request_id, value)))


def split_reply(payload: bytes) -> tuple[int, bytes]:
    """(request id, what follows it) of an answer that was packed by `encode_reply`, undecoded."""
    first = payload[2]
    if first < _FIRST_LONG_ID:
        return first, payload[3:]
    end = 3 + (1 << (first - _FIRST_LONG_ID))
    return int.from_bytes(payload[3:end]), payload[end:]


def join_reply(kind: int, request_id: int, body: bytes) -> bytes:
    """The frame that passes on the result of `split_reply` under another request id."""
    return pack_frame(kind, _REPLY_HEAD + _pack_id(request_id) + body)


def _pack_id(number: int) -> bytes:
    if number < 0x80:
        return _SMALL_IDS[number]
    power = (number > 0xFF) + (number > 0xFFFF) + (number > 0xFFFFFFFF)
    return (_FIRST_LONG_ID + power).to_bytes() + number.to_bytes(1 << power)


def decode_refusal(body: bytes) -> Refusal:
    """The refusal in the body that `split_reply` returned. Raises ProtocolError."""
    try:
        refusal: Refusal = revive(Refusal, unpack(body))
    except ValueError as error:
        raise ProtocolError(f"a malformed refusal: {error}") from error
    return refusal


def encode_push(pack: Pack, command: Any) -> bytes:
    """The frame of a message that answers no request."""
    return pack_frame(MESSAGE_OF[type(command)].code, pack((FORMAT, command)))


def decode_answer(kind: int, payload: bytes) -> Reply | Push:
    """A frame that a client received. Raises ProtocolError."""
    head = unpack(payload)
    if type(head) is not list or not head or head[0] != FORMAT or type(head[0]) is not int:
        raise ProtocolError(f"a frame of a format other than {FORMAT}")
    try:
        if kind & REPLY_BIT:
            return _decode_reply(kind, head)
        row = _PUSHES.get(kind)
        if row is None or len(head) != 2:
            raise ProtocolError(f"a frame of type {kind:#04x} is neither an answer nor a push")
        return Push(row.parse(head[1]))
    except ValueError as error:
        raise ProtocolError(f"a frame of type {kind:#04x} is malformed: {error}") from error


def _decode_reply(kind: int, head: list[Any]) -> Reply:
    if len(head) != 3 or type(head[1]) is not int or not 0 <= head[1] <= REQUEST_ID_MAX:
        raise ProtocolError("an answer must be an array [format, request id, fields]")
    if kind == REFUSAL_TYPE:
        return Reply(head[1], revive(Refusal, head[2]))
    row = _REQUESTS.get(kind & ~REPLY_BIT)
    if row is None or row.reply is None:
        raise ProtocolError(f"an answer of type {kind:#04x} to a request that does not exist")
    value = revive(row.reply, head[2])
    if row.member is not None:
        _check_members(row.member, value)
    return tuple.__new__(Reply, (head[1], value))


@cache
def _each_check(member: type) -> Callable[[Any], bool]:
    return compile_each(Record(member))


def _check_members(member: type, batch: BatchReply) -> None:
    """Checks the answers in a batch. They stay lists: there may be thousands, and most are only
    counted."""
    accepted_ones = [answer[1] for answer in batch.answers if answer[0]]
    if len(accepted_ones) == len(batch.answers) and _each_check(member)(accepted_ones):
        return
    good, bad = compile_check(member), compile_check(Refusal)
    for position, (accepted, fields) in enumerate(batch.answers):
        check = good if accepted else bad
        if check(fields):
            continue
        shape = member if accepted else Refusal
        fields[:] = trimmed(shape, fields)
        if not check(fields):
            raise ValueError(explain(shape, fields, f"answers[{position}]"))


def _spread_of_submits(command: SubmitTasks | Enqueue) -> int:
    tasks: list[Any] = command.tasks  # lists, as they came
    headers = sum([len(task[_HEADERS]) for task in tasks if len(task) > _HEADERS])
    return MEMBER_COST * len(tasks) + HEADER_COST * headers


def _spread_of_enqueued(command: Enqueue) -> int:
    tasks: list[Any] = command.tasks
    return _spread_of_submits(command) + HEADER_COST * sum([len(terms_in(task)) for task in tasks])


def _spread_of_ids(command: RedriveDead | DeleteDead) -> int:
    return (MEMBER_COST + ID_COST) * len(command.task_ids)


# Estimates the spread of those messages whose fields may be many.
_SPREAD: dict[type, Callable[[Any], int]] = {
    SubmitTask: lambda command: HEADER_COST * len(command.headers),
    SubmitTasks: _spread_of_submits,
    Enqueue: _spread_of_enqueued,
    TaskResults: lambda command: MEMBER_COST * len(command.outcomes),
    ClaimTask: lambda command: QUEUE_COST * len(command.queues),
    Heartbeat: lambda command: TOKEN_COST * len(command.tokens),
    RedriveDead: _spread_of_ids,
    DeleteDead: _spread_of_ids,
}
