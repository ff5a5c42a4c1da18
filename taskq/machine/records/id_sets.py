"""Stores the sorted sets of task ids that make up the task index.

    <family: 1 byte> <set name: 9 bytes> <place>  ->  concatenated ids

Most ids are UUIDv7, which begin with their creation time. Ids from the same time span share a
record, so adding a thousand ids takes only a few writes. A *place* is the id prefix that identifies
such a span. An id is stored in the first of these records that has capacity:

- The *sparse* record, which spans four seconds. Only `add_sparse` tries it.
- The record for a quarter of a second. Large batches skip it.
- The record for 16 ms.
- The record for a sixteenth of a millisecond.
- A record of its own, with the whole id as the place and an empty value. Ids other than UUIDv7
  always use this form.

Sparse records exist from feature level 5 on. They let ids share a record even if tasks are
submitted rarely. A sparse record has the same key as the record for the first quarter of a second
in its span. Sets that were written before level 5 therefore need no conversion.

Callers must never add an id that the set already contains. The same functions also store positions
(`position.py`).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE, append, split_ids, take, take_first
from taskq.machine.records.position import POSITION_SIZE
from taskq.machine.records.view import View

SET_SIZE = 9  # bytes of a set's name
# If more ids than this are added to one quarter of a second at once, they go straight to the 16 ms
# records. Otherwise, the record for the quarter of a second would be rewritten too often.
_FEW = 256
# A sparse record is rewritten by each change, so it takes ids only up to this count.
SPARSE_COUNT_MAX = 128
# The index of the version byte in a UUID.
_VERSION_AT = 6
# All values that the version byte can have in a UUIDv7.
_UUID_7 = bytes(range(0x70, 0x80))
# Each byte with its lower 4 bits cleared.
_HIGH_BITS: Final = tuple(bytes((byte & 0xF0,)) for byte in range(256))
# The sizes of successive scans. They start small, because many callers need only a few ids.
_SCAN_COUNTS = (8, 16, 32, 64)

# Concatenated ids, grouped by the first place to try. Ids other than UUIDv7 are under `_NO_TIME`.
Places = dict[bytes, bytes]
_NO_TIME = b""


class Layout(NamedTuple):
    """The storage format of a set."""

    family: bytes  # the first byte of its keys
    size: int  # the size of one item in bytes


IDS: Final = Layout(keys.LISTED, ID_SIZE)
POSITIONS: Final = Layout(keys.LISTED_BY_TIME, POSITION_SIZE)


def _four_seconds(task_id: bytes) -> bytes:
    """Returns the first 36 bits of an id, padded with zeros.

    A listing may pass a cursor instead of an id. A cursor of fewer than 5 bytes is returned
    unchanged.
    """
    if len(task_id) < 5:
        return task_id
    return task_id[:4] + _HIGH_BITS[task_id[4]]


def _quarter(task_id: bytes) -> bytes:
    """Returns the first 40 bits of an id, which identify a quarter of a second."""
    return task_id[:5]


def _sixteen_ms(task_id: bytes) -> bytes:
    """Returns the first 44 bits of an id, padded with zeros."""
    # The slice has one byte, or none for a short cursor.
    return task_id[:5] + bytes([byte & 0xF0 for byte in task_id[5:6]])


def _part_of_ms(task_id: bytes) -> bytes:
    """Returns the first 56 bits of an id: the time, the version and 4 more bits."""
    return task_id[:7]


# The functions that compute an id's possible places, from the longest span to the shortest.
_SHARED = (_quarter, _sixteen_ms, _part_of_ms)
_SPARSE_OR_SHARED = (_four_seconds, *_SHARED)


def by_place(ids: list[bytes], layout: Layout = IDS) -> Places:
    """Groups sorted ids by place, as input for `add` and `remove`."""
    found: Places = {}
    ids, untimed = _split_untimed(ids, layout)
    if untimed:
        found[_NO_TIME] = b"".join(untimed)
    found.update(_timed_by_place(ids))
    return found


def _timed_by_place(ids: Sequence[bytes]) -> Places:
    found: Places = {}
    for place, group in _cut(ids, _quarter):
        if len(group) <= _FEW:
            found[place] = b"".join(group)
        else:
            found.update({subplace: b"".join(part) for subplace, part in _cut(group, _sixteen_ms)})
    return found


def _split_untimed(ids: list[bytes], layout: Layout) -> tuple[list[bytes], list[bytes]]:
    """Returns the ids that begin with a time, and the others."""
    if layout.size != ID_SIZE:
        return ids, []  # positions always begin with a time
    versions = b"".join(ids)[_VERSION_AT::ID_SIZE]
    other_versions = versions.translate(None, _UUID_7)  # deletes the bytes that mean version 7
    if not other_versions:
        return ids, []
    timed = [task_id for task_id in ids if task_id[_VERSION_AT] >> 4 == 7]
    untimed = [task_id for task_id in ids if task_id[_VERSION_AT] >> 4 != 7]
    return timed, untimed


def _cut(
    ids: Sequence[bytes], place_of: Callable[[bytes], bytes]
) -> Iterator[tuple[bytes, Sequence[bytes]]]:
    """Splits sorted ids into groups with the same place. Yields (place, group)."""
    start = 0
    while start < len(ids):
        place = place_of(ids[start])
        end = len(ids)
        # No search is needed if all remaining ids have the same place.
        if place_of(ids[-1]) != place:
            end = bisect_right(ids, place, start, key=place_of)
        yield place, ids[start:end]
        start = end


def add(view: View, name: bytes, places: Places, layout: Layout = IDS) -> None:
    """Adds new ids to the set `name`."""
    prefix = layout.family + name
    size = layout.size
    for place, ids in places.items():
        remaining = ids
        if place != _NO_TIME:
            remaining = append(view, prefix + place, ids, size)
            # Ids that did not fit go to the 16 ms records, and then to those for 1/16 ms.
            for place_of in _SHARED[1:]:
                if remaining:
                    overflow: list[bytes] = []
                    for subplace, group in _cut(sorted(split_ids(remaining, size)), place_of):
                        overflow.append(append(view, prefix + subplace, b"".join(group), size))
                    remaining = b"".join(overflow)
        # Each id that is still left gets an empty record of its own.
        for task_id in split_ids(remaining, size):
            view.create(prefix + task_id, b"")


def remove(view: View, name: bytes, places: Places, layout: Layout = IDS) -> None:
    """Removes ids from the set `name`."""
    prefix = layout.family + name
    size = layout.size
    for place, ids in places.items():
        # The fast path applies if the ids are exactly the first ids of their record.
        if place != _NO_TIME and take_first(view, prefix + place, ids):
            continue
        remaining: Sequence[bytes] = split_ids(ids, size)
        if place != _NO_TIME:
            remaining = _take_shared(view, prefix, remaining, size)
        for task_id in remaining:
            view.delete(prefix + task_id)


def _take_shared(view: View, prefix: bytes, ids: Sequence[bytes], size: int) -> Sequence[bytes]:
    """Removes ids from the shared records. Returns the ids that were not found there."""
    for place_of in _SHARED:
        not_found: list[bytes] = []
        for place, group in _cut(sorted(ids), place_of):
            not_found.extend(take(view, prefix + place, group, size))
        ids = not_found
    return ids


def add_sparse(view: View, name: bytes, ids: list[bytes], layout: Layout = IDS) -> None:
    """Adds sorted ids to a set: to its sparse records if they fit, and otherwise as `add` does."""
    prefix = layout.family + name
    timed, untimed = _split_untimed(ids, layout)
    for task_id in untimed:
        view.create(prefix + task_id, b"")
    for place, group in _cut(timed, _four_seconds):
        if not _append_sparse(view, prefix + place, group, layout):
            add(view, name, _timed_by_place(group), layout)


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
    for place, group in _cut(timed, _four_seconds):
        remaining = take(view, prefix + place, group, layout.size)
        if len(remaining) > _FEW:  # a large batch may have gone straight to the 16 ms records
            remove(view, name, _timed_by_place(remaining), layout)
        elif remaining:
            for task_id in _take_shared(view, prefix, remaining, layout.size):
                view.delete(prefix + task_id)


def first_key(view: View, name: bytes) -> bytes | None:
    """Returns the key of a set's first record, or None if the set is empty."""
    found = view.scan(keys.LISTED + name, None, 1)
    return found[0][0] if found else None


def ids_after(view: View, name: bytes, after: bytes) -> Iterator[bytes]:
    """Yields the ids of a set that are greater than `after`, in ascending order.

    Records are read lazily, so the view must not change during the iteration.
    """
    prefix = keys.LISTED + name
    # A heap of ids that were read. An id is yielded once no unread record can have a smaller id.
    pending: list[bytes] = []
    if after:
        # The records whose spans include `after` sort before it, so the scan below misses them.
        # They may still contain ids greater than `after`.
        for place in {place_of(after) for place_of in _SPARSE_OR_SHARED}:
            stored_ids = split_ids(view.get(prefix + place) or b"")
            pending += [stored_id for stored_id in stored_ids if stored_id > after]
        heapify(pending)
    position = prefix + after
    scan_number = 0
    while True:
        count = _SCAN_COUNTS[min(scan_number, len(_SCAN_COUNTS) - 1)]
        found = view.scan(prefix, position, count)
        for key, record in found:
            place = key[len(prefix) :]
            while pending and pending[0] < place:
                yield heappop(pending)
            # An empty record stands for one id, which is its place.
            ids: Sequence[bytes] = split_ids(record) if record else (place,)
            for task_id in ids:
                if task_id > after:
                    heappush(pending, task_id)
        if len(found) < count:
            break
        position = found[-1][0]
        scan_number += 1
    while pending:
        yield heappop(pending)


def ids_before(view: View, name: bytes, before: bytes, layout: Layout = IDS) -> Iterator[bytes]:
    """Yields the ids of a set that are less than `before`, in descending order.

    An empty `before` selects all ids. Records are read lazily, so the view must not change during
    the iteration.
    """
    prefix = layout.family + name
    pending: list[bytes] = []  # ids that were read, but not yet yielded
    places_read: set[bytes] = set()
    cursor = prefix + before if before else None
    scan_number = 0
    while True:
        count = _SCAN_COUNTS[min(scan_number, len(_SCAN_COUNTS) - 1)]
        found = view.scan_back(prefix, cursor, count)
        records = {key[len(prefix) :]: record for key, record in found}
        last = b""  # the lowest place scanned, or empty if the scan has reached the start
        if len(found) == count:
            cursor = found[-1][0]
            scan_number += 1
            last = cursor[len(prefix) :]
            # The records whose spans include `last` sort before it, so the scan has not reached
            # them. They may still contain ids greater than `last`.
            for place in {place_of(last) for place_of in _SPARSE_OR_SHARED} - places_read:
                record = view.get(prefix + place)
                if record:
                    records[place] = record
        for place, record in records.items():
            if not record:
                # An empty record stands for one id, which is its place.
                pending.append(place)
            elif place not in places_read:
                places_read.add(place)
                pending += split_ids(record, layout.size)
        pending.sort()
        if before:
            del pending[bisect_left(pending, before) :]
        # All ids from `last` upwards have now been read, so their order is final.
        while pending and pending[-1] >= last:
            yield pending.pop()
        if not last:
            return
