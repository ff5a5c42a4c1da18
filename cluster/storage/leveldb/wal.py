"""Parses LevelDB's write-ahead files and manifests, in order to find damage in them.

LevelDB's own reader skips unreadable records, or mistakes them for the end of the file. This reader
stops at the first bad record, reports its offset, and checks for readable later records.

The format is defined in LevelDB's `doc/log_format.md`:

- A file is a sequence of 32 KiB blocks.
- A record is one FULL fragment, or is split across blocks into FIRST, MIDDLE and LAST fragments.
- A fragment has a checksum (4 bytes), a length (2 bytes), a type (1 byte), and then its data.
- In a write-ahead file, each record is a write batch. It starts with a sequence number (8 bytes)
  and a count of changes (4 bytes). Their sum is the sequence number of the next batch.
"""

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import google_crc32c

BLOCK_SIZE = 32 * 1024
HEAD_SIZE = 7  # the size of a fragment's header
BATCH_HEAD_SIZE = 12  # the size of a batch's header
# The types of fragment.
FULL = 1
FIRST = 2
MIDDLE = 3
LAST = 4
_HEAD = struct.Struct("<IHB")
_TYPE_OFFSET = 6  # the position of the type in a fragment's header
_BATCH_HEAD = struct.Struct("<QI")
_START = re.compile(rb"[\x01\x02]")  # the types that start a record: FULL and FIRST


@dataclass(frozen=True, slots=True)
class Record:
    """One whole record: the offset of its first fragment, and its data."""

    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Scan:
    """The result of checking one write-ahead file."""

    path: Path
    size: int
    # The number of valid records before the first bad record.
    count: int
    # The sequence number of the first record, and the number expected after the last valid record.
    # Both are None if there are no valid records.
    first_sequence: int | None
    next_sequence: int | None
    # The offset at which the valid records end.
    end: int
    # The offset of the first bad record, or None if all are valid.
    bad: int | None
    # Whether a record that was written after the bad record is readable.
    later_survives: bool


def masked_crc(data: bytes) -> int:
    """Returns LevelDB's checksum of `data`: its CRC-32C, rotated and offset by a constant."""
    crc: int = google_crc32c.value(data)
    return (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF


class WalReader:
    """Reads the records in one file's content, and remembers where the reading stopped."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.end = 0  # the offset after the last valid record
        self.bad: int | None = None  # the offset of the first bad record, if any

    def _fragment(self, offset: int) -> tuple[int, bytes] | None:
        """Returns the type and data of the fragment at `offset`, or None if it is invalid."""
        start = offset + HEAD_SIZE
        if start > len(self._data):
            return None
        checksum, length, kind = _HEAD.unpack_from(self._data, offset)
        if not FULL <= kind <= LAST or start + length > len(self._data):
            return None
        if offset % BLOCK_SIZE + HEAD_SIZE + length > BLOCK_SIZE:
            return None  # a fragment never crosses the end of a block
        # The checksum covers the type byte and the data.
        if masked_crc(self._data[offset + _TYPE_OFFSET : start + length]) != checksum:
            return None
        return kind, self._data[start : start + length]

    def records(self, begin: int = 0) -> Iterator[Record]:
        """Yields the records from the offset `begin` up to the first bad record.

        `begin` must be the start of a block. Fragments of a record that began earlier are skipped.
        """
        self.bad = None
        offset = begin
        record_start = begin
        skipping = begin > 0
        parts: list[bytes] = []
        in_record = False  # whether a record has begun and needs more fragments
        while True:
            left_in_block = BLOCK_SIZE - offset % BLOCK_SIZE
            if left_in_block < HEAD_SIZE:  # too small for a header, so this is padding
                offset += left_in_block
            if offset >= len(self._data):
                break
            if not in_record:
                record_start = offset
                parts = []
            fragment = self._fragment(offset)
            if fragment is None:
                self.bad = record_start
                return
            kind, part = fragment
            offset += HEAD_SIZE + len(part)
            is_continuation = kind in (MIDDLE, LAST)
            if skipping and is_continuation:
                continue
            skipping = False
            if is_continuation != in_record:  # the fragments are out of order
                self.bad = record_start
                return
            parts.append(part)
            in_record = kind in (FIRST, MIDDLE)
            if not in_record:
                self.end = offset
                yield Record(record_start, b"".join(parts))
        if in_record:
            self.bad = record_start

    def later_survives(self, sequence: int | None) -> bool:
        """Returns whether a later record starts after the bad record.

        Only batches with a sequence number above `sequence` count. Pass None for a manifest, whose
        records have no numbers.

        The answer distinguishes damage from an interrupted write. Each batch is synced before the
        next is written, so a later batch proves that the bad record was once complete. MIDDLE and
        LAST fragments prove nothing, because they may belong to the interrupted write.
        """
        assert self.bad is not None
        # Try every byte that could be the type in the header of a record's first fragment.
        for match in _START.finditer(self._data, self.bad + _TYPE_OFFSET):
            offset = match.start() - _TYPE_OFFSET
            if offset == self.bad:
                continue
            fragment = self._fragment(offset)
            if fragment is None:
                continue
            kind, part = fragment
            if sequence is None:
                return True
            if len(part) < BATCH_HEAD_SIZE:
                if kind == FIRST:  # the batch's header continues in the next block
                    return True
                continue
            if _sequence(part) > sequence:
                return True
        return False


def _sequence(data: bytes) -> int:
    """Returns a batch's sequence number, or -1 if the data is too short to be a batch."""
    return int.from_bytes(data[:8], "little") if len(data) >= BATCH_HEAD_SIZE else -1


def readable_records(data: bytes) -> list[bytes]:
    """Returns the intact records of a damaged file.

    After a bad record, reading resumes at the next block, which always starts with a real fragment.
    Searching within the block could mistake a client's payload for a record.
    """
    reader = WalReader(data)
    records: list[bytes] = []
    begin = 0
    while True:
        records.extend(record.data for record in reader.records(begin))
        if reader.bad is None:
            return records
        bad_block = max(begin, reader.bad) // BLOCK_SIZE
        begin = (bad_block + 1) * BLOCK_SIZE


def scan(path: Path, expected_sequence: int | None = None) -> Scan:
    """Checks one write-ahead file. Raises OSError if it cannot be read.

    `expected_sequence` is the previous file's `next_sequence`, or None for the first file. A batch
    with an unexpected sequence number counts as bad.
    """
    return scan_data(path, path.read_bytes(), expected_sequence)


def scan_data(path: Path, data: bytes, expected_sequence: int | None = None) -> Scan:
    """Works like `scan`, but takes the content of the file."""
    reader = WalReader(data)
    count = 0
    end = 0
    first_sequence: int | None = None
    next_sequence = expected_sequence
    unexpected: Record | None = None  # a readable record that is not the expected batch
    for record in reader.records():
        if len(record.data) < BATCH_HEAD_SIZE:
            unexpected = record
            break
        sequence, change_count = _BATCH_HEAD.unpack_from(record.data)
        if next_sequence is not None and sequence != next_sequence:
            unexpected = record
            break
        if first_sequence is None:
            first_sequence = sequence
        next_sequence = sequence + change_count
        count += 1
        end = reader.end
    # `next_sequence` is None if no valid batch has been seen. Any batch then counts as a later one.
    later_survives = False
    if unexpected is not None:
        reader.bad = unexpected.offset
        # If its sequence number is too high, this record is itself a later batch, and the batches
        # before it are missing. If the number is too low, the record is only an old batch.
        later_survives = _sequence(unexpected.data) >= (next_sequence or 0)
    if reader.bad is not None and not later_survives:
        last_valid_sequence = next_sequence - 1 if next_sequence else 0
        later_survives = reader.later_survives(last_valid_sequence)
    return Scan(
        path=path,
        size=len(data),
        count=count,
        first_sequence=first_sequence,
        next_sequence=next_sequence if first_sequence is not None else None,
        end=end,
        bad=reader.bad,
        later_survives=later_survives,
    )
