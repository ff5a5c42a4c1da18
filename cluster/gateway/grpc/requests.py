"""Reads and decodes the messages of a gRPC call, with limits on time and memory.

grpcio limits the size of a message, even after decompression. But the decoded message can be far
larger. For example, an empty task takes two bytes on the wire, but decodes to a whole object. This
module therefore counts the values in a large message before decoding it.
"""

import asyncio
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError

from cluster.gateway.grpc.statuses import CallContext
from taskq.errors import ErrorCode, InvalidRequest, RequestRefused
from taskq.limits import BATCH_COUNT_MAX, HEADER_COUNT_MAX, TERM_COUNT_MAX

# The maximum number of values in one message. It is enough for the largest batch of tasks. Each
# task may have 32 fields, plus the maximum number of headers and of terms. A term is an additional
# option of a task, such as a webhook URL.
VALUE_COUNT_MAX = BATCH_COUNT_MAX * (32 + HEADER_COUNT_MAX + TERM_COUNT_MAX)
# A message of up to this many bytes is decoded without counting. Each value takes at least one
# byte, so such a message stays well below `VALUE_COUNT_MAX`.
_UNCOUNTED_SIZE_MAX = VALUE_COUNT_MAX // 4

# Protobuf's wire types.
_VARINT = 0
_DELIMITED = 2
# Wire type -> size in bytes, for the types that have a fixed size.
_FIXED_SIZES = {1: 8, 5: 4}
_VARINT_SIZE_MAX = 10
# A packed list stores many numbers in one length-delimited value. These types cannot be packed.
_UNPACKED = (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_MESSAGE)


async def next_message(context: CallContext) -> bytes | None:
    """Returns the next encoded message of a call, or None after the last message."""
    data: object = await context.read()
    return data if isinstance(data, bytes) else None


async def first_message(context: CallContext, secs: float) -> bytes:
    """Returns the first encoded message of a call.

    Raises RequestRefused if no message arrives within `secs` seconds.
    """
    try:
        async with asyncio.timeout(secs):
            data = await next_message(context)
    except TimeoutError:
        text = f"the request did not arrive within {secs:g} s (api.request_timeout_secs)"
        raise RequestRefused(ErrorCode.DEADLINE_EXCEEDED, text) from None
    if data is None:
        raise InvalidRequest(ErrorCode.INVALID_REQUEST, "the call has no message")
    return data


def decode(message_class: Any, data: bytes) -> Any:
    """Decodes `data` as a `message_class`.

    Raises InvalidRequest if the message is malformed or has too many values.
    """
    try:
        budget = VALUE_COUNT_MAX
        if len(data) > _UNCOUNTED_SIZE_MAX:
            budget = _subtract_values(message_class.DESCRIPTOR, memoryview(data), budget)
        if budget < 0:
            text = f"the message has more than {VALUE_COUNT_MAX} values"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)
        return message_class.FromString(data)
    except DecodeError, IndexError:
        text = f"the message is not a valid {message_class.DESCRIPTOR.full_name}"
        raise InvalidRequest(ErrorCode.INVALID_REQUEST, text) from None


def _subtract_values(descriptor: Descriptor, data: memoryview, budget: int) -> int:
    """Subtracts the number of values in an encoded message from `budget`, and returns the rest.

    Counting stops as soon as the budget is negative. The recursion is bounded, because no message
    of the schema contains itself. Raises DecodeError or IndexError for malformed data.
    """
    nested, packed = _layout(descriptor)
    offset = 0
    end = len(data)
    while offset < end and budget >= 0:
        budget -= 1
        tag, offset = _varint(data, offset)
        # A tag is the field's number, followed by three bits for the wire type.
        number = tag >> 3
        wire_type = tag & 7
        if wire_type == _VARINT:
            _, offset = _varint(data, offset)
        elif wire_type == _DELIMITED:
            size, offset = _varint(data, offset)
            if number in nested:
                budget = _subtract_values(nested[number], data[offset : offset + size], budget)
            elif number in packed:
                budget -= size // _VARINT_SIZE_MAX  # a lower bound for the number of items
            offset += size
        elif wire_type in _FIXED_SIZES:
            offset += _FIXED_SIZES[wire_type]
        else:
            raise DecodeError
    return budget


@cache
def _layout(descriptor: Descriptor) -> tuple[dict[int, Descriptor], set[int]]:
    """Returns the fields that hold nested messages, and the fields that may be packed lists.

    Fields are identified by their numbers. Map entries are not treated as nested messages, so each
    entry counts as one value.
    """
    nested = {
        field.number: field.message_type
        for field in descriptor.fields
        if field.message_type is not None and not field.message_type.GetOptions().map_entry
    }
    packed = {field.number for field in descriptor.fields if field.type not in _UNPACKED}
    return nested, packed


def _varint(data: memoryview, offset: int) -> tuple[int, int]:
    """Decodes the varint at `offset`, and returns its value and the offset after it.

    Each byte holds seven bits of the value. Its highest bit is set if another byte follows.
    """
    value = data[offset]
    if value < 0x80:
        return value, offset + 1
    value &= 0x7F
    for length in range(1, _VARINT_SIZE_MAX):
        byte = data[offset + length]
        value |= (byte & 0x7F) << (7 * length)
        if byte < 0x80:
            return value, offset + length + 1
    raise DecodeError
