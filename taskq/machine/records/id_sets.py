"""Sets of task ids in the state, read in the order of the ids: `i <set 9> <place>` -> ids.

Most ids are UUIDv7: they begin with the time at which the client made them. So the ids of a
quarter of a second share a record, and a thousand of them are added by writing a few records. If
they are many or that record is full, those of 16 ms share one, then those of a sixteenth of a
millisecond; if that is full, too, an id has a key of its own. Any other id has that at once: it
would find no neighbours.

From feature level 5 on, a set that gets few ids first tries a *sparse* record, which spans four
seconds. Otherwise each task of a thousand slow queues would have records of its own. That record
has the key of the first quarter of its span, so the sets of older levels need no conversion.

An id stands in one place only. The caller never adds an id that the set has.

Sets of positions (`position.py`) are kept in the same way. All of them begin with a time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE, append, split_ids, take, take_first
from taskq.machine.records.position import POSITION_SIZE
from taskq.machine.records.view import View

SET_SIZE = 9  # bytes of a set's name
# More ids than these that come together go to the records of their 16 ms at once: that of their
# quarter of a second would be written anew again and again.
_FEW = 256
# A sparse record is rewritten by each change, so it takes ids only up to this count.
SPARSE_COUNT_MAX = 128
# The byte of a UUID that begins with its version, and what it may be in a UUIDv7.
_VERSION_AT, _UUID_7 = 6, bytes(range(0x70, 0x80))
# Each byte with its lower 4 bits cleared.
_HIGH_BITS: Final = tuple(bytes((byte & 0xF0,)) for byte in range(256))
# Records read at once: few at first, because many who ask want few ids.
_SCAN_COUNTS = (8, 16, 32, 64)

# Ids, one behind the other, by the first of the places in which they may stand; those that are no
# UUIDv7 under `_NO_TIME`.
Places = dict[bytes, bytes]
_NO_TIME = b""


class Layout(NamedTuple):
    """A kind of set: the family of its keys, and the bytes of an item."""

    family: bytes
    size: int


IDS: Final = Layout(keys.LISTED, ID_SIZE)
POSITIONS: Final = Layout(keys.LISTED_BY_TIME, POSITION_SIZE)


def _four_seconds(task_id: bytes) -> bytes:
    """36 bits of the time, and 4 that are 0. A cursor may be shorter than that."""
    if len(task_id) < 5:
        return task_id
    return task_id[:4] + _HIGH_BITS[task_id[4]]


def _quarter(task_id: bytes) -> bytes:
    """The first 40 of the 48 bits of the time in milliseconds."""
    return task_id[:5]


def _sixteen_ms(task_id: bytes) -> bytes:
    """44 bits of the time, and 4 that are 0: no id in this place is smaller."""
    return task_id[:5] + bytes([byte & 0xF0 for byte in task_id[5:6]])


def _part_of_ms(task_id: bytes) -> bytes:
    """The time, the version, and 4 bits of what follows."""
    return task_id[:7]


# Where an id may stand together with others.
_SHARED = (_quarter, _sixteen_ms, _part_of_ms)
_SPARSE_OR_SHARED = (_four_seconds, *_SHARED)


def by_place(ids: list[bytes], layout: Layout = IDS) -> Places:
    """The ids, given in order, as `add` and `remove` want them."""
    found: Places = {}
    ids, untimed = _split_untimed(ids, layout)
    if untimed:
        found[_NO_TIME] = b"".join(untimed)
    found.update(_timed_by_place(ids))
    return found


def _timed_by_place(ids: Sequence[bytes]) -> Places:
    found: Places = {}
    for place, some in _cut(ids, _quarter):
        if len(some) <= _FEW:
            found[place] = b"".join(some)
        else:
            found.update({at: b"".join(part) for at, part in _cut(some, _sixteen_ms)})
    return found


def _split_untimed(ids: list[bytes], layout: Layout) -> tuple[list[bytes], list[bytes]]:
    """Returns the ids that begin with a time, and the others."""
    if layout.size != ID_SIZE or not b"".join(ids)[_VERSION_AT::ID_SIZE].translate(None, _UUID_7):
        return ids, []
    timed = [task_id for task_id in ids if task_id[_VERSION_AT] >> 4 == 7]
    untimed = [task_id for task_id in ids if task_id[_VERSION_AT] >> 4 != 7]
    return timed, untimed


def _cut(
    ids: Sequence[bytes], place_of: Callable[[bytes], bytes]
) -> Iterator[tuple[bytes, Sequence[bytes]]]:
    """Ids, given in order, by their places."""
    start = 0
    while start < len(ids):
        place = place_of(ids[start])
        end = len(ids)
        if place_of(ids[-1]) != place:
            end = bisect_right(ids, place, start, key=place_of)
        yield place, ids[start:end]
        start = end


def add(view: View, name: bytes, places: Places, layout: Layout = IDS) -> None:
    """Adds ids to the set `name`, which has none of them."""
    prefix, size = layout.family + name, layout.size
    for place, ids in places.items():
        left = ids
        if place != _NO_TIME:
            left = append(view, prefix + place, ids, size)
            for place_of in _SHARED[1:]:
                if left:
                    parts = _cut(sorted(split_ids(left, size)), place_of)
                    left = b"".join(
                        [append(view, prefix + at, b"".join(some), size) for at, some in parts]
                    )
        for task_id in split_ids(left, size):
            view.create(prefix + task_id, b"")


def remove(view: View, name: bytes, places: Places, layout: Layout = IDS) -> None:
    """Removes ids from the set `name`."""
    prefix, size = layout.family + name, layout.size
    for place, ids in places.items():
        if place != _NO_TIME and take_first(view, prefix + place, ids):
            continue
        left: Sequence[bytes] = split_ids(ids, size)
        if place != _NO_TIME:
            left = _take_shared(view, prefix, left, size)
        for task_id in left:
            view.delete(prefix + task_id)


def _take_shared(view: View, prefix: bytes, ids: Sequence[bytes], size: int) -> Sequence[bytes]:
    """Takes ids out of the records in `_SHARED`. Returns those that have keys of their own."""
    for place_of in _SHARED:
        parts = _cut(sorted(ids), place_of)
        ids = [task_id for at, some in parts for task_id in take(view, prefix + at, some, size)]
    return ids


def add_sparse(view: View, name: bytes, ids: list[bytes], layout: Layout = IDS) -> None:
    """Adds sorted ids to a set: to its sparse records if they fit, and otherwise as `add` does."""
    prefix = layout.family + name
    timed, untimed = _split_untimed(ids, layout)
    for task_id in untimed:
        view.create(prefix + task_id, b"")
    for place, some in _cut(timed, _four_seconds):
        if not _append_sparse(view, prefix + place, some, layout):
            add(view, name, _timed_by_place(some), layout)


def _append_sparse(view: View, key: bytes, ids: Sequence[bytes], layout: Layout) -> bool:
    """Appends ids to a sparse record if all of them fit. Returns whether it did."""
    if len(ids) > SPARSE_COUNT_MAX:
        return False
    record = view.get(key)
    if record is None:
        view.create(key, b"".join(ids))
    elif len(record) // layout.size + len(ids) <= SPARSE_COUNT_MAX:
        view.put(key, record + b"".join(ids))
    else:
        return False
    return True


def remove_sparse(view: View, name: bytes, ids: list[bytes], layout: Layout = IDS) -> None:
    """Removes sorted ids from a set that may have sparse records."""
    prefix = layout.family + name
    timed, untimed = _split_untimed(ids, layout)
    for task_id in untimed:
        view.delete(prefix + task_id)
    for place, some in _cut(timed, _four_seconds):
        left = take(view, prefix + place, some, layout.size)
        if len(left) > _FEW:  # they may have skipped the records of their quarters
            remove(view, name, _timed_by_place(left), layout)
        elif left:
            for task_id in _take_shared(view, prefix, left, layout.size):
                view.delete(prefix + task_id)


def ids_after(view: View, name: bytes, after: bytes) -> Iterator[bytes]:
    """The ids of the set `name` that are greater than `after`, in order. Reads as it is asked, and
    the view must not change meanwhile."""
    prefix = keys.LISTED + name
    # Ids of records that were read: they come before any id of a record that was not.
    known: list[bytes] = []
    if after:
        # These records may begin before `after` and end behind it.
        for place in {place_of(after) for place_of in _SPARSE_OR_SHARED}:
            known += [one for one in split_ids(view.get(prefix + place) or b"") if one > after]
        heapify(known)
    position, turn = prefix + after, 0
    while True:
        count = _SCAN_COUNTS[min(turn, len(_SCAN_COUNTS) - 1)]
        found = view.scan(prefix, position, count)
        for key, record in found:
            place = key[len(prefix) :]
            while known and known[0] < place:
                yield heappop(known)
            for task_id in split_ids(record) if record else (place,):
                if task_id > after:
                    heappush(known, task_id)
        if len(found) < count:
            break
        position, turn = found[-1][0], turn + 1
    while known:
        yield heappop(known)


def ids_before(view: View, name: bytes, before: bytes, layout: Layout = IDS) -> Iterator[bytes]:
    """The ids of the set `name` that are less than `before` (empty: all), the greatest first. Reads
    as it is asked, and the view must not change meanwhile."""
    prefix = layout.family + name
    # Ids of records that were read, sorted, and the shared records that were read ahead.
    known: list[bytes] = []
    read: set[bytes] = set()
    edge, turn = prefix + before if before else None, 0
    while True:
        count = _SCAN_COUNTS[min(turn, len(_SCAN_COUNTS) - 1)]
        found = view.scan_back(prefix, edge, count)
        records = {key[len(prefix) :]: record for key, record in found}
        last = b""
        if len(found) == count:
            edge, turn = found[-1][0], turn + 1
            last = edge[len(prefix) :]
            # These records begin before the last key, and may end behind it.
            for place in {place_of(last) for place_of in _SPARSE_OR_SHARED} - read:
                if record := view.get(prefix + place):
                    records[place] = record
        for place, record in records.items():
            if not record:
                known.append(place)
            elif place not in read:
                read.add(place)
                known += split_ids(record, layout.size)
        known.sort()
        if before:
            del known[bisect_left(known, before) :]
        while known and known[-1] >= last:
            yield known.pop()
        if not last:
            return
