"""Decodes msgpack data from an untrusted sender, with limits on memory and time.

Decoding can take far more memory than the data itself. An empty array is one byte on the wire, but
72 bytes in memory. The decoder also allocates an array at its announced length before reading any
items, and arrays can be nested a thousand deep.

The lengths of arrays and maps are therefore always limited. In large payloads, the total number of
values is limited as well.
"""

from typing import Any

import msgpack

from taskq.errors import ProtocolError
from taskq.fields import ListOf, Maybe, Record, kinds_of
from taskq.limits import BATCH_COUNT_MAX, HEARTBEAT_TOKEN_COUNT_MAX, KIB, MIB

# These limits are twice the longest valid array (a heartbeat's tokens) and map (the counts in
# `Stats`). A value that is slightly too long thus reaches validation, whose error names the field.
ARRAY_COUNT_MAX = 2 * HEARTBEAT_TOKEN_COUNT_MAX
MAP_COUNT_MAX = 2 * 100
# The lowest array limit for any message. Even a message without lists needs arrays, because its
# fields are encoded as one.
ARRAY_COUNT_LEAST = 64
# Payloads up to this size are decoded without counting values, and take at most 18 MiB of memory.
# This covers the largest heartbeat reply, which has two lists of 10,000 nine-byte tokens.
PLAIN_SIZE_MAX = 256 * KIB
# In a payload above this size, arrays get the lower limit `LARGE_ARRAY_COUNT_MAX`. Counting values
# is not enough: an array is counted only once it is complete, so deeply nested arrays could
# allocate much memory first.
LONG_ARRAYS_SIZE_MAX = 2 * MIB
# A few messages allow longer arrays. They are refused if they also exceed `LONG_ARRAYS_SIZE_MAX`.
LARGE_ARRAY_COUNT_MAX = 2 * BATCH_COUNT_MAX
# The maximum number of values in a payload. The largest valid payload is a page of 1,000 tasks with
# their attempts and headers, which has fewer than 800,000 values.
VALUE_COUNT_MAX = 1_000_000
# The maximum number of values in a request. The largest valid request has about 46,000: it submits
# 1,000 tasks with 32 headers each. Decoding blocks the node for about 0.25 microseconds per value.
REQUEST_VALUE_COUNT_MAX = 100_000


def _no_extension(code: int, data: bytes) -> Any:
    raise ValueError(f"extension type {code} is not part of the protocol")


def array_count_max(shape: type) -> int:
    """Returns the decoder's array limit for a message class: twice its longest valid list."""
    longest = 0
    kinds = list(kinds_of(shape).values())  # The field types that remain to be visited.
    while kinds:
        kind = kinds.pop()
        if isinstance(kind, Maybe):
            kind = kind.inner
        if isinstance(kind, ListOf):
            longest = max(longest, kind.count_max)
            kinds.append(kind.inner)
        elif isinstance(kind, Record):
            kinds.extend(kinds_of(kind.shape).values())
    return max(2 * longest, ARRAY_COUNT_LEAST)


def unpack(
    payload: bytes, array_count: int = ARRAY_COUNT_MAX, value_count: int | None = None
) -> Any:
    """Decodes one msgpack value.

    `array_count` is the maximum length of an array. `value_count` is the approximate maximum number
    of values in a large payload, and defaults to `VALUE_COUNT_MAX`.

    Raises ProtocolError if the payload is malformed or exceeds a limit.
    """
    try:
        if len(payload) <= PLAIN_SIZE_MAX:
            # `_unpack_counted` repeats these options, because sharing a `partial` is slower.
            return msgpack.unpackb(
                payload,
                raw=False,
                strict_map_key=True,
                ext_hook=_no_extension,
                max_ext_len=0,
                max_map_len=MAP_COUNT_MAX,
                max_array_len=array_count,
            )
        if len(payload) > LONG_ARRAYS_SIZE_MAX:
            array_count = min(array_count, LARGE_ARRAY_COUNT_MAX)
        return _unpack_counted(payload, array_count, value_count or VALUE_COUNT_MAX)
    except (ValueError, TypeError, OverflowError, RecursionError, MemoryError) as error:
        reason = str(error) or type(error).__name__
        raise ProtocolError(f"not a msgpack value of this protocol: {reason}") from error


def _unpack_counted(payload: bytes, array_count: int, value_count: int) -> Any:
    """Decodes a payload. Raises ValueError once it has seen more than `value_count` values."""
    remaining = value_count

    def count(container: Any) -> Any:
        nonlocal remaining
        remaining -= 1 + len(container)  # the container itself, and its items
        if remaining < 0:
            raise ValueError(f"more than {value_count} values")
        return container

    return msgpack.unpackb(
        payload,
        list_hook=count,
        object_hook=count,
        raw=False,
        strict_map_key=True,
        ext_hook=_no_extension,
        max_ext_len=0,
        max_map_len=MAP_COUNT_MAX,
        max_array_len=array_count,
    )
