"""Records of the log database: entries, and the head in every batch.

    e + index (8 bytes)    format (1), term (8), command
    b + number (8 bytes)   format (1), log id (8), floor, first, last, lowest, term, commit index
                           (8 each), then JSON [vote, flags]

Numbers are big-endian, so that keys sort by index. The head in the newest batch record describes
the log. Older heads only prove that their batch was written. `entry_files.py` has the records of
large entries.
"""

from __future__ import annotations

import json
import struct
from dataclasses import dataclass, field

from cluster.storage.leveldb.batches import FORMAT

Entry = tuple[int, int, bytes]  # index, term, command

ENTRY_STOP = b"f"
_ENTRY_KEY = struct.Struct(">cQ")
_ENTRY_HEAD = struct.Struct(">BQ")
ENTRY_HEAD_SIZE = _ENTRY_HEAD.size
_HEAD = struct.Struct(">BQQQQQQQ")


def entry_key(index: int) -> bytes:
    """The key of entry `index`."""
    return _ENTRY_KEY.pack(b"e", index)


def entry_index(key: bytes) -> int:
    """The index in an entry's key."""
    index: int = _ENTRY_KEY.unpack(key)[1]
    return index


def encode_entry(term: int, command: bytes) -> bytes:
    """An entry's record."""
    return _ENTRY_HEAD.pack(FORMAT, term) + command


def entry_term(record: bytes) -> int:
    """The term in an entry's record. Raises struct.error if it is cut short."""
    term: int = _ENTRY_HEAD.unpack_from(record)[1]
    return term


def entry_command(record: bytes) -> bytes:
    """The command in an entry's record."""
    return record[ENTRY_HEAD_SIZE:]


@dataclass(slots=True)
class Head:
    """The log after a batch. It is never changed, but a frozen one takes far longer to make."""

    log_id: int
    # See `batches`.
    floor: int = 1
    # Indices of the first and the last entry; 0 and 0 if the log is empty.
    first: int = 0
    last: int = 0
    # Entries from this index up to `first` were dropped, and are still to be deleted.
    lowest: int = 0
    term: int = 0
    commit_index: int = 0
    vote: str | None = None
    flags: dict[str, int] = field(default_factory=dict)


def encode_tail(vote: str | None, flags: dict[str, int]) -> bytes:
    """The part of a head that rarely changes."""
    return json.dumps([vote, flags], separators=(",", ":")).encode()


def encode_head(head: Head, tail: bytes) -> bytes:
    """A head's record; `tail` is `encode_tail(head.vote, head.flags)`."""
    return (
        _HEAD.pack(
            FORMAT,
            head.log_id,
            head.floor,
            head.first,
            head.last,
            head.lowest,
            head.term,
            head.commit_index,
        )
        + tail
    )


def decode_head(record: bytes) -> Head:
    """The head in a batch record whose format was checked. Raises ValueError if it is invalid."""
    try:
        _, log_id, floor, first, last, lowest, term, commit_index = _HEAD.unpack_from(record)
        vote, flags = json.loads(record[_HEAD.size :])
    except (struct.error, TypeError, ValueError) as error:
        raise ValueError(f"malformed head: {error}") from error
    if not (vote is None or isinstance(vote, str)) or not isinstance(flags, dict):
        raise ValueError("malformed head: vote or flags have the wrong type")
    return Head(log_id, floor, first, last, lowest, term, commit_index, vote, flags)


@dataclass(slots=True)
class LogBatch:
    """The changes of one synced write. They are applied in this order: `rebase` or `truncate_from`,
    `entries`, `drop_below`, and then the rest."""

    # Append these entries, which follow each other.
    entries: list[Entry] = field(default_factory=list)
    # Drop the entries with this index and above.
    truncate_from: int | None = None
    # Drop the entries with a smaller index: the state includes them.
    drop_below: int | None = None
    # Replace the whole log by these entries (rule A12). Term and vote stay.
    rebase: list[Entry] | None = None
    # If `term` is given, both are replaced.
    term: int | None = None
    vote: str | None = None
    # Advisory: the log may be committed further.
    commit_index: int | None = None
    # Replace all flags.
    flags: dict[str, int] | None = None
    # Index and term of the newest set of members in `entries`. It is noted outside of the log
    # before the write (L4).
    members: tuple[int, int] | None = None
