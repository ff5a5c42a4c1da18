"""Caches the next ready tasks of each queue, in the order in which workers claim them.

Each ready task has a *place*, a sort key made of (rank, sequence number). The task with the
smallest place is next. This means highest priority first, and then first in, first out.

    rank without ageing:  255 - priority
    rank with ageing:     (time of becoming ready) + (255 - priority) * ageing_ms

With ageing, one priority level is worth `ageing_ms` of waiting. A task can then be overtaken only
by tasks that arrive within 255 * ageing_ms, and ranks never need to be recomputed.

`ReadyWindow` is the cache of one queue. `WindowBudget` limits the memory of all windows together.
"""

from bisect import bisect_right
from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.view import View

# An empty window is refilled by scanning the storage. Its capacity starts at FIRST_COUNT tasks, and
# doubles with each refill up to REFILL_COUNT (about 0.3 MiB). Large scans cost less per task.
FIRST_COUNT = 16
REFILL_COUNT = 2_048
# A window may grow further, to WHOLE_REFILLS * REFILL_COUNT tasks, if the whole queue then fits.
# Such a window needs no scans. A scan is costly, because it forces recently submitted tasks to be
# written (`store/young.py`).
WHOLE_REFILLS = 4
# The capacity that all windows share, beyond the FIRST_COUNT tasks that each window always gets.
# It takes at most about 20 MiB.
TOTAL_COUNT = 65_536

# Popped entries are freed in batches of this size, while they are still in the processor's cache.
_POPPED_COUNT_MAX: Final = 128

# An entry of a window: (place, task id).
Entry = tuple[bytes, bytes]


class WindowBudget:
    """Divides `TOTAL_COUNT` among the windows.

    When the budget is exceeded, the least recently grown windows shrink to their initial capacity.
    """

    __slots__ = ("_grown", "_total")

    def __init__(self) -> None:
        self._grown: dict[ReadyWindow, None] = {}  # an ordered set, least recently grown first
        self._total = 0

    def grow(self, window: ReadyWindow, capacity_max: int) -> None:
        """Doubles the capacity of a window, up to `capacity_max`."""
        self._grown.pop(window, None)
        self._grown[window] = None
        capacity = min(2 * window.room, capacity_max)
        self._total += capacity - window.room
        window.room = capacity
        while self._total > TOTAL_COUNT:
            oldest = next(iter(self._grown))
            if oldest is window:
                return
            del self._grown[oldest]
            self._total -= oldest.room - FIRST_COUNT
            oldest.room = FIRST_COUNT
            oldest.shrink()

    def leave(self, window: ReadyWindow) -> None:
        """Frees the capacity of a window that is no longer used."""
        if window in self._grown:
            del self._grown[window]
            self._total -= window.room - FIRST_COUNT


class ReadyWindow:
    """Caches the next ready tasks of one queue.

    An entry may be stale, so the caller of `pop` must check that the task is still ready.
    """

    __slots__ = (
        "_budget",
        "_edge",
        "_ids",
        "_is_claimed_from",
        "_next",
        "_start",
        "_view",
        "prefix",
        "room",
    )

    def __init__(self, view: View, budget: WindowBudget, queue: str, edge: bytes | None) -> None:
        self._view = view
        self._budget = budget
        self.room = FIRST_COUNT  # the capacity; `push` trims the window at twice this size
        self.prefix = keys.ready_prefix(queue)
        # Parallel lists of places and task ids, sorted by place. Plain lists are fast enough,
        # because nearly all tasks arrive at the end, and all tasks leave from the front.
        self._next: list[bytes] = []  # the places
        self._ids: list[bytes] = []
        self._start = 0  # the entries before this index have been popped
        # The window is complete up to this place, and the next scan continues from it.
        # None means that the window holds all ready tasks of the queue.
        self._edge = edge
        self._is_claimed_from = False  # whether `pop` has ever been called

    def push(self, place: bytes, task_id: bytes) -> None:
        """Adds a task that became ready. A task beyond `_edge` is left for a later scan."""
        if self._edge is not None and place > self._edge:
            return
        places = self._next
        if not places or place > places[-1]:
            places.append(place)
            self._ids.append(task_id)
        else:
            position = bisect_right(places, place, self._start)
            places.insert(position, place)
            self._ids.insert(position, task_id)
        # If the window holds the whole of an active queue, try to grow before trimming it.
        if len(places) > 2 * self.room and self._edge is None and self._is_claimed_from:
            self._budget.grow(self, WHOLE_REFILLS * REFILL_COUNT)
        if len(places) > 2 * self.room:
            self.shrink()

    def pop(self, ready_count: int = 0) -> Entry | None:
        """Removes and returns the next entry, or returns None if no task is ready.

        `ready_count` is the number of ready tasks in the queue, or 0 if it is unknown.
        """
        self._is_claimed_from = True
        if not self._next:
            if self._edge is None:
                return None
            self._refill(self._edge, ready_count)
            if not self._next:
                return None
        found = self._next[self._start], self._ids[self._start]
        self._start += 1
        if self._start == len(self._next) or self._start >= min(self.room, _POPPED_COUNT_MAX):
            self._drop_popped()
        return found

    def upcoming(self, count: int) -> list[bytes]:
        """Returns the ids of up to `count` cached tasks that `pop` will return next."""
        return self._ids[self._start : self._start + count]

    def shrink(self) -> None:
        """Frees the popped entries, and trims the window to its capacity."""
        self._drop_popped()
        if len(self._next) > self.room:
            del self._next[self.room :]
            del self._ids[self.room :]
            self._edge = self._next[-1]

    def _drop_popped(self) -> None:
        del self._next[: self._start]
        del self._ids[: self._start]
        self._start = 0

    def _refill(self, edge: bytes, ready_count: int) -> None:
        whole_queue_max = WHOLE_REFILLS * REFILL_COUNT
        fits_whole_queue = 0 < ready_count < whole_queue_max
        self._budget.grow(self, whole_queue_max if fits_whole_queue else REFILL_COUNT)
        found = self._view.scan(self.prefix, self.prefix + edge, self.room)
        size = len(self.prefix)
        self._next = [key[size:] for key, _ in found]
        self._ids = [task_id for _, task_id in found]
        # A scan that does not fill the window has reached the end of the queue.
        self._edge = self._next[-1] if len(found) == self.room else None
