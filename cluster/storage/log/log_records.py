"""Defines how the Raft log is encoded in LevelDB.

There are two kinds of record. Their fields are shown with their sizes in bytes:

    key                     value
    "e", entry index (8)    format (1), term (8), command
    "b", batch number (8)   format (1), the numbers of a `Head` (8 each), JSON [vote, flags]

Numbers are big-endian, so that keys sort numerically. Every write batch stores a `Head`, which is
the log's metadata. Only the newest head is current. Older heads serve as proof that their batches
were not lost. `entry_files.py` defines the records for large entries.
"""

import json
import struct
from dataclasses import dataclass, field

from cluster.storage.leveldb.batches import FORMAT

Entry = tuple[int, int, bytes]  # index, term, command

ENTRY_STOP = b"f"  # sorts after the keys of all entries
_ENTRY_KEY = struct.Struct(">cQ")
_ENTRY_HEAD = struct.Struct(">BQ")  # the format and the term, which precede an entry's command
ENTRY_HEAD_SIZE = _ENTRY_HEAD.size
_HEAD = struct.Struct(">BQQQQQQQ")


def entry_key(index: int) -> bytes:
    """Returns the key of the entry at `index`."""
    return _ENTRY_KEY.pack(b"e", index)


def entry_index(key: bytes) -> int:
    """Returns the index in an entry's key."""
    index: int = _ENTRY_KEY.unpack(key)[1]
    return index


def encode_entry(term: int, command: bytes) -> bytes:
    """Returns the record that stores an entry."""
    return _ENTRY_HEAD.pack(FORMAT, term) + command


def entry_term(record: bytes) -> int:
    """Returns the term in an entry's record. Raises `struct.error` if the record is truncated."""
    term: int = _ENTRY_HEAD.unpack_from(record)[1]
    return term


def entry_command(record: bytes) -> bytes:
    """Returns the command in an entry's record."""
    return record[ENTRY_HEAD_SIZE:]


@dataclass(slots=True)
class Head:
    """The log's metadata after a batch.

    Treat it as immutable. It is not frozen only because that would make it much slower to create.
    """

    # A random id, chosen when the log is created.
    log_id: int
    # The number of the oldest batch whose record is still kept.
    floor: int = 1
    # The indexes of the first and the last entry. Both are 0 if the log is empty.
    first: int = 0
    last: int = 0
    # The index of the oldest entry on disk. Entries below `first` are waiting to be deleted.
    lowest: int = 0
    # The node's current Raft term.
    term: int = 0
    # Entries up to this index are known to be committed.
    commit_index: int = 0
    # The id of the node that received this node's vote in `term`, if any.
    vote: str | None = None
    # Markers such as "this node may not vote". See `flags.py`.
    flags: dict[str, int] = field(default_factory=dict)


def encode_tail(vote: str | None, flags: dict[str, int]) -> bytes:
    """Returns the JSON part of a head's record. It rarely changes, so callers can cache it."""
    return json.dumps([vote, flags], separators=(",", ":")).encode()


def encode_head(head: Head, tail: bytes) -> bytes:
    """Returns the record that stores `head`. `tail` is `encode_tail(head.vote, head.flags)`."""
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
    """Parses a head's record, without checking its format byte. Raises ValueError."""
    try:
        _, log_id, floor, first, last, lowest, term, commit_index = _HEAD.unpack_from(record)
        vote, flags = json.loads(record[_HEAD.size :])
    except (struct.error, TypeError, ValueError) as error:
        raise ValueError(f"malformed head: {error}") from error
    is_valid_vote = vote is None or isinstance(vote, str)
    if not is_valid_vote or not isinstance(flags, dict):
        raise ValueError("malformed head: vote or flags have the wrong type")
    return Head(log_id, floor, first, last, lowest, term, commit_index, vote, flags)


@dataclass(slots=True)
class LogBatch:
    """The changes to make to the log in one synced write. None leaves a value unchanged.

    The order is: `rebase` or `truncate_from`, then `entries`, then `drop_below`, then the rest.
    """

    # Append these consecutive entries.
    entries: list[Entry] = field(default_factory=list)
    # Delete the entries with this index and above.
    truncate_from: int | None = None
    # Drop the entries below this index, after their effects have been saved in the state.
    drop_below: int | None = None
    # Replace all entries with these, such as after a snapshot. The term and the vote are kept.
    rebase: list[Entry] | None = None
    # If `term` is given, replace both the term and the vote.
    term: int | None = None
    vote: str | None = None
    # Store this commit index. It is only a lower bound: more entries may be committed.
    commit_index: int | None = None
    # Replace all flags.
    flags: dict[str, int] | None = None
    # The index and term of the newest membership change in `entries`. This pair is recorded outside
    # the log before the write, so that the node can notice if the log loses that entry.
    members: tuple[int, int] | None = None
