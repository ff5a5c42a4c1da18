"""Generates task ids, and edits records whose value is a concatenation of ids.

A record is deleted when its last id is removed. Functions with a `size` parameter also work on
longer fixed-size items that end in an id.
"""

from collections.abc import Sequence
from hashlib import sha256
from struct import unpack as unpack_struct
from typing import Final

from taskq.machine.records.view import View

ID_SIZE: Final = 16
# The size of the Unix time in milliseconds at the start of a UUIDv7. We call it the id's "moment".
MOMENT_SIZE: Final = 6
# The maximum number of ids in a record. Rewriting these 32 KiB takes about 20 microseconds.
RECORD_COUNT_MAX = 2_048


def made_id(wall: int, origin: bytes) -> bytes:
    """Returns the id for a task that the state machine submits itself.

    The id is a UUIDv7 for the time `wall`. It must be the same on every node, so a hash of `wall`
    and `origin` replaces the random bits.
    """
    time = wall.to_bytes(MOMENT_SIZE, "big")
    digest = sha256(time + origin).digest()
    version_byte = 0x70 | (digest[0] & 0x0F)
    variant_byte = 0x80 | (digest[2] & 0x3F)
    return time + bytes((version_byte, digest[1], variant_byte)) + digest[3:10]


def split_ids(record: bytes, size: int = ID_SIZE) -> tuple[bytes, ...]:
    """Splits a record into its ids."""
    item_format = "16s" if size == ID_SIZE else f"{size}s"  # the usual size needs no formatting
    return unpack_struct(item_format * (len(record) // size), record)


def by_moment(ids: list[bytes]) -> dict[bytes, list[bytes]]:
    """Groups ids by their millisecond, and keeps their order within each group."""
    groups: dict[bytes, list[bytes]] = {}
    moment = b""
    group: list[bytes] = []
    for task_id in ids:
        # Consecutive ids often share their millisecond, so look up the group only when it changes.
        if not group or not task_id.startswith(moment):
            moment = task_id[:MOMENT_SIZE]
            group = groups.setdefault(moment, [])
        group.append(task_id)
    return groups


def position_of(record: bytes, task_id: bytes, start: int) -> int:
    """Returns the byte offset of an id in a record, or -1. The search begins at `start`."""
    if not record or len(task_id) != ID_SIZE:
        return -1
    offset = record.find(task_id, start)
    while offset > 0 and offset % ID_SIZE:  # a false match that spans two ids
        offset = record.find(task_id, offset + 1)
    return offset


def append(view: View, key: bytes, ids: bytes, size: int = ID_SIZE) -> bytes:
    """Appends ids to a record until it is full. Returns the ids that did not fit."""
    record = view.get(key)
    free_size = RECORD_COUNT_MAX * size
    if record is None:
        view.create(key, ids[:free_size])
    else:
        free_size -= len(record)
        if free_size:
            view.put(key, record + ids[:free_size])
    return ids[free_size:]


def take(view: View, key: bytes, ids: Sequence[bytes], size: int = ID_SIZE) -> Sequence[bytes]:
    """Removes ids from a record. Returns the ids that the record did not contain."""
    record = view.get(key)
    if record is None:
        return ids
    if _take_first(view, key, record, b"".join(ids)):
        return ()
    stored = split_ids(record, size)
    to_remove = frozenset(ids)
    kept = [task_id for task_id in stored if task_id not in to_remove]
    if len(kept) == len(stored):
        return ids
    _replace(view, key, b"".join(kept))
    if len(stored) - len(kept) == len(ids):
        return ()
    stored_set = frozenset(stored)
    return [task_id for task_id in ids if task_id not in stored_set]


def take_first(view: View, key: bytes, ids: bytes) -> bool:
    """Removes ids from a record if the record starts with them. Returns whether it did.

    This is the fast path for tasks that end in the order of their submission.
    """
    record = view.get(key)
    return record is not None and _take_first(view, key, record, ids)


def _take_first(view: View, key: bytes, record: bytes, ids: bytes) -> bool:
    if not record.startswith(ids):
        return False
    _replace(view, key, record[len(ids) :])
    return True


def _replace(view: View, key: bytes, record: bytes) -> None:
    if record:
        view.put(key, record)
    else:
        view.delete(key)
