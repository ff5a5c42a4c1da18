"""Encodes and decodes the messages with which a follower forwards requests to the leader.

Each message starts with a byte for its kind. The classes below explain the other fields.

    Requests   [1, stream, consumed, dropped, frames of requests]
    Answers    [2, stream, frames of answers]
    Reset      [3, stream]

A *stream* is a sequence of requests from one follower to one leader. It has a random number, so
that messages from an earlier process or connection are never mistaken for current ones.

The frames are those of the client protocol, but the follower assigns its own request ids. An extra
frame of type `SCOPE` limits the requests after it to the queues that match a pattern. An empty
pattern means all queues, which is also the default at the start of each message.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple

from taskq.errors import ProtocolError
from taskq.protocol.frame import Frame, FrameReader, pack_frame

# The first byte of each kind of message.
_REQUESTS = 1
_ANSWERS = 2
_RESET = 3
# The type of a scope frame. No message of the client protocol has this code.
SCOPE = 0
_HEAD = struct.Struct(">BQ")  # kind, stream
_REQUESTS_HEAD = struct.Struct(">BQQI")  # kind, stream, consumed, number of dropped ids
ID_SIZE = 8  # the bytes of one request id in `dropped`

# The maximum size of a message, unless it holds a single larger frame. Raft shares the connection,
# and must not be delayed by long messages.
MESSAGE_SIZE = 1 << 20


class Requests(NamedTuple):
    """A message from a follower with new requests, and with updates on earlier ones."""

    stream: int
    # The total bytes of this stream's answers that the follower has passed to its clients. The
    # leader uses it for flow control.
    consumed: int
    dropped: tuple[int, ...]  # the ids of the requests whose clients have left
    frames: list[Frame]


class Answers(NamedTuple):
    """A message from the leader with answers, each of which carries its request's id."""

    stream: int
    frames: list[Frame]


class Reset(NamedTuple):
    """A message from the leader that ends a stream. Open requests have an unknown outcome."""

    stream: int


def pack_requests(
    stream: int, consumed: int, dropped: Sequence[int], frames: Sequence[bytes]
) -> bytes:
    """Encodes a `Requests` message from already encoded frames."""
    head = _REQUESTS_HEAD.pack(_REQUESTS, stream, consumed, len(dropped))
    return b"".join((head, struct.pack(f">{len(dropped)}Q", *dropped), *frames))


def pack_scope(pattern: str) -> bytes:
    """Encodes the frame that sets the queue pattern for the following requests."""
    return pack_frame(SCOPE, pattern.encode())


def read_scope(payload: bytes) -> str:
    """Returns the queue pattern in a scope frame. Raises `ProtocolError` if it is invalid."""
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        raise ProtocolError("the scope of a key is not a string") from error


def pack_answers(stream: int, frames: Sequence[bytes]) -> bytes:
    """Encodes an `Answers` message from already encoded frames."""
    return b"".join((_HEAD.pack(_ANSWERS, stream), *frames))


def pack_reset(stream: int) -> bytes:
    """Encodes a `Reset` message."""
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
