"""The records of maps. In memory are only their total size and the next deadlines.

M <map> 00 <key>             version, deadline, evictable, value
M <map> 01                   the map's end: a scan stops here, before the deleted keys of the next
M 00 <map> 00 <code> <id>    a receipt: the answer to a change, as a pair of the map without name
N                            size of all pairs; `low` of both indices
N <map>                      count and size of its pairs
O <deadline 8> <version 8>   end of a TTL -> the pair's place and size
P <deadline 8> <version 8>   the same for evictable pairs

The whole key of a pair's record is called its place.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from taskq.limits import ADVANCE_LIMIT
from taskq.machine.records.due import NEVER, Due, DueIndex
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of

PAIR, HEAD, DUE, DUE_EVICTABLE = b"M", b"N", b"O", b"P"
END = b"\x01"

# Counted for each pair beside its place and value: the rest of its record, and its deadline.
OVERHEAD_SIZE = 64
# Pairs that one write removes at most: enough for a value of a mebibyte among the smallest pairs.
EVICTED_COUNT_MAX = 16_384
# Pairs that are read at once. Each may have a mebibyte.
_SCAN_COUNT = 16


class StoredPair(NamedTuple):
    """The record of a pair. `deadline` is in cluster time, 0 without a TTL."""

    version: int
    deadline: int
    evictable: bool
    value: bytes

    def lives(self, elapsed: int) -> bool:
        """False from the end of its TTL on, also before an `Advance` has removed it."""
        return not 0 < self.deadline <= elapsed


def place_of(name: str, key: str = "") -> bytes:
    """Where a key of a map is. Without a key: what all places of the map begin with."""
    return PAIR + name.encode() + b"\0" + key.encode()


def name_in(place: bytes) -> bytes:
    """The name of the map that a place belongs to."""
    return place[1 : place.index(0)]


def size_of(place: bytes, value: bytes) -> int:
    """What a pair counts against the limit."""
    return OVERHEAD_SIZE + len(place) + len(value)


class _Search:
    """Adds up pairs that could be removed; see `Maps.make_room`."""

    def __init__(self, kept: bytes, least: int, wanted: int) -> None:
        self._kept, self._least, self._wanted = kept, least, wanted
        self._count = self.size = 0

    def take(self, due: Due) -> bool:
        """Counts the pair of a deadline. Returns `is_over`."""
        place, size = unpack(due.value)
        self._count += 1
        self.size += 0 if place == self._kept else size
        return self.is_over

    @property
    def is_over(self) -> bool:
        """Whether no further pair is needed, or may be removed."""
        count_max = EVICTED_COUNT_MAX if self.size < self._least else ADVANCE_LIMIT
        return self.size >= self._wanted or self._count >= count_max


class Maps:
    """Keeps pairs, their deadlines and the counts in step."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(HEAD)
        size, low, low_evictable = (0, 0, 0) if record is None else unpack(record)
        self.size: int = size
        # By `Stored.evictable`.
        self._due = DueIndex(view, DUE, low), DueIndex(view, DUE_EVICTABLE, low_evictable)
        self._dirty = False

    def find(self, place: bytes) -> StoredPair | None:
        """The pair at a place, whether it lives or not."""
        record = self._view.get(place)
        return None if record is None else StoredPair(*unpack(record))

    def scan(self, prefix: bytes, after: bytes | None) -> Iterator[tuple[bytes, StoredPair]]:
        """Places and pairs in order, whether they live or not."""
        for place, record in pairs_of(self._view, prefix, after, _SCAN_COUNT):
            yield place, StoredPair(*unpack(record))

    def count_of(self, name: str) -> int:
        """How many keys a map has."""
        record = self._view.get(HEAD + name.encode())
        return 0 if record is None else int(unpack(record)[0])

    def store(self, place: bytes, pair: StoredPair) -> None:
        """Stores a pair, instead of the one that may be there."""
        size, old = size_of(place, pair.value), self.find(place)
        if old is None:
            self._view.create(place, pack(*pair))
            self._count(place, 1, size)
        else:
            self._drop_deadline(old)
            self._view.put(place, pack(*pair))
            self._count(place, 0, size - size_of(place, old.value))
        if pair.deadline:
            self._due[pair.evictable].add(pair.deadline, u64(pair.version), pack(place, size))

    def remove(self, place: bytes, pair: StoredPair) -> None:
        """Removes a pair that is there."""
        self._drop_deadline(pair)
        self._view.delete(place)
        self._count(place, -1, -size_of(place, pair.value))

    def next_deadline(self) -> int:
        """When the next TTL ends, or NEVER."""
        return min(self._due[False].next(), self._due[True].next())

    def expire(self, until: int, limit: int) -> int:
        """Removes at most `limit` pairs whose TTL has ended; returns how many."""
        done = self._take(self._due[False], until, limit)
        return done + self._take(self._due[True], until, limit - done)

    def evict(self) -> bool:
        """Removes the evictable pair whose TTL ends first. False if there is none."""
        return self._take(self._due[True], NEVER - 1, 1) > 0

    def make_room(self, elapsed: int, kept: bytes, least: int, wanted: int) -> bool:
        """Removes pairs whose TTL has ended, then evictable ones, until `wanted` bytes are free.
        If that would not free `least` bytes, it removes nothing and returns False.

        The pair at the place `kept` is about to be replaced, so its bytes do not count."""
        search = _Search(kept, least, wanted)
        expired_count = self._due[False].count_until(elapsed, search.take)
        evicted_count = 0 if search.is_over else self._due[True].count_until(NEVER - 1, search.take)
        if search.size < least:
            return False
        self._take(self._due[False], elapsed, expired_count)
        self._take(self._due[True], NEVER - 1, evicted_count)
        return True

    def save(self) -> None:
        """Writes the total, if the entry changed anything."""
        if self._dirty:
            self._dirty = False
            self._view.put(HEAD, pack(self.size, *(index.low for index in self._due)))

    def _take(self, index: DueIndex, until: int, limit: int) -> int:
        if index.next() > until:
            return 0  # `take` would raise `low`, which is saved only with a change
        taken = index.take(until, limit)
        for due in taken:
            place, size = unpack(due.value)
            self._view.delete(place)
            self._count(place, -1, -size)
        return len(taken)

    def _drop_deadline(self, pair: StoredPair) -> None:
        if pair.deadline:
            self._due[pair.evictable].remove(pair.deadline, u64(pair.version))

    def _count(self, place: bytes, count: int, size: int) -> None:
        self.size += size
        self._dirty = True
        name = name_in(place)
        if not name:
            return  # a receipt
        head = HEAD + name
        record = self._view.get(head)
        if record is None:
            self._view.create(head, pack(count, size))
            self._view.create(PAIR + name + END, b"")
            return
        count_before, size_before = unpack(record)
        if count_before + count:
            self._view.put(head, pack(count_before + count, size_before + size))
        else:
            self._view.delete(head)
            self._view.delete(PAIR + name + END)
