"""Defines the layout of the LevelDB database that holds the state.

    d + key                a value of the state machine, or a pointer to it (`volumes/records.py`)
    b + number (8 bytes)   the head of the write batch with this number
    g                      the header of the hints on where deleted keys are (`gaps/records.py`)
    h + key                one such hint
    v + number (8 bytes)   the record of a volume

A *head* describes the state after its batch. It consists of these big-endian numbers:

- format (1 byte): the version of this layout. It is `VOLUMES_FORMAT` if the state has pointers.
- floor (8 bytes): the number of the oldest batch whose head is still stored.
- index (8 bytes): the last Raft log entry that the state includes.
- terms (2 x 8 bytes): the Raft terms of the entries `index - 1` and `index`.
- digest (4 bytes): a checksum of everything that the entries up to `index` wrote. Nodes compare
  digests to verify that their states are equal (rule A14 in `cluster/DESIGN.md`).

Snapshots and backups use a different encoding (see `taskq/primitives/pairs.py`).
"""

import struct

from cluster.storage.leveldb.batches import FORMAT

DATA = b"d"
# Versions before 0.6.0 refuse this format. They would take pointers for values.
VOLUMES_FORMAT = 3
_HEAD = struct.Struct(">BQQQQI")


def after_prefix(prefix: bytes) -> bytes | None:
    """Returns the smallest key above all keys with `prefix`, or None if there is no such key."""
    # Increment the last byte that is not 0xff, and drop the rest: b"ab\xff" becomes b"ac".
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return None
    return stripped[:-1] + bytes([stripped[-1] + 1])


def stop_of(prefix: bytes) -> bytes:
    """Returns the exclusive upper bound of the database keys for the state's keys with `prefix`."""
    stop = after_prefix(DATA + prefix)
    assert stop is not None  # only a prefix that consists of 0xff bytes has no upper bound
    return stop


def encode_state_head(
    floor: int, index: int, terms: tuple[int, int], digest: int, *, has_volumes: bool = False
) -> bytes:
    """Encodes the head of a batch."""
    return _HEAD.pack(VOLUMES_FORMAT if has_volumes else FORMAT, floor, index, *terms, digest)


def decode_state_head(record: bytes) -> tuple[int, int, tuple[int, int], int]:
    """Decodes a head as (floor, index, terms, digest). Raises `ValueError` for a wrong length."""
    if len(record) != _HEAD.size:
        raise ValueError(f"a head of {len(record)} bytes")
    _, floor, index, previous_term, term, digest = _HEAD.unpack(record)
    return floor, index, (previous_term, term), digest
