"""The records of maps. In memory are only their total size and the next deadlines.

M <map> 00 <key>             version, deadline, evictable, value; for a large pair also true
M <map> 01                   the map's end: a scan stops here, before the deleted keys of the next
M 00 <map> 00 <code> <id>    a receipt: the answer to a change, as a pair of the map without name
N                            the fields of both budgets; those of the large one once it was used
N <map>                      count and size of its pairs
O <deadline 8> <version 8>   end of a TTL -> the pair's place and size
P <deadline 8> <version 8>   the same for evictable pairs
( and )                      as O and P, for large pairs

The whole key of a pair's record is called its place. Small and large pairs have separate budgets,
so a few large values never evict many small ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from taskq.limits import ADVANCE_LIMIT, MIB
from taskq.machine.records.due import NEVER, Due, DueIndex
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of

PAIR, HEAD, DUE, DUE_EVICTABLE = b"M", b"N", b"O", b"P"
DUE_LARGE = b"("
DUE_LARGE_EVICTABLE = b")"
END = b"\x01"

# Counted for each pair beside its place and value: the rest of its record, and its deadline.
OVERHEAD_SIZE = 64
# Pairs that one write removes at most: enough for a value of a mebibyte among the smallest pairs.
EVICTED_COUNT_MAX = 16_384
# Pairs that are read at once, and the same if there are so many large ones that a scan could read
# more than `_SCAN_SIZE_MAX` bytes of them.
_SCAN_COUNT = 16
_LARGE_SCAN_COUNT = 2
_SCAN_SIZE_MAX = 16 * MIB


class StoredPair(NamedTuple):
    """The record of a pair. `deadline` is in cluster time, 0 without a TTL."""

    version: int
    deadline: int
    evictable: bool
    value: bytes
    is_large: bool = False  # whether it counts in the budget of large pairs

    def encode(self) -> bytes:
        """Returns the record. That of a small pair is the same at all feature levels."""
        if self.is_large:
            return pack(*self)
        return pack(self.version, self.deadline, self.evictable, self.value)

    @property
    def due_family(self) -> bytes:
        """The family of the index that has its deadline."""
        if self.is_large:
            return DUE_LARGE_EVICTABLE if self.evictable else DUE_LARGE
        return DUE_EVICTABLE if self.evictable else DUE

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


class Budget:
    """The pairs that count against one limit: the small ones or the large ones."""

    def __init__(self, view: View, families: tuple[bytes, bytes], fields: list[int]) -> None:
        size, low, low_evictable = fields or (0, 0, 0)
        self.size: int = size
        self.lasting = DueIndex(view, families[0], low)  # TTLs of pairs that are not evictable
        self.evictable = DueIndex(view, families[1], low_evictable)

    @property
    def fields(self) -> list[int]:
        """What is stored of it."""
        return [self.size, self.lasting.low, self.evictable.low]

    def index_of(self, pair: StoredPair) -> DueIndex:
        """Returns the index for the deadline of a pair."""
        return self.evictable if pair.evictable else self.lasting

    def next_deadline(self) -> int:
        """When the next TTL ends, or NEVER."""
        return min(self.lasting.next(), self.evictable.next())


class Maps:
    """Keeps pairs, their deadlines and the counts in step."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(HEAD)
        fields: list[int] = [] if record is None else list(unpack(record))
        self.small = Budget(view, (DUE, DUE_EVICTABLE), fields[:3])
        self.large = Budget(view, (DUE_LARGE, DUE_LARGE_EVICTABLE), fields[3:])
        self._dirty = False

    @property
    def size(self) -> int:
        """The bytes of all pairs."""
        return self.small.size + self.large.size

    def budget_of(self, pair: StoredPair) -> Budget:
        """Returns the budget in which a pair counts."""
        return self.large if pair.is_large else self.small

    def find(self, place: bytes) -> StoredPair | None:
        """The pair at a place, whether it lives or not."""
        record = self._view.get(place)
        return None if record is None else StoredPair(*unpack(record))

    def scan(self, prefix: bytes, after: bytes | None) -> Iterator[tuple[bytes, StoredPair]]:
        """Places and pairs in order, whether they live or not."""
        count = _LARGE_SCAN_COUNT if self.large.size > _SCAN_SIZE_MAX else _SCAN_COUNT
        for place, record in pairs_of(self._view, prefix, after, count):
            yield place, StoredPair(*unpack(record))

    def count_of(self, name: str) -> int:
        """How many keys a map has."""
        record = self._view.get(HEAD + name.encode())
        return 0 if record is None else int(unpack(record)[0])

    def store(self, place: bytes, pair: StoredPair) -> None:
        """Stores a pair, instead of the one that may be there."""
        size = size_of(place, pair.value)
        budget = self.budget_of(pair)
        old = self.find(place)
        if old is None:
            self._view.create(place, pair.encode())
            self._count(place, 1, size)
        else:
            self._leave_budget(place, old)
            self._view.put(place, pair.encode())
            self._count(place, 0, size - size_of(place, old.value))
        budget.size += size
        if pair.deadline:
            budget.index_of(pair).add(pair.deadline, u64(pair.version), pack(place, size))

    def remove(self, place: bytes, pair: StoredPair) -> None:
        """Removes a pair that is there."""
        self._leave_budget(place, pair)
        self._view.delete(place)
        self._count(place, -1, -size_of(place, pair.value))

    def next_deadline(self) -> int:
        """When the next TTL ends, or NEVER."""
        return min(self.small.next_deadline(), self.large.next_deadline())

    def expire(self, until: int, limit: int) -> int:
        """Removes at most `limit` pairs whose TTL has ended; returns how many."""
        done = 0
        for budget in (self.small, self.large):
            done += self._take(budget, budget.lasting, until, limit - done)
            done += self._take(budget, budget.evictable, until, limit - done)
        return done

    def evict(self) -> bool:
        """Removes the small evictable pair whose TTL ends first. False if there is none."""
        return self._take(self.small, self.small.evictable, NEVER - 1, 1) > 0

    def make_room(self, budget: Budget, elapsed: int, kept: bytes, least: int, wanted: int) -> bool:
        """Removes a budget's pairs whose TTL has ended, then evictable ones, until `wanted` bytes
        are free. If that would not free `least` bytes, it removes nothing and returns False.

        The pair at the place `kept` is about to be replaced, so its bytes do not count."""
        search = _Search(kept, least, wanted)
        expired_count = budget.lasting.count_until(elapsed, search.take)
        evicted_count = 0
        if not search.is_over:
            evicted_count = budget.evictable.count_until(NEVER - 1, search.take)
        if search.size < least:
            return False
        self._take(budget, budget.lasting, elapsed, expired_count)
        self._take(budget, budget.evictable, NEVER - 1, evicted_count)
        return True

    def save(self) -> None:
        """Writes the total, if the entry changed anything."""
        if self._dirty:
            self._dirty = False
            fields = self.small.fields
            if any(self.large.fields):
                fields += self.large.fields
            self._view.put(HEAD, pack(*fields))

    def _take(self, budget: Budget, index: DueIndex, until: int, limit: int) -> int:
        if index.next() > until:
            return 0  # `take` would raise `low`, which is saved only with a change
        taken = index.take(until, limit)
        for due in taken:
            place, size = unpack(due.value)
            self._view.delete(place)
            self._count(place, -1, -size)
            budget.size -= size
        return len(taken)

    def _leave_budget(self, place: bytes, pair: StoredPair) -> None:
        budget = self.budget_of(pair)
        budget.size -= size_of(place, pair.value)
        if pair.deadline:
            budget.index_of(pair).remove(pair.deadline, u64(pair.version))

    def _count(self, place: bytes, count: int, size: int) -> None:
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
