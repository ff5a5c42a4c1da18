"""Stores maps, the cluster's named key-value stores.

Small and large pairs count against separate size *budgets*, so that a few large values cannot evict
many small ones. Only the total sizes and the next TTL deadlines are kept in memory.

These storage keys are used:

    M <map> 00 <key>             a `StoredPair`
    M <map> 01                   an end marker; without it, a scan would have to skip over the next
                                 map's deleted keys before it could stop
    M 00 <map> 00 <code> <id>    a receipt, which stores the reply to a command (`changes.py`)
    N                            `Budget.fields` of the small budget and, if used, the large budget
    N <map>                      the number and total size of the map's pairs
    <index> <deadline> <version> the place and size of a pair that has a TTL

There are four indexes of deadlines: each budget has one for evictable pairs, and one for the other
pairs. Their prefixes are the constants that begin with `DUE`.
"""

from collections.abc import Iterator
from typing import NamedTuple

from taskq.limits import ADVANCE_LIMIT, MIB
from taskq.machine.records.due import NEVER, Due, DueIndex
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of

PAIR = b"M"
HEAD = b"N"
DUE = b"O"
DUE_EVICTABLE = b"P"
DUE_LARGE = b"("
DUE_LARGE_EVICTABLE = b")"
END = b"\x01"

# Every real deadline is at most this time.
_LATEST = NEVER - 1
# Added to the size of each pair, to account for its other fields and its deadline.
OVERHEAD_SIZE = 64
# One write evicts at most this many pairs. That frees a mebibyte even if all pairs are tiny.
EVICTED_COUNT_MAX = 16_384
# A scan reads `_SCAN_COUNT` pairs at a time. To bound its memory, it reads only `_LARGE_SCAN_COUNT`
# pairs at a time while the large pairs total more than `_SCAN_SIZE_MAX` bytes.
_SCAN_COUNT = 16
_LARGE_SCAN_COUNT = 2
_SCAN_SIZE_MAX = 16 * MIB


class StoredPair(NamedTuple):
    """The stored record of a pair."""

    version: int
    deadline: int  # The cluster time at which the pair expires, or 0 if it has no TTL.
    evictable: bool  # Whether the pair may be removed early when its budget is full.
    value: bytes
    is_large: bool = False  # Whether the pair counts against the large budget.

    def encode(self) -> bytes:
        """Returns the record. A small pair omits `is_large`, which older nodes do not know."""
        if self.is_large:
            return pack(*self)
        return pack(self.version, self.deadline, self.evictable, self.value)

    @property
    def due_family(self) -> bytes:
        """The key prefix of the index that contains the pair's deadline."""
        if self.is_large:
            return DUE_LARGE_EVICTABLE if self.evictable else DUE_LARGE
        return DUE_EVICTABLE if self.evictable else DUE

    def lives(self, elapsed: int) -> bool:
        """Returns whether the pair is still unexpired at the cluster time `elapsed`."""
        return self.deadline == 0 or elapsed < self.deadline


def place_of(name: str, key: str = "") -> bytes:
    """Returns the place of a key. Without a key, returns the prefix of all places in the map."""
    return PAIR + name.encode() + b"\0" + key.encode()


def name_in(place: bytes) -> bytes:
    """Returns the name of the map that a place belongs to. The name is empty for a receipt."""
    return place[1 : place.index(0)]  # From after `PAIR` up to the first zero byte.


def size_of(place: bytes, value: bytes) -> int:
    """Returns the number of bytes that a pair counts against its budget."""
    return OVERHEAD_SIZE + len(place) + len(value)


class _Search:
    """Counts the pairs that an eviction would remove.

    - `replaced`: the place that is about to be overwritten. Its bytes do not count as freed.
    - `required`: the number of bytes that must be freed.
    - `wanted`: the number of bytes to free if possible.
    """

    def __init__(self, replaced: bytes, required: int, wanted: int) -> None:
        self._replaced = replaced
        self._required = required
        self._wanted = wanted
        self._count = 0
        self.size = 0  # The bytes that removing the counted pairs would free.

    def take(self, due: Due) -> bool:
        """Counts the pair that a deadline belongs to, and returns whether to stop searching."""
        place, size = unpack(due.value)
        self._count += 1
        if place != self._replaced:
            self.size += size
        return self.is_over

    @property
    def is_over(self) -> bool:
        """Whether the search has found enough bytes, or has reached its maximum number of pairs."""
        # Once the required bytes are found, further evictions are optional, and a lower cap
        # applies.
        count_max = EVICTED_COUNT_MAX if self.size < self._required else ADVANCE_LIMIT
        return self.size >= self._wanted or self._count >= count_max


class Budget:
    """The total size and the TTL deadlines of either all small pairs or all large pairs."""

    def __init__(self, view: View, families: tuple[bytes, bytes], fields: list[int]) -> None:
        # Each `low` is a time before which that index has no deadlines.
        size, low, low_evictable = fields or (0, 0, 0)
        self.size: int = size
        lasting_prefix, evictable_prefix = families
        self.lasting = DueIndex(view, lasting_prefix, low)  # For pairs that are not evictable.
        self.evictable = DueIndex(view, evictable_prefix, low_evictable)

    @property
    def fields(self) -> list[int]:
        """The values to store: the size, and the `low` time of each index."""
        return [self.size, self.lasting.low, self.evictable.low]

    def index_of(self, pair: StoredPair) -> DueIndex:
        """Returns the index for the deadline of a pair."""
        return self.evictable if pair.evictable else self.lasting

    def next_deadline(self) -> int:
        """Returns the cluster time at which the budget's next pair expires, or `NEVER`."""
        return min(self.lasting.next(), self.evictable.next())


class Maps:
    """Reads and writes pairs, and keeps the counters and indexes consistent with them."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(HEAD)
        fields: list[int] = [] if record is None else list(unpack(record))
        # Each budget has three fields.
        self.small = Budget(view, (DUE, DUE_EVICTABLE), fields[:3])
        self.large = Budget(view, (DUE_LARGE, DUE_LARGE_EVICTABLE), fields[3:])
        self._dirty = False  # Whether `save` has to write the budgets.

    @property
    def size(self) -> int:
        """The bytes of all pairs."""
        return self.small.size + self.large.size

    def budget_of(self, pair: StoredPair) -> Budget:
        """Returns the budget in which a pair counts."""
        return self.large if pair.is_large else self.small

    def find(self, place: bytes) -> StoredPair | None:
        """Returns the pair at a place, or None. The pair may have expired."""
        record = self._view.get(place)
        return None if record is None else StoredPair(*unpack(record))

    def scan(self, prefix: bytes, after: bytes | None) -> Iterator[tuple[bytes, StoredPair]]:
        """Yields places and pairs in the order of their places, including expired pairs."""
        count = _LARGE_SCAN_COUNT if self.large.size > _SCAN_SIZE_MAX else _SCAN_COUNT
        for place, record in pairs_of(self._view, prefix, after, count):
            yield place, StoredPair(*unpack(record))

    def count_of(self, name: str) -> int:
        """Returns the number of keys in a map."""
        record = self._view.get(HEAD + name.encode())
        if record is None:
            return 0
        count, _ = unpack(record)
        return int(count)

    def store(self, place: bytes, pair: StoredPair) -> None:
        """Stores a pair, replacing any existing pair at that place."""
        size = size_of(place, pair.value)
        budget = self.budget_of(pair)
        old = self.find(place)
        if old is None:
            self._view.create(place, pair.encode())
            self._count(place, count_change=1, size_change=size)
        else:
            self._leave_budget(place, old)
            self._view.put(place, pair.encode())
            self._count(place, count_change=0, size_change=size - size_of(place, old.value))
        budget.size += size
        if pair.deadline:
            budget.index_of(pair).add(pair.deadline, u64(pair.version), pack(place, size))

    def remove(self, place: bytes, pair: StoredPair) -> None:
        """Removes an existing pair."""
        self._leave_budget(place, pair)
        self._view.delete(place)
        self._count(place, count_change=-1, size_change=-size_of(place, pair.value))

    def next_deadline(self) -> int:
        """Returns the cluster time at which the next pair expires, or `NEVER`."""
        return min(self.small.next_deadline(), self.large.next_deadline())

    def expire(self, until: int, limit: int) -> int:
        """Removes up to `limit` pairs that have expired by `until`, and returns their number."""
        count = 0
        for budget in (self.small, self.large):
            count += self._take(budget, budget.lasting, until, limit - count)
            count += self._take(budget, budget.evictable, until, limit - count)
        return count

    def evict(self) -> bool:
        """Removes the small evictable pair that expires first. Returns False if there is none."""
        return self._take(self.small, self.small.evictable, until=_LATEST, limit=1) > 0

    def make_room(
        self, budget: Budget, elapsed: int, replaced: bytes, required: int, wanted: int
    ) -> bool:
        """Frees bytes in a budget by removing expired pairs first, and then evictable pairs.

        - `elapsed`: the current cluster time.
        - `replaced`: the place that is about to be overwritten. Its bytes do not count as freed.
        - `required`: if fewer bytes can be freed, nothing is removed and the result is False.
        - `wanted`: the number of bytes to free if possible.
        """
        search = _Search(replaced, required, wanted)
        expired_count = budget.lasting.count_until(elapsed, search.take)
        evicted_count = 0
        if not search.is_over:
            evicted_count = budget.evictable.count_until(_LATEST, search.take)
        if search.size < required:
            return False
        self._take(budget, budget.lasting, elapsed, expired_count)
        self._take(budget, budget.evictable, _LATEST, evicted_count)
        return True

    def save(self) -> None:
        """Writes the budgets if they have changed. Called at the end of each log entry."""
        if self._dirty:
            self._dirty = False
            fields = self.small.fields
            if any(self.large.fields):
                fields += self.large.fields
            self._view.put(HEAD, pack(*fields))

    def _take(self, budget: Budget, index: DueIndex, until: int, limit: int) -> int:
        """Removes up to `limit` pairs with deadlines up to `until`, and returns their number."""
        if index.next() > until:
            # Nothing is due. Do not call `index.take`, which would still advance `index.low`.
            # `save` would not write that change, because only a changed pair sets `_dirty`.
            return 0
        taken = index.take(until, limit)
        for due in taken:
            place, size = unpack(due.value)
            self._view.delete(place)
            self._count(place, count_change=-1, size_change=-size)
            budget.size -= size
        return len(taken)

    def _leave_budget(self, place: bytes, pair: StoredPair) -> None:
        budget = self.budget_of(pair)
        budget.size -= size_of(place, pair.value)
        if pair.deadline:
            budget.index_of(pair).remove(pair.deadline, u64(pair.version))

    def _count(self, place: bytes, count_change: int, size_change: int) -> None:
        """Adds to a map's stored count and size. Creates or deletes the map as necessary."""
        self._dirty = True
        name = name_in(place)
        if not name:
            return  # Receipts belong to no map.
        counts_key = HEAD + name
        record = self._view.get(counts_key)
        if record is None:
            self._view.create(counts_key, pack(count_change, size_change))
            self._view.create(PAIR + name + END, b"")
            return
        count_before, size_before = unpack(record)
        if count_before + count_change:
            self._view.put(counts_key, pack(count_before + count_change, size_before + size_change))
        else:
            self._view.delete(counts_key)
            self._view.delete(PAIR + name + END)
