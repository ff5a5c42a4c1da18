"""Reads LevelDB's record format (write-ahead files and manifests) to check it.

A file is a sequence of 32 KiB blocks. A record is one FULL fragment, or FIRST, MIDDLE..., LAST. A
fragment is crc32c (masked, 4 bytes), length (2 bytes), type (1 byte), data. Source: LevelDB's
`doc/log_format.md`. Every record of a write-ahead file is one write batch: sequence number (8
bytes), count (4 bytes), then the changes. Sequence numbers have no gaps: every batch begins where
the one before it ended.

LevelDB's own reader skips unreadable records, or takes them for the end of the file. This reader
stops at the first bad byte, tells its offset, and checks whether any later record is readable.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import google_crc32c

BLOCK_SIZE = 32 * 1024
HEAD_SIZE = 7
BATCH_HEAD_SIZE = 12
FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4
_HEAD = struct.Struct("<IHB")
_BATCH_HEAD = struct.Struct("<QI")
_START = re.compile(rb"[\x01\x02]")


@dataclass(frozen=True, slots=True)
class Record:
    """One whole record: the offset of its first fragment, and its data."""

    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Scan:
    """The result for one write-ahead file."""

    path: Path
    size: int
    # Whole records before the first bad one.
    count: int
    # The sequence numbers of these records, without `next_sequence`. None without records.
    first_sequence: int | None
    next_sequence: int | None
    # The number of good bytes.
    end: int
    # Offset of the first bad record; None if all are good.
    bad: int | None
    # A record that was written after the bad one is readable.
    later_survives: bool


def masked_crc(data: bytes) -> int:
    """LevelDB's masked crc32c of `data`."""
    crc: int = google_crc32c.value(data)
    return (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF


class WalReader:
    """Reads the records in one file's bytes. Afterwards `end` and `bad` have the result."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.end = 0
        self.bad: int | None = None

    def _fragment(self, offset: int) -> tuple[int, bytes] | None:
        """Type and data of the fragment at `offset`; None if it is unreadable."""
        start = offset + HEAD_SIZE
        if start > len(self._data):
            return None
        masked, length, kind = _HEAD.unpack_from(self._data, offset)
        if not FULL <= kind <= LAST or start + length > len(self._data):
            return None
        if offset % BLOCK_SIZE + HEAD_SIZE + length > BLOCK_SIZE:
            return None
        if masked_crc(self._data[offset + 6 : start + length]) != masked:
            return None
        return kind, self._data[start : start + length]

    def records(self, begin: int = 0) -> Iterator[Record]:
        """Every whole record from `begin`, the start of a block, up to the first bad byte.

        The rest of a record that began before `begin` is skipped.
        """
        self.bad = None
        offset = start = begin
        passing = begin > 0
        parts: list[bytes] = []
        inside = False
        while True:
            if BLOCK_SIZE - offset % BLOCK_SIZE < HEAD_SIZE:  # too small for a head: padding
                offset += BLOCK_SIZE - offset % BLOCK_SIZE
            if offset >= len(self._data):
                break
            found = self._fragment(offset)
            if found is not None and passing and found[0] in (MIDDLE, LAST):
                offset += HEAD_SIZE + len(found[1])
                continue
            passing = False
            if found is None or (found[0] in (MIDDLE, LAST)) != inside:
                self.bad = start if inside else offset
                return
            kind, part = found
            if not inside:
                start, parts = offset, []
            parts.append(part)
            offset += HEAD_SIZE + len(part)
            inside = kind in (FIRST, MIDDLE)
            if not inside:
                self.end = offset
                yield Record(start, parts[0] if len(parts) == 1 else b"".join(parts))
        if inside:
            self.bad = start

    def later_survives(self, sequence: int | None) -> bool:
        """Whether the start of a later batch is readable after `bad`: one with a number above
        `sequence`. None: any start of a record, for files whose records have no number.

        Each batch is synced before the next one is written. So a readable later start proves that
        the bad record had been on disk, and was damaged there. Fragments in the middle of a record
        prove nothing: after a power cut any pages of the last batch may be on disk.
        """
        assert self.bad is not None
        for match in _START.finditer(self._data, self.bad + 6):
            offset = match.start() - 6
            if offset == self.bad:
                continue
            found = self._fragment(offset)
            if found is None:
                continue
            part = found[1]
            if sequence is None:
                return True
            if len(part) < BATCH_HEAD_SIZE:
                if found[0] == FIRST:  # its block ends before the number
                    return True
                continue
            if _BATCH_HEAD.unpack_from(part)[0] > sequence:
                return True
        return False


def _sequence(data: bytes) -> int:
    """The sequence number of a batch; -1 if it is too short to have one."""
    return int.from_bytes(data[:8], "little") if len(data) >= BATCH_HEAD_SIZE else -1


def readable_records(data: bytes) -> list[bytes]:
    """Every whole record in a damaged file. After a bad byte, reading continues at the next block.

    It continues only there, because each block begins with a fragment of LevelDB. Within a block a
    client's payload could look like a record.
    """
    reader = WalReader(data)
    found: list[bytes] = []
    begin: int | None = 0
    while begin is not None:
        found.extend(record.data for record in reader.records(begin))
        bad = reader.bad
        begin = None if bad is None else max(begin, bad) // BLOCK_SIZE * BLOCK_SIZE + BLOCK_SIZE
    return found


def frame_records(records: list[bytes]) -> bytes:
    """The content of a file with these records."""
    file = bytearray()
    for record in records:
        left, kind = record, FULL
        while True:
            room = BLOCK_SIZE - len(file) % BLOCK_SIZE
            if room < HEAD_SIZE:
                file += bytes(room)
                continue
            part, left = left[: room - HEAD_SIZE], left[room - HEAD_SIZE :]
            if left:
                kind = FIRST if kind == FULL else MIDDLE
            elif kind != FULL:
                kind = LAST
            typed = bytes([kind]) + part
            file += _HEAD.pack(masked_crc(typed), len(part), kind) + part
            if not left:
                break
    return bytes(file)


def scan(path: Path, expected_sequence: int | None = None) -> Scan:
    """Examine one write-ahead file. Raises OSError if it cannot be read.

    `expected_sequence`: the number after the last batch of the file before; None for the first
    file. A batch with another number counts as bad, because batches before it are missing.
    """
    return scan_data(path, path.read_bytes(), expected_sequence)


def scan_data(path: Path, data: bytes, expected_sequence: int | None = None) -> Scan:
    """Like `scan`, for a file whose content was read."""
    reader = WalReader(data)
    count, end = 0, 0
    first: int | None = None
    following = expected_sequence
    odd: Record | None = None
    for record in reader.records():
        if len(record.data) < BATCH_HEAD_SIZE:
            odd = record
            break
        sequence, changes = _BATCH_HEAD.unpack_from(record.data)
        if following is not None and sequence != following:
            odd = record
            break
        first = sequence if first is None else first
        following = sequence + changes
        count, end = count + 1, reader.end
    later = False
    if (
        odd is not None
    ):  # readable, but with a wrong number: an old batch, or earlier ones are missing
        reader.bad = odd.offset
        later = _sequence(odd.data) >= (following or 0)
    if reader.bad is not None:
        later = later or reader.later_survives((following or 1) - 1)
    return Scan(
        path=path,
        size=len(data),
        count=count,
        first_sequence=first,
        next_sequence=following if first is not None else None,
        end=end,
        bad=reader.bad,
        later_survives=later,
    )
