"""Reads the messages of a call, within bounds of time and memory.

The library bounds the size of a message, also after decompression. That does not bound its decoded
form: two bytes can stand for a whole task. So the values of a large message are counted first.
"""

from __future__ import annotations

import asyncio
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError

from cluster.gateway.grpc.statuses import CallContext
from taskq.errors import ErrorCode, InvalidRequest, RequestRefused
from taskq.limits import BATCH_COUNT_MAX, HEADER_COUNT_MAX, TERM_COUNT_MAX

# A full batch of tasks, each with all fields, headers and terms.
VALUE_COUNT_MAX = BATCH_COUNT_MAX * (32 + HEADER_COUNT_MAX + TERM_COUNT_MAX)

# Wire types of protobuf, and the sizes of those that have a fixed one.
_VARINT, _DELIMITED = 0, 2
_FIXED_SIZES = {1: 8, 5: 4}
_VARINT_SIZE_MAX = 10
_UNPACKED = (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_MESSAGE)


async def next_message(context: CallContext) -> bytes | None:
    """The next message of a call, still encoded; None after the last one."""
    data: object = await context.read()
    return data if isinstance(data, bytes) else None


async def first_message(context: CallContext, secs: float) -> bytes:
    """The first message of a call. Raises RequestRefused."""
    try:
        async with asyncio.timeout(secs):
            data = await next_message(context)
    except TimeoutError:
        text = f"the request did not arrive within {secs:g} s (api.request_timeout_secs)"
        raise RequestRefused(ErrorCode.DEADLINE_EXCEEDED, text) from None
    if data is None:
        raise InvalidRequest(ErrorCode.INVALID_REQUEST, "the call has no message")
    return data


def decode(kind: Any, data: bytes) -> Any:
    """The message of the class `kind` in `data`. Raises InvalidRequest."""
    try:
        # A value takes at least two bytes, or one in a packed list.
        is_large = len(data) > VALUE_COUNT_MAX // 4
        if is_large and _count(kind.DESCRIPTOR, memoryview(data), VALUE_COUNT_MAX) < 0:
            text = f"the message has more than {VALUE_COUNT_MAX} values"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)
        return kind.FromString(data)
    except (DecodeError, IndexError):
        text = f"the message is not a valid {kind.DESCRIPTOR.full_name}"
        raise InvalidRequest(ErrorCode.INVALID_REQUEST, text) from None


def _count(descriptor: Descriptor, data: memoryview, left: int) -> int:
    """Subtracts the values in a message from `left`, and stops below zero. No message of the schema
    contains itself, which bounds the depth. Raises DecodeError or IndexError."""
    nested, packed = _layout(descriptor)
    at, end = 0, len(data)
    while at < end and left >= 0:
        left -= 1
        tag, at = _varint(data, at)
        number, wire_type = tag >> 3, tag & 7
        if wire_type == _VARINT:
            _, at = _varint(data, at)
        elif wire_type == _DELIMITED:
            size, at = _varint(data, at)
            if number in nested:
                left = _count(nested[number], data[at : at + size], left)
            elif number in packed:
                left -= size // _VARINT_SIZE_MAX  # at least so many
            at += size
        elif wire_type in _FIXED_SIZES:
            at += _FIXED_SIZES[wire_type]
        else:
            raise DecodeError
    return left


@cache
def _layout(descriptor: Descriptor) -> tuple[dict[int, Descriptor], set[int]]:
    """By number: the fields that hold messages, and those that may hold packed numbers. An entry
    of a map counts as one value."""
    nested = {
        field.number: field.message_type
        for field in descriptor.fields
        if field.message_type is not None and not field.message_type.GetOptions().map_entry
    }
    return nested, {field.number for field in descriptor.fields if field.type not in _UNPACKED}


def _varint(data: memoryview, at: int) -> tuple[int, int]:
    """The number at a place, and the place behind it."""
    value = data[at]
    if value < 0x80:
        return value, at + 1
    value &= 0x7F
    for length in range(1, _VARINT_SIZE_MAX):
        byte = data[at + length]
        value |= (byte & 0x7F) << (7 * length)
        if byte < 0x80:
            return value, at + length + 1
    raise DecodeError
