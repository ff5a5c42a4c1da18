"""Two priority queues that give the state machine its earliest deadline.

`DueIndex` stores deadlines in the key-value store, for objects that are not in memory.
`DeadlineHeap` tracks the deadlines of leases and workers, which are always in memory.
"""

from collections.abc import Callable, Mapping
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple, Protocol

from taskq.machine.records import keys
from taskq.machine.records.view import View

# A time later than all real times. It means that there is no deadline.
NEVER: Final = (1 << 63) - 1
# Dead tasks are indexed by their time of death, and deleted when that time is old enough. Adding
# this offset to the time keeps a task from being deleted.
SPARED: Final = 1 << 60
# The number of deadlines that one scan reads into the cache (about 0.2 MiB).
REFILL_COUNT = 1_024
# The cache is trimmed when it exceeds this many deadlines.
WINDOW_COUNT_MAX = 4 * REFILL_COUNT
# The offset in a key at which the time ends.
_TIME_END: Final = 9


class Due(NamedTuple):
    """One deadline of a `DueIndex`. Its first two fields, `due[:2]`, identify it."""

    when: int  # the time in milliseconds
    rest: bytes  # the part of the key that follows the time
    value: bytes  # the value stored under the key


class DueIndex:
    """Stores deadlines under the keys `<family: 1 byte> <time: 8 bytes> <rest>`.

    No deadline is earlier than `low`. The owner persists `low`, so that a scan after a restart can
    skip the deleted keys before it.
    """

    __slots__ = ("_edge", "_family", "_gone", "_heap", "_view", "low")

    def __init__(self, view: View, family: bytes, low: int) -> None:
        self._view = view
        self._family = family
        self.low = low
        self._heap: list[Due] = []  # a cache of the earliest deadlines
        # The (when, rest) pairs of deadlines that were removed, but are still in the heap.
        self._gone: set[tuple[int, bytes]] = set()
        # The heap has every deadline up to this (when, rest). If None, the heap is complete.
        self._edge: tuple[int, bytes] | None = None
        self._refill((low, b""))

    def add(self, when: int, rest: bytes, value: bytes = b"") -> None:
        """Adds a new deadline, which must be earlier than `NEVER`.

        If a deadline is removed and added again, `value` must be the same, because the cached entry
        may be reused.
        """
        assert when < NEVER, when
        self._view.create(self._family + keys.u64(when) + rest, value)
        if when < self.low:
            self.low = when
        if self._edge is not None and (when, rest) > self._edge:
            # The deadline is beyond the cached range. A later `_refill` will read it.
            return
        if (when, rest) in self._gone:
            # The removed entry is still in the heap, so it only has to become valid again.
            self._gone.remove((when, rest))
            return
        heappush(self._heap, Due(when, rest, value))
        if len(self._heap) > WINDOW_COUNT_MAX:
            self._shrink()

    def remove(self, when: int, rest: bytes) -> None:
        """Removes an existing deadline."""
        self._view.delete(self._family + keys.u64(when) + rest)
        if self._edge is None or (when, rest) <= self._edge:
            self._gone.add((when, rest))

    def next(self) -> int:
        """Returns the earliest deadline, or `NEVER`."""
        if self._edge is None and not self._heap:
            return NEVER
        first = self._first()
        return NEVER if first is None else first.when

    def take(self, until: int, limit: int) -> list[Due]:
        """Removes and returns up to `limit` deadlines that are due by `until`, earliest first.

        This advances `low`, which is replicated. Every node must therefore make the same call in
        the same log entry.
        """
        if limit <= 0:
            return []
        taken: list[Due] = []
        while len(taken) < limit:
            first = self._first()
            if first is None or first.when > until:
                break
            heappop(self._heap)
            self._view.delete(self._family + keys.u64(first.when) + first.rest)
            taken.append(first)
        # If the limit was reached, more deadlines may remain between the last one and `until`.
        emptied_until = taken[-1].when if len(taken) == limit else until
        self.low = max(self.low, emptied_until)
        return taken

    def count_until(self, until: int, is_enough: Callable[[Due], bool]) -> int:
        """Counts the deadlines that are due by `until`, without removing them.

        Counting starts at the earliest deadline, and stops after `is_enough(deadline)` returns
        true.
        """
        counted: list[Due] = []
        while True:
            first = self._first()
            if first is None or first.when > until:
                break
            counted.append(heappop(self._heap))
            if is_enough(first):
                break
        for due in counted:
            heappush(self._heap, due)
        return len(counted)

    def _first(self) -> Due | None:
        """Returns the earliest deadline, and leaves it at the top of the heap."""
        heap = self._heap
        gone = self._gone
        while True:
            # Discard removed deadlines from the top of the heap.
            while gone and heap and heap[0][:2] in gone:
                gone.remove(heappop(heap)[:2])
            if heap:
                return heap[0]
            if self._edge is None:
                return None
            self._refill(self._edge)

    def _refill(self, edge: tuple[int, bytes]) -> None:
        """Reads the deadlines that follow `edge` into the empty heap."""
        after = self._family + keys.u64(edge[0]) + edge[1]
        found = self._view.scan(self._family, after, REFILL_COUNT)
        # A sorted list is a valid heap. Extend it in place, because `_first` has a reference to it.
        self._heap += [
            Due(keys.from_u64(key[1:_TIME_END]), key[_TIME_END:], value) for key, value in found
        ]
        self._edge = self._heap[-1][:2] if len(found) == REFILL_COUNT else None

    def _shrink(self) -> None:
        """Trims the cache to the earliest deadlines that still exist."""
        live = sorted(due for due in self._heap if due[:2] not in self._gone)
        self._gone.clear()
        if len(live) > REFILL_COUNT:
            del live[REFILL_COUNT:]
            self._edge = live[-1][:2]
        self._heap = live


class Timed(Protocol):
    """An object with a deadline."""

    @property
    def deadline(self) -> int: ...


class DeadlineHeap[Key: (int, bytes), Item: Timed]:
    """Finds the item with the earliest deadline in a mapping. The lowest key wins a tie.

    The owner may remove items or postpone their deadlines without telling the heap, which keeps
    heartbeats cheap. A stale entry is corrected when it reaches the top.
    """

    __slots__ = ("_heap", "_items")

    def __init__(self, items: Mapping[Key, Item]) -> None:
        self._items: Mapping[Key, Item] = items
        self._heap: list[tuple[int, Key]] = []
        self._rebuild()

    def push(self, key: Key, deadline: int) -> None:
        """Registers a deadline. Call it after adding an item or making its deadline earlier."""
        heappush(self._heap, (deadline, key))
        # Each item needs only one entry. To bound memory, rebuild the heap once it has more than
        # four per item. The extra 64 keeps a small heap from being rebuilt all the time.
        if len(self._heap) > 64 + 4 * len(self._items):
            self._rebuild()

    def next(self) -> int:
        """Returns the earliest deadline, or `NEVER`."""
        heap = self._heap
        while heap:
            when, key = heap[0]
            item = self._items.get(key)
            if item is not None and item.deadline == when:
                return when
            heappop(heap)
            # Reinsert a postponed deadline. An earlier deadline already has an entry, from `push`.
            if item is not None and item.deadline > when:
                heappush(heap, (item.deadline, key))
        return NEVER

    def first(self, until: int) -> Item | None:
        """Returns the earliest item if it is due by `until`. The item is not removed."""
        if self.next() > until:
            return None
        return self._items[self._heap[0][1]]  # heap entries are (deadline, key)

    def _rebuild(self) -> None:
        self._heap = [(item.deadline, key) for key, item in self._items.items()]
        heapify(self._heap)
