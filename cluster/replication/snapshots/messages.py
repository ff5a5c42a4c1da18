"""Defines the messages with which a leader transfers a snapshot of its state to a follower.

A message is a msgpack array with the number of its kind, followed by its fields. Decoding checks
the type and the range of every field.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

import msgpack

from taskq.limits import FRAME_SIZE_MAX, MIB

# The format version of the chunks. A receiver refuses a `Begin` with an unknown format. For that to
# work, the layout of `Begin` itself must never change.
FORMAT = 1
# Records are never split, so a chunk can exceed its target size by one record. The largest record
# is about as large as a client's frame.
CHUNK_SIZE_MAX = FRAME_SIZE_MAX + MIB
NUMBER_MAX = 2**63 - 1
CRC_MAX = 2**32 - 1


class Why(IntEnum):
    """The reasons why a transfer can stop. The numbers are sent, and must never be reused."""

    NOT_NEEDED = 1  # the receiver has already applied all entries that the snapshot includes
    OTHER_TERM = 2  # the receiver's Raft term differs from the transfer's
    OUT_OF_ORDER = 3  # the transfer is not known, or a chunk is missing or unexpected
    MALFORMED = 4  # the chunks are invalid, or their checksum is wrong
    DISK = 5  # the receiver's disk failed
    OTHER_FORMAT = 6  # the receiver does not know the format of the chunks
    ENDED = 7  # the sender does not lead any more, closes, or cannot read its state
    LOST = 8  # a connection between the two was lost
    STALLED = 9  # there was no progress for too long


class Stream(NamedTuple):
    """Identifies a transfer. Later transfers compare as greater."""

    term: int
    number: int


@dataclass(frozen=True, slots=True)
class Begin:
    """Starts the transfer of a snapshot that includes the log entries up to `index`."""

    stream: Stream
    format: int
    index: int
    terms: tuple[int, int]  # the terms of the entries at `index - 1` and `index`
    # CRC-32 of everything that the entries up to `index` wrote (rule A14 in `cluster/DESIGN.md`).
    digest: int


@dataclass(frozen=True, slots=True)
class Chunk:
    """Carries some of the snapshot's key-value pairs. `sequence` counts from 0."""

    stream: Stream
    sequence: int
    data: bytes


@dataclass(frozen=True, slots=True)
class End:
    """Reports that all `count` chunks were sent. `crc` is the CRC-32 of their data."""

    stream: Stream
    count: int
    crc: int


@dataclass(frozen=True, slots=True)
class Taken:
    """Acknowledges that the follower has written the chunk `sequence`."""

    stream: Stream
    sequence: int


@dataclass(frozen=True, slots=True)
class Installed:
    """Reports that the follower has installed the snapshot as its state."""

    stream: Stream
    index: int


@dataclass(frozen=True, slots=True)
class Stop:
    """Aborts a transfer. Either side may send it."""

    stream: Stream
    why: Why
    applied: int  # the follower's last applied index, or 0 in a message from the leader


Message = Begin | Chunk | End | Taken | Installed | Stop


def _parse_count(value: object) -> int:
    if type(value) is not int or not 0 <= value <= NUMBER_MAX:
        raise ValueError("not a count")
    return value


def _parse_positive(value: object) -> int:
    if type(value) is not int or not 1 <= value <= NUMBER_MAX:
        raise ValueError("not a positive number")
    return value


def _parse_crc(value: object) -> int:
    checksum = _parse_count(value)
    if checksum > CRC_MAX:
        raise ValueError("not a CRC-32")
    return checksum


def _parse_stream(value: object) -> Stream:
    if type(value) is not list or len(value) != 2:
        raise ValueError("not a stream")
    return Stream(_parse_positive(value[0]), _parse_positive(value[1]))


def _parse_terms(value: object) -> tuple[int, int]:
    if (
        type(value) is not list
        or len(value) != 2
        or _parse_count(value[0]) > _parse_count(value[1])
    ):
        raise ValueError("not two terms in order")
    return value[0], value[1]


def _parse_data(value: object) -> bytes:
    if type(value) is not bytes or not 1 <= len(value) <= CHUNK_SIZE_MAX:
        raise ValueError("not the bytes of a chunk")
    return value


def _parse_reason(value: object) -> Why:
    return Why(_parse_count(value))


# Each message class, with a parser for each of its fields. A class's position, counted from 1, is
# its number on the wire, so the order must never change.
_KINDS: tuple[tuple[type[Message], tuple[Callable[[object], object], ...]], ...] = (
    (Begin, (_parse_stream, _parse_positive, _parse_positive, _parse_terms, _parse_crc)),
    (Chunk, (_parse_stream, _parse_count, _parse_data)),
    (End, (_parse_stream, _parse_count, _parse_crc)),
    (Taken, (_parse_stream, _parse_count)),
    (Installed, (_parse_stream, _parse_positive)),
    (Stop, (_parse_stream, _parse_reason, _parse_count)),
)
_NUMBERS = {message: number for number, (message, _) in enumerate(_KINDS, 1)}
_FIELD_COUNT_MAX = 6  # the longest array: the kind, and the five fields of `Begin`


def encode(message: Message) -> bytes:
    """Encodes a message for sending."""
    fields = (getattr(message, name) for name in message.__match_args__)
    packed: bytes = msgpack.packb((_NUMBERS[type(message)], *fields))
    return packed


def decode(data: bytes) -> Message:
    """Decodes a message. Raises `ValueError` if `data` is not a valid message."""
    try:
        value = msgpack.unpackb(
            data,
            max_array_len=_FIELD_COUNT_MAX,
            max_bin_len=CHUNK_SIZE_MAX,
            max_str_len=0,
            max_map_len=0,
            max_ext_len=0,
        )
    except ValueError:
        raise
    except Exception as error:  # msgpack has exceptions of its own
        raise ValueError(f"not msgpack: {error!r}") from error
    if type(value) is not list or not value:
        raise ValueError("not a snapshot message")
    kind, *fields = value
    if not 1 <= _parse_count(kind) <= len(_KINDS):
        raise ValueError("not a snapshot message")
    message_class, parsers = _KINDS[kind - 1]
    if len(fields) != len(parsers):
        raise ValueError(f"{len(fields)} fields instead of {len(parsers)}")
    construct: Callable[..., Message] = message_class
    return construct(*(parse(field) for parse, field in zip(parsers, fields, strict=True)))
