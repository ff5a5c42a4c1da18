"""The bytes of a backup file.

    "taskq backup\n"  format (2)
    kind (1)  size (4)  CRC-32 of kind, size and body (4)  body        and again, ...

    H  the head, first: JSON, for people, too
    C  a chunk of pairs of the state (`taskq/primitives/pairs.py`)
    E  the end, last: chunks (8), their bytes (8), SHA-256 of everything before this record (32)

Numbers are big-endian. Nothing follows the end: a file that was cut has none.
"""

from __future__ import annotations

import json
import struct
import zlib
from dataclasses import asdict, dataclass, fields, replace
from typing import Any

FORMAT = 1
MAGIC = b"taskq backup\n"
START = MAGIC + struct.pack(">H", FORMAT)

HEAD, CHUNK, END = b"H", b"C", b"E"
# The log of a new cluster ends here: a state cannot be older.
INDEX_MIN = 2
# The largest record: a chunk ends with a whole pair, and a pair may be as large as a frame.
BODY_SIZE_MAX = 32 * 1024 * 1024

RECORD = struct.Struct(">cII")
_ENDING = struct.Struct(">QQ32s")
END_SIZE = RECORD.size + _ENDING.size


class NotWhole(ValueError):
    """The file is incomplete or was changed. The message says where."""


@dataclass(frozen=True)
class Head:
    """Which state a backup holds. `stale`: it was taken without asking the leader, so that the
    latest acknowledged tasks may be missing. `wall_ms`: when it was taken, by the client's clock.
    See `BackupBegun` for the other fields."""

    cluster_id: str
    node_id: str
    server_version: str
    index: int
    terms: tuple[int, int]
    digest: int
    record_format: int
    member_count: int
    stale: bool
    wall_ms: int


def pack_record(kind: bytes, body: bytes) -> bytes:
    """The bytes of a record, except its body."""
    start = struct.pack(">cI", kind, len(body))
    return RECORD.pack(kind, len(body), zlib.crc32(body, zlib.crc32(start)))


def matches(kind: bytes, body: bytes, crc: int) -> bool:
    """Whether a record matches its checksum."""
    return zlib.crc32(body, zlib.crc32(struct.pack(">cI", kind, len(body)))) == crc


def encode_head(head: Head) -> bytes:
    """The body of the head."""
    return json.dumps(asdict(head), indent=1).encode() + b"\n"


def decode_head(body: bytes) -> Head:
    """The head in this body. Fields that this version does not know are ignored. Raises
    NotWhole."""
    try:
        found: dict[str, Any] = json.loads(body)
        head = Head(**{field.name: found[field.name] for field in fields(Head)})
    except (ValueError, KeyError, TypeError) as error:
        raise NotWhole(f"the head is unreadable: {error}") from error
    terms = tuple(head.terms)
    if len(terms) != 2 or not 0 <= terms[0] <= terms[1] or head.index < INDEX_MIN:
        raise NotWhole(f"a state at entry {head.index} with terms {terms}")
    return replace(head, terms=terms)


def encode_end(count: int, size: int, sha256: bytes) -> bytes:
    """The body of the end."""
    return _ENDING.pack(count, size, sha256)


def decode_end(body: bytes) -> tuple[int, int, bytes]:
    """(chunks, their bytes, SHA-256). Raises NotWhole."""
    if len(body) != _ENDING.size:
        raise NotWhole(f"an end of {len(body)} bytes")
    count, size, digest = _ENDING.unpack(body)
    return count, size, digest


def is_end(data: bytes) -> bool:
    """Whether the last `END_SIZE` bytes of a file are its end, so that it was not cut."""
    body = data[RECORD.size :]
    return len(data) == END_SIZE and data.startswith(pack_record(END, body))
