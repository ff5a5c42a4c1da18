"""Task ids: how the machine makes one, and records that hold them one behind the other.

A record without ids is deleted. With another `size` the same functions work for longer items that
end in an id.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from struct import unpack as unpack_struct
from typing import Final

from taskq.machine.records.view import View

ID_SIZE: Final = 16
# A UUIDv7 begins with so many bytes of Unix time in milliseconds.
MOMENT_SIZE: Final = 6
# A record of 32 KiB: rewriting it takes some 20 us.
RECORD_COUNT_MAX = 2_048


def made_id(wall: int, origin: bytes) -> bytes:
    """The id of a task that the machine submits by itself. It must be the same on every node, so
    it is a UUIDv7 of this wall time with a hash of time and origin in place of chance.
    """
    time = wall.to_bytes(6, "big")
    lot = sha256(time + origin).digest()
    return time + bytes((0x70 | lot[0] & 0x0F, lot[1], 0x80 | lot[2] & 0x3F)) + lot[3:10]


def split_ids(record: bytes, size: int = ID_SIZE) -> tuple[bytes, ...]:
    """The ids of a record."""
    return unpack_struct(("16s" if size == ID_SIZE else f"{size}s") * (len(record) // size), record)


def by_moment(ids: list[bytes]) -> dict[bytes, list[bytes]]:
    """Ids by their millisecond, each list in the order of `ids`."""
    found: dict[bytes, list[bytes]] = {}
    moment = b""
    some: list[bytes] = []
    for task_id in ids:
        if not some or not task_id.startswith(moment):
            moment = task_id[:MOMENT_SIZE]
            some = found.setdefault(moment, [])
        some.append(task_id)
    return found


def position_of(record: bytes, task_id: bytes, start: int) -> int:
    """The byte at which an id stands, from `start` on; -1 if the record does not have it."""
    at = record.find(task_id, start) if record and len(task_id) == ID_SIZE else -1
    while at > 0 and at % ID_SIZE:  # the end of one id and the beginning of the next
        at = record.find(task_id, at + 1)
    return at


def append(view: View, key: bytes, ids: bytes, size: int = ID_SIZE) -> bytes:
    """Puts as many ids into a record as it takes. Returns those that are left."""
    record = view.get(key)
    room = RECORD_COUNT_MAX * size
    if record is None:
        view.create(key, ids[:room])
    else:
        room -= len(record)
        if room:
            view.put(key, record + ids[:room])
    return ids[room:]


def take(view: View, key: bytes, ids: Sequence[bytes], size: int = ID_SIZE) -> Sequence[bytes]:
    """Takes ids out of a record. Returns those that are not in it."""
    record = view.get(key)
    if record is None:
        return ids
    if _take_first(view, key, record, b"".join(ids)):
        return ()
    there, wanted = split_ids(record, size), frozenset(ids)
    kept = [task_id for task_id in there if task_id not in wanted]
    if len(kept) == len(there):
        return ids
    _replace(view, key, b"".join(kept))
    if len(there) - len(kept) == len(ids):
        return ()
    taken = frozenset(there)
    return [task_id for task_id in ids if task_id not in taken]


def take_first(view: View, key: bytes, ids: bytes) -> bool:
    """Takes ids out of a record if it begins with them, as when tasks end in their order."""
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
