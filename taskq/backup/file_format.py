"""The bytes of a backup file, and the classes that write and read them.

    "taskq backup\n"  format (2)
    kind (1)  size (4)  CRC-32 of kind, size and body (4)  body        and again, ...

    H  the head, first: JSON, for people, too
    C  a chunk of pairs of the state (`taskq/primitives/pairs.py`)
    E  the end, last: chunks (8), their bytes (8), SHA-256 of everything before this record (32)

Numbers are big-endian. Nothing follows the end: a file that was cut has none. So each record is
checked when it is read, but that the file is complete is known only at its end.
"""

from __future__ import annotations

import hashlib
import json
import struct
import zlib
from collections.abc import Iterator
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, BinaryIO, Self

from taskq.backup.store import Sink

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
class BackupHead:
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


class BackupWriter:
    """Writes a backup to a sink. `size`: bytes written so far. Raises OSError and StoreError.

    It is a context manager. The backup gets its name only when `finish` has made it complete and
    durable. Otherwise what was written is removed at the end of the block.
    """

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._sha = hashlib.sha256()
        self._count = self._body_size = 0
        self.size = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._sink.close()

    def begin(self, head: BackupHead, size: int = 0) -> None:
        """Writes the head. `size`: about how many bytes will follow."""
        self._sink.expect(size)
        self._write(START)
        self._record(HEAD, json.dumps(asdict(head), indent=1).encode() + b"\n")

    def add(self, chunk: bytes) -> None:
        """Writes a chunk."""
        self._count += 1
        self._body_size += len(chunk)
        self._record(CHUNK, chunk)

    def finish(self) -> str:
        """Writes the end and gives the backup its name. Returns the SHA-256 of the whole file in
        hex. Raises FileExistsError if a file of this name was made meanwhile."""
        self._record(END, _ENDING.pack(self._count, self._body_size, self._sha.digest()))
        self._sink.commit()
        return self._sha.hexdigest()

    def _record(self, kind: bytes, body: bytes) -> None:
        self._write(pack_record(kind, body))
        self._write(body)

    def _write(self, data: bytes) -> None:
        self._sink.write(data)
        self._sha.update(data)
        self.size += len(data)


class BackupReader:
    """Reads `head` at once, and the rest by `chunks`. `size`: bytes read so far. `sha256`: that of
    the whole file in hex, when its end was reached.

    Raises NotWhole if the file is not a backup, is cut or changed, or has a later format, and
    OSError.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._sha = hashlib.sha256()
        self.size = 0
        self.sha256 = ""
        start = self._take(len(START))
        if not start.startswith(MAGIC):
            raise NotWhole("this is not a taskq backup")
        version = int.from_bytes(start[len(MAGIC) :], "big")
        if version != FORMAT:
            raise NotWhole(
                f"this is a backup of format {version}, and this version reads format {FORMAT}"
            )
        kind, body = self._record()
        if kind != HEAD:
            raise NotWhole(f"the file begins with a record {kind!r} instead of its head")
        self.head: BackupHead = decode_head(body)

    def chunks(self) -> Iterator[bytes]:
        """All chunks, in order. Only when it ends without an error is the backup known to be
        complete.
        """
        count = size = 0
        while True:
            before = self._sha.digest()
            at = self.size
            kind, body = self._record()
            if kind == END:
                break
            if kind != CHUNK or not body:
                raise NotWhole(f"there is an unexpected record {kind!r} at byte {at}")
            count += 1
            size += len(body)
            yield body
        if decode_end(body) != (count, size, before):
            raise NotWhole("the checksums at the end do not match the file")
        if self._file.read(1):
            raise NotWhole(f"there is more data after the end, at byte {self.size}")
        self.sha256 = self._sha.hexdigest()

    def _record(self) -> tuple[bytes, bytes]:
        at = self.size
        kind, size, crc = RECORD.unpack(self._take(RECORD.size))
        if size > BODY_SIZE_MAX:
            raise NotWhole(f"the record at byte {at} is damaged")
        body = self._take(size)
        if _checksum(kind, body) != crc:
            raise NotWhole(f"the record at byte {at} does not match its checksum")
        return kind, body

    def _take(self, size: int) -> bytes:
        data = self._file.read(size)
        self.size += len(data)
        if len(data) < size:
            raise NotWhole(f"the file is truncated at byte {self.size}")
        self._sha.update(data)
        return data


def is_end(data: bytes) -> bool:
    """Whether the last `END_SIZE` bytes of a file are its end, so that it was not cut."""
    body = data[RECORD.size :]
    return len(data) == END_SIZE and data.startswith(pack_record(END, body))


def pack_record(kind: bytes, body: bytes) -> bytes:
    """The bytes of a record, except its body."""
    return RECORD.pack(kind, len(body), _checksum(kind, body))


def _checksum(kind: bytes, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(struct.pack(">cI", kind, len(body))))


def decode_head(body: bytes) -> BackupHead:
    """The head in this body. Fields that this version does not know are ignored. Raises
    NotWhole."""
    try:
        found: dict[str, Any] = json.loads(body)
        head = BackupHead(**{field.name: found[field.name] for field in fields(BackupHead)})
    except (ValueError, KeyError, TypeError) as error:
        raise NotWhole(f"the head is unreadable: {error}") from error
    terms = tuple(head.terms)
    if len(terms) != 2 or not 0 <= terms[0] <= terms[1] or head.index < INDEX_MIN:
        raise NotWhole(f"a state at entry {head.index} with terms {terms}")
    return replace(head, terms=terms)


def decode_end(body: bytes) -> tuple[int, int, bytes]:
    """(chunks, their bytes, SHA-256). Raises NotWhole."""
    if len(body) != _ENDING.size:
        raise NotWhole(f"an end of {len(body)} bytes")
    count, size, digest = _ENDING.unpack(body)
    return count, size, digest
