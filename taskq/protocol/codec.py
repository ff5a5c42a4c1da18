"""Encodes messages as frames, and decodes and validates received frames.

A frame has a type and a payload. The payload is a msgpack array that begins with the format
version, which is 1:

    request   [1, request id, deadline_ms, fields]     type: the message's code
    reply     [1, request id, fields]                  type: code | 0x80
    refusal   [1, request id, fields of Refusal]       type: 0xFF
    push      [1, fields]                              type: the message's code

A *refusal* is an error reply. A *push* is a message that a node sends without a request.

`deadline_ms` is how long the sender waits for the reply, and 0 selects the default. The client
chooses each request id from 1 to 2^63-1. No two of its unanswered requests may have the same id.

The codes and fields of all messages come from `taskq.registry`. This module performs no I/O.
"""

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
from taskq.protocol.undecodable import UndecodableRequest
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

# These constants let a node replace the request id in an encoded reply that it forwards. A reply
# begins with 0x93, which is msgpack's marker for an array of three, and the format version.
_REPLY_HEAD = bytes((0x93, FORMAT))
# msgpack encodes an integer below 0x80 as a single byte. A larger integer has one of the markers
# 0xCC to 0xCF, followed by 1, 2, 4 or 8 bytes respectively.
_UINT8_MARKER = 0xCC
_SMALL_IDS = [bytes((number,)) for number in range(0x80)]

# The messages that clients may send, by code. Filtering them here saves a check per request.
_REQUESTS = {
    code: message
    for code, message in MESSAGES.items()
    if message.sort not in (Sort.INTERNAL, Sort.PUSH)
}
_PUSHES = {code: message for code, message in MESSAGES.items() if message.sort is Sort.PUSH}
# A `SubmitTask` begins with its id, queue, name and payload. All later fields are options.
_OPTIONS_START: Final[int] = SHORT_COUNT
_DEFAULT_OPTIONS: Final = SubmitTask(None, "")[_OPTIONS_START:]

# A decoded request takes more memory than its encoded form. For example, an empty header grows from
# 2 bytes to 200. This overhead is added to the size of a request, so that a node's limit on bytes
# in flight really limits its memory. The following constants estimate the overhead in bytes.
#
# An item of a batch needs a list, some integers and an entry in the reply.
MEMBER_COST = 256
# A header needs two strings and a dictionary entry.
HEADER_COST = 256
# A lease token needs an integer and a list entry.
TOKEN_COST = 48
# A task id needs a bytes object and a list entry.
ID_COST = 64
# Each queue of a claim needs a string, and an entry among the claims that wait for that queue.
QUEUE_COST = KIB

_HEADERS_INDEX = SubmitTask._fields.index("headers")


class Request(NamedTuple):
    """A received request that has passed validation."""

    request_id: int
    message: Message  # The registry's entry for this type of request.
    command: Any  # An instance of the message's class.
    deadline_ms: int
    size: int  # The estimated memory use, for the limit on bytes in flight.
    scope: Any = None  # The queues that the sender's API key covers. The node sets this later.
    # Set by a node that retries the request after an attempt with an unknown outcome.
    may_have_run: bool = False


class Rejected(NamedTuple):
    """An invalid request, with the refusal that answers it."""

    request_id: int
    refusal: Refusal


class Reply(NamedTuple):
    """A received reply. `value` is an instance of the request's reply class, or a `Refusal`."""

    request_id: int
    value: Any


class Push(NamedTuple):
    """A message that a node sent without a request."""

    command: Any


def make_pack() -> Pack:
    """Returns a new msgpack encoder. It reuses a buffer, so only one thread may use it."""
    pack: Pack = msgpack.Packer(use_bin_type=True, autoreset=True).pack
    return pack


def encode_request(pack: Pack, command: Any, request_id: int, deadline_ms: int = 0) -> bytes:
    """Returns the frame for a request. Raises ProtocolError if the request is too large."""
    message = MESSAGE_OF[type(command)]
    fields = command
    if message.shape in GROWN:  # The message's class has gained fields since its release.
        fields = _without_unused_new_fields(command)
    if type(command) is SubmitTasks:
        fields = ([_without_default_options(task) for task in command.tasks],)
    return pack_frame(message.code, pack((FORMAT, request_id, deadline_ms, fields)))


def _without_unused_new_fields(command: Any) -> tuple[Any, ...]:
    """Returns a request's fields, omitting newer trailing fields that have their default values.

    Older nodes would refuse the request if it contained those fields.
    """
    count = len(command)
    defaults = command._field_defaults
    original_count = GROWN[type(command)]
    while count > original_count:
        last_name = command._fields[count - 1]
        if command[count - 1] != defaults[last_name]:
            break
        count -= 1
    return tuple(command[:count])


def _without_default_options(task: Any) -> Any:
    """Returns a task of a batch, omitting its options if they all have their default values.

    This saves the leader from validating the options, and every node from decoding them.
    """
    is_plain = type(task) is SubmitTask and task[_OPTIONS_START:] == _DEFAULT_OPTIONS
    return task[:_OPTIONS_START] if is_plain else task


@cache
def _array_count(frame_type: int) -> int:
    """Returns the maximum length of an array in a frame of this type.

    The result is computed on demand, which keeps the import of this module fast.
    """
    message = _REQUESTS.get(frame_type)
    return ARRAY_COUNT_LEAST if message is None else array_count_max(message.shape)


def decode_request(frame_type: int, payload: bytes) -> Request | Rejected:
    """Decodes and validates a request. Returns `Rejected` if the request is invalid.

    Raises ProtocolError if the frame has no valid request id, because it then cannot be answered.
    """
    array_count = _array_count(frame_type)
    try:
        envelope = unpack(payload, array_count, REQUEST_VALUE_COUNT_MAX)
    except ProtocolError as error:
        return _reject_undecodable(frame_type, payload, error)
    if type(envelope) is not list or len(envelope) < 2:
        raise ProtocolError("a request must be an array [format, request id, deadline_ms, fields]")
    version = envelope[0]
    request_id = envelope[1]
    if type(request_id) is not int or not 0 < request_id <= REQUEST_ID_MAX:
        raise ProtocolError("a request id must be an integer from 1 to 2^63-1")
    if version != FORMAT or type(version) is not int:
        text = f"format {shown(version)}; this node reads {FORMAT}"
        return Rejected(request_id, refuse(ErrorCode.UNSUPPORTED_VERSION, text))
    message = _REQUESTS.get(frame_type)
    if message is None:
        return Rejected(
            request_id, refuse(ErrorCode.UNKNOWN_MESSAGE, unknown_type_text(frame_type))
        )
    deadline_ms: Any = envelope[2] if len(envelope) == 4 else None
    if type(deadline_ms) is not int or not 0 <= deadline_ms <= DURATION_MS_MAX:
        text = "expected [format, request id, deadline_ms, fields]"
        return Rejected(request_id, refuse(ErrorCode.INVALID_REQUEST, text))
    try:
        command = message.parse(envelope[3])
    except ValueError as error:
        text = f"{message.name}: {error}"
        return Rejected(request_id, refuse(ErrorCode.INVALID_REQUEST, text))
    size = len(payload)
    estimate_overhead = _OVERHEAD_ESTIMATORS.get(message.shape)
    if estimate_overhead is not None:
        size += estimate_overhead(command)
    # This is twice as fast as calling `Request(...)`.
    return tuple.__new__(Request, (request_id, message, command, deadline_ms, size, None, False))


def _reject_undecodable(frame_type: int, payload: bytes, error: ProtocolError) -> Rejected:
    """Refuses a request on which `unpack` has given up. Raises `error` if it has no valid id."""
    request = UndecodableRequest(payload)
    request_id = request.request_id()
    if type(request_id) is not int or not 0 < request_id <= REQUEST_ID_MAX:
        raise error
    message = _REQUESTS.get(frame_type)
    if message is None:
        refusal = refuse(ErrorCode.UNKNOWN_MESSAGE, unknown_type_text(frame_type))
    else:
        problem = request.problem(message.shape) or str(error)
        refusal = refuse(ErrorCode.INVALID_REQUEST, f"{message.name}: {problem}")
    return Rejected(request_id, refusal)


def encode_reply(pack: Pack, code: int, request_id: int, value: Any) -> bytes:
    """Returns the frame that answers a request of type `code`. `value` may be a `Refusal`."""
    frame_type = REFUSAL_TYPE if type(value) is Refusal else code | REPLY_BIT
    return pack_frame(frame_type, pack((FORMAT, request_id, value)))


def split_reply(payload: bytes) -> tuple[int, bytes]:
    """Splits the payload of a reply into its request id and its body, which stays encoded.

    The payload must come from `encode_reply`, so that the id begins at its third byte.
    """
    marker = payload[2]
    if marker < _UINT8_MARKER:  # A small id has no marker, so this byte is the id itself.
        return marker, payload[3:]
    id_size = 1 << (marker - _UINT8_MARKER)  # 1, 2, 4 or 8
    end = 3 + id_size
    return int.from_bytes(payload[3:end]), payload[end:]


def join_reply(frame_type: int, request_id: int, body: bytes) -> bytes:
    """Returns a reply frame with a new request id, and a body from `split_reply`."""
    return pack_frame(frame_type, _REPLY_HEAD + _pack_id(request_id) + body)


def _pack_id(number: int) -> bytes:
    """Encodes a request id as a msgpack integer."""
    if number < 0x80:
        return _SMALL_IDS[number]
    if number <= 0xFF:
        return b"\xcc" + number.to_bytes(1)
    if number <= 0xFFFF:
        return b"\xcd" + number.to_bytes(2)
    if number <= 0xFFFFFFFF:
        return b"\xce" + number.to_bytes(4)
    return b"\xcf" + number.to_bytes(8)


def decode_refusal(body: bytes) -> Refusal:
    """Decodes a body from `split_reply` as a refusal. Raises ProtocolError if it is invalid."""
    try:
        refusal: Refusal = revive(Refusal, unpack(body))
    except ValueError as error:
        raise ProtocolError(f"a malformed refusal: {error}") from error
    return refusal


def encode_push(pack: Pack, command: Any) -> bytes:
    """Returns the frame for a message that a node sends without a request."""
    return pack_frame(MESSAGE_OF[type(command)].code, pack((FORMAT, command)))


def decode_answer(frame_type: int, payload: bytes) -> Reply | Push:
    """Decodes a frame that a client has received. Raises ProtocolError if it is invalid."""
    envelope = unpack(payload)
    # The type check rejects True and 1.0, which both compare equal to `FORMAT`.
    if (
        type(envelope) is not list
        or not envelope
        or envelope[0] != FORMAT
        or type(envelope[0]) is not int
    ):
        raise ProtocolError(f"a frame of a format other than {FORMAT}")
    try:
        if frame_type & REPLY_BIT:
            return _decode_reply(frame_type, envelope)
        message = _PUSHES.get(frame_type)
        if message is None or len(envelope) != 2:
            raise ProtocolError(
                f"a frame of type {frame_type:#04x} is neither an answer nor a push"
            )
        return Push(message.parse(envelope[1]))
    except ValueError as error:
        raise ProtocolError(f"a frame of type {frame_type:#04x} is malformed: {error}") from error


def _decode_reply(frame_type: int, envelope: list[Any]) -> Reply:
    request_id: Any = envelope[1] if len(envelope) == 3 else None
    if type(request_id) is not int or not 0 <= request_id <= REQUEST_ID_MAX:
        raise ProtocolError("an answer must be an array [format, request id, fields]")
    fields = envelope[2]
    if frame_type == REFUSAL_TYPE:
        return Reply(request_id, revive(Refusal, fields))
    message = _REQUESTS.get(frame_type & ~REPLY_BIT)
    if message is None or message.reply is None:
        raise ProtocolError(f"an answer of type {frame_type:#04x} to a request that does not exist")
    value = revive(message.reply, fields)
    if message.member is not None:  # The request was a batch, with one answer for each item.
        _check_members(message.member, value)
    return tuple.__new__(Reply, (request_id, value))


@cache
def _list_validator(record_class: type) -> Callable[[Any], bool]:
    """Returns a function that tests whether every item of a list is a valid `record_class`."""
    return compile_each(Record(record_class))


def _check_members(success_class: type, batch: BatchReply) -> None:
    """Validates the answers in a batch. Raises ValueError if one is invalid.

    Each answer is a pair `[accepted, fields]`. The fields are those of `success_class` if the item
    was accepted, and those of `Refusal` otherwise. No objects are built from them, because there
    may be thousands of answers, and most are only counted.
    """
    # Fast path: if all items were accepted, a single call validates them.
    successes = [answer[1] for answer in batch.answers if answer[0]]
    if len(successes) == len(batch.answers) and _list_validator(success_class)(successes):
        return
    check_success = compile_check(success_class)
    check_refusal = compile_check(Refusal)
    for position, (accepted, fields) in enumerate(batch.answers):
        check = check_success if accepted else check_refusal
        if check(fields):
            continue
        # A newer node may have sent additional fields. Remove them, and check again.
        shape = success_class if accepted else Refusal
        fields[:] = trimmed(shape, fields)
        if not check(fields):
            raise ValueError(explain(shape, fields, f"answers[{position}]"))


def _overhead_of_submits(command: SubmitTasks | Enqueue) -> int:
    tasks: list[Any] = command.tasks  # Each task is still a plain list of fields.
    header_count = sum([len(task[_HEADERS_INDEX]) for task in tasks if len(task) > _HEADERS_INDEX])
    return MEMBER_COST * len(tasks) + HEADER_COST * header_count


def _overhead_of_enqueue(command: Enqueue) -> int:
    tasks: list[Any] = command.tasks
    option_count = sum([len(terms_in(task)) for task in tasks])
    # Extra options are a map of strings, like headers, so they have the same cost.
    return _overhead_of_submits(command) + HEADER_COST * option_count


def _overhead_of_ids(command: RedriveDead | DeleteDead) -> int:
    return (MEMBER_COST + ID_COST) * len(command.task_ids)


# Functions that estimate the memory overhead, for the requests that can contain many values.
_OVERHEAD_ESTIMATORS: dict[type, Callable[[Any], int]] = {
    SubmitTask: lambda command: HEADER_COST * len(command.headers),
    SubmitTasks: _overhead_of_submits,
    Enqueue: _overhead_of_enqueue,
    TaskResults: lambda command: MEMBER_COST * len(command.outcomes),
    ClaimTask: lambda command: QUEUE_COST * len(command.queues),
    Heartbeat: lambda command: TOKEN_COST * len(command.tokens),
    RedriveDead: _overhead_of_ids,
    DeleteDead: _overhead_of_ids,
}
