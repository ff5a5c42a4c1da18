"""Defines the format of a backup file, with a writer and a reader.

A file begins with the line "taskq backup" and a 2-byte format version. A sequence of records
follows. Each record has these fields, and all numbers are big-endian:

    kind        1 byte
    size        4 bytes, the length of the body
    checksum    4 bytes, the CRC-32 of kind, size and body
    body

There are three kinds of record:

- H, the *head*, comes first. It describes the backup in human-readable JSON.
- C is a *chunk* of the cluster's state, as key-value pairs (see `taskq/primitives/pairs.py`).
- E, the *end*, comes last. It holds the number of chunks (8 bytes), their total size (8 bytes), and
  the SHA-256 of everything before this record (32 bytes).

Each record is verified as it is read. Only the end record proves that the file is complete.
"""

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

HEAD = b"H"
CHUNK = b"C"
END = b"E"
# The lowest valid `BackupHead.index`. Even a new cluster's Raft log has reached this index.
INDEX_MIN = 2
# The size limit of a record. It is generous because a pair is never split between chunks, and one
# pair can be as large as the largest request.
BODY_SIZE_MAX = 32 * 1024 * 1024

# The header of a record: kind, size and checksum.
RECORD = struct.Struct(">cII")
# The body of the end record: number of chunks, their total size, and SHA-256.
_ENDING = struct.Struct(">QQ32s")
END_SIZE = RECORD.size + _ENDING.size


class NotWhole(ValueError):
    """The file is incomplete or was changed. The message says where."""


@dataclass(frozen=True)
class BackupHead:
    """Describes a backup. Most fields are copied from the node's `BackupBegun` reply."""

    cluster_id: str
    node_id: str
    server_version: str
    # The index of the last Raft log entry that the state includes.
    index: int
    # The Raft terms of the entries at `index - 1` and `index`.
    terms: tuple[int, int]
    # The checksum by which nodes compare their states at `index`.
    digest: int
    # The version of the format of the key-value pairs.
    record_format: int
    member_count: int
    # Whether the backup was taken without contacting the leader. If so, the most recently
    # acknowledged tasks may be missing.
    stale: bool
    # When the backup was taken, in Unix milliseconds by the client's clock.
    wall_ms: int


class BackupWriter:
    """Writes a backup to a sink, such as a file or an S3 upload.

    Use it as a context manager, and call `begin`, `add` and `finish`. If the block ends before
    `finish` has succeeded, the partial backup is removed. The methods raise OSError or StoreError.
    """

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._sha = hashlib.sha256()
        self._chunk_count = 0
        self._chunks_size = 0
        # The number of bytes written so far.
        self.size = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._sink.close()

    def begin(self, head: BackupHead, size: int = 0) -> None:
        """Writes the head. `size` is an estimate of how many bytes will follow."""
        self._sink.expect(size)
        self._write(START)
        self._record(HEAD, json.dumps(asdict(head), indent=1).encode() + b"\n")

    def add(self, chunk: bytes) -> None:
        """Writes a chunk."""
        self._chunk_count += 1
        self._chunks_size += len(chunk)
        self._record(CHUNK, chunk)

    def finish(self) -> str:
        """Writes the end record, and stores the backup durably under its final name.

        Returns the SHA-256 of the whole file in hex. Raises FileExistsError if a file with this
        name was created in the meantime.
        """
        self._record(END, _ENDING.pack(self._chunk_count, self._chunks_size, self._sha.digest()))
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
    """Reads and verifies a backup. The constructor reads `head`, and `chunks` reads the rest.

    Raises NotWhole if the file is not a backup, is truncated or damaged, or has a newer format.
    Raises OSError if it cannot be read.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._sha = hashlib.sha256()
        # The number of bytes read so far.
        self.size = 0
        # The SHA-256 of the whole file in hex. It is empty until the end has been verified.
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
        """Yields all chunks in order.

        The backup is known to be complete only when the iteration has ended without an error.
        """
        count = 0
        size = 0
        while True:
            digest_so_far = self._sha.digest()
            offset = self.size
            kind, body = self._record()
            if kind == END:
                break
            if kind != CHUNK or not body:
                raise NotWhole(f"there is an unexpected record {kind!r} at byte {offset}")
            count += 1
            size += len(body)
            yield body
        if decode_end(body) != (count, size, digest_so_far):
            raise NotWhole("the checksums at the end do not match the file")
        if self._file.read(1):
            raise NotWhole(f"there is more data after the end, at byte {self.size}")
        self.sha256 = self._sha.hexdigest()

    def _record(self) -> tuple[bytes, bytes]:
        """Reads and verifies the next record, and returns its kind and body."""
        offset = self.size
        kind, size, crc = RECORD.unpack(self._take(RECORD.size))
        if size > BODY_SIZE_MAX:
            raise NotWhole(f"the record at byte {offset} is damaged")
        body = self._take(size)
        if _checksum(kind, body) != crc:
            raise NotWhole(f"the record at byte {offset} does not match its checksum")
        return kind, body

    def _take(self, size: int) -> bytes:
        """Reads exactly `size` bytes, and adds them to the file's hash."""
        data = self._file.read(size)
        self.size += len(data)
        if len(data) < size:
            raise NotWhole(f"the file is truncated at byte {self.size}")
        self._sha.update(data)
        return data


def is_end(data: bytes) -> bool:
    """Returns whether `data`, the last `END_SIZE` bytes of a file, is a valid end record."""
    body = data[RECORD.size :]
    return len(data) == END_SIZE and data.startswith(pack_record(END, body))


def pack_record(kind: bytes, body: bytes) -> bytes:
    """Returns the header that precedes `body` in a record."""
    return RECORD.pack(kind, len(body), _checksum(kind, body))


def _checksum(kind: bytes, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(struct.pack(">cI", kind, len(body))))


def decode_head(body: bytes) -> BackupHead:
    """Parses the head record, ignoring unknown fields. Raises NotWhole if it is invalid."""
    try:
        data: dict[str, Any] = json.loads(body)
        head = BackupHead(**{field.name: data[field.name] for field in fields(BackupHead)})
    except (ValueError, KeyError, TypeError) as error:
        raise NotWhole(f"the head is unreadable: {error}") from error
    terms = tuple(head.terms)
    if len(terms) != 2 or not 0 <= terms[0] <= terms[1] or head.index < INDEX_MIN:
        raise NotWhole(f"a state at entry {head.index} with terms {terms}")
    return replace(head, terms=terms)


def decode_end(body: bytes) -> tuple[int, int, bytes]:
    """Returns the end record's chunk count, total chunk size and SHA-256. Raises NotWhole."""
    if len(body) != _ENDING.size:
        raise NotWhole(f"an end of {len(body)} bytes")
    count, size, digest = _ENDING.unpack(body)
    return count, size, digest
