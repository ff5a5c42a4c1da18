"""The messages between two nodes about requests of clients. Pure.

    Requests   [1, stream, consumed, dropped, frames of requests]
    Answers    [2, stream, frames of answers]
    Reset      [3, stream]    the leader does not know this stream, or has given it up

The follower passes on requests of its clients. It numbers its streams at random and its requests in
order. So nothing from a lost process or connection is mistaken for something of the present one.

`consumed` counts the bytes of all answers of this stream that the follower has handed to its
clients. It bounds the bytes that are between the two nodes. `dropped` has the numbers of requests
whose clients are gone.

The frames are those of the protocol, with the follower's numbers as request ids. A frame of type 0
gives the scope of the requests after it: a pattern of queues, or empty for no limit. A message
begins without a limit.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from taskq.errors import ProtocolError
from taskq.protocol.frame import Frame, FrameReader, pack_frame

_REQUESTS, _ANSWERS, _RESET = 1, 2, 3
# The type of a frame with a scope. No message of the protocol has this code.
SCOPE = 0
_HEAD = struct.Struct(">BQ")
_REQUESTS_HEAD = struct.Struct(">BQQI")
ID_SIZE = 8

# A message has at most this size, except that one larger frame may fill a message alone. Raft uses
# the same connection, and its messages must not wait long behind one of these.
MESSAGE_SIZE = 1 << 20


class Requests(NamedTuple):
    """From a follower to the leader: requests of clients, and what became of earlier ones."""

    stream: int
    consumed: int
    dropped: tuple[int, ...]
    frames: list[Frame]


class Answers(NamedTuple):
    """From the leader to a follower: answers, each with the number of its request."""

    stream: int
    frames: list[Frame]


class Reset(NamedTuple):
    """From the leader: the stream has ended, and the outcome of its open requests is unknown."""

    stream: int


def pack_requests(
    stream: int, consumed: int, dropped: Sequence[int], frames: Sequence[bytes]
) -> bytes:
    """The message with packed frames of requests."""
    head = _REQUESTS_HEAD.pack(_REQUESTS, stream, consumed, len(dropped))
    return b"".join((head, struct.pack(f">{len(dropped)}Q", *dropped), *frames))


def pack_scope(pattern: str) -> bytes:
    """The frame with the scope of the requests after it."""
    return pack_frame(SCOPE, pattern.encode())


def read_scope(payload: bytes) -> str:
    """The pattern in a frame with a scope. Raises ProtocolError."""
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        raise ProtocolError("the scope of a key is not a string") from error


def pack_answers(stream: int, frames: Sequence[bytes]) -> bytes:
    """The message with packed frames of answers."""
    return b"".join((_HEAD.pack(_ANSWERS, stream), *frames))


def pack_reset(stream: int) -> bytes:
    """The message that ends a stream."""
    return _HEAD.pack(_RESET, stream)


def read_message(message: bytes) -> Requests | Answers | Reset:
    """Reads a message. Raises ProtocolError if it is invalid."""
    try:
        kind, stream = _HEAD.unpack_from(message)
        if kind == _ANSWERS:
            return Answers(stream, _frames(message[_HEAD.size :]))
        if kind == _REQUESTS:
            _, stream, consumed, count = _REQUESTS_HEAD.unpack_from(message)
            start = _REQUESTS_HEAD.size
            end = start + ID_SIZE * count
            dropped = struct.unpack(f">{count}Q", message[start:end])
            return Requests(stream, consumed, dropped, _frames(message[end:]))
    except (struct.error, MemoryError, OverflowError) as error:
        raise ProtocolError(f"invalid forwarding message: {error}") from error
    if kind == _RESET and len(message) == _HEAD.size:
        return Reset(stream)
    raise ProtocolError(f"unknown forwarding message: {kind}")


def _frames(data: bytes) -> list[Frame]:
    if not data:
        return []
    reader = FrameReader()
    frames = reader.feed(data)
    if reader.pending:
        raise ProtocolError("a forwarding message is truncated")
    return frames
