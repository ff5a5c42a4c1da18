"""Which task of a queue is next: highest priority first, then first in, first out.

A ready task's key ends in (rank, sequence); the smallest is next. Without ageing the rank is
255 - priority. With ageing, one step of priority is worth `ageing_ms` of waiting: the rank is
the moment of becoming ready plus (255 - priority) * ageing_ms, so that nobody who comes more than
255 * ageing_ms later can pass, and the order never has to be computed anew.

`ReadyWindow` is a cache of the next ready tasks of one queue, refilled by `scan` from where it
ended, so that deleted keys are not walked again. It may hold tasks that are no longer ready; who
pops checks the task. `WindowBudget` keeps the windows of all queues together within bounds.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.view import View

# Tasks read ahead at once by a queue that is claimed from: so many at first, twice as many with
# each refill, and so many at most, which makes the scan cheap per task (about 0.3 MiB).
FIRST_COUNT = 16
REFILL_COUNT = 2_048
# A window grows to so many refills if it then has all tasks of its queue: each scan makes the
# young tasks write their places.
WHOLE_REFILLS = 4
# All windows, beside what each has at first: about 20 MiB where each is as full as it may be.
TOTAL_COUNT = 65_536

# Tasks that have left a window are let go of while the processor's cache still has them.
_LEFT_COUNT_MAX: Final = 128

# (place, task id)
Place = tuple[bytes, bytes]


class WindowBudget:
    """Shares out what windows may hold: a refill doubles its window's room, and where there is not
    enough for all, those that were not refilled for longest fall back to what they began with."""

    __slots__ = ("_grown", "_total")

    def __init__(self) -> None:
        self._grown: dict[ReadyWindow, None] = {}  # the one refilled last at the end
        self._total = 0

    def grow(self, window: ReadyWindow, room_max: int) -> None:
        """More room for a window that is refilled, or full."""
        self._grown.pop(window, None)
        self._grown[window] = None
        room = min(2 * window.room, room_max)
        self._total += room - window.room
        window.room = room
        while self._total > TOTAL_COUNT:
            oldest = next(iter(self._grown))
            if oldest is window:
                return
            del self._grown[oldest]
            self._total -= oldest.room - FIRST_COUNT
            oldest.room = FIRST_COUNT
            oldest.shrink()

    def leave(self, window: ReadyWindow) -> None:
        """The room of a window that is not used any more is free."""
        if window in self._grown:
            del self._grown[window]
            self._total -= window.room - FIRST_COUNT


class ReadyWindow:
    """The next ready tasks of one queue. Everything up to `_edge` is in `_next`; beyond is not.
    `_edge` None: all ready tasks of the queue are in `_next`. At most twice `room` are.

    `_next` has their places, and `_ids` their ids. These are lists in order, because nearly all
    tasks come at the end and all leave at the start: those before `_start` have left."""

    __slots__ = (
        *("_edge", "_ids", "_is_claimed_from", "_next", "_budget", "_start", "_view"),
        *("prefix", "room"),
    )

    def __init__(self, view: View, budget: WindowBudget, queue: str, edge: bytes | None) -> None:
        self._view = view
        self._budget = budget
        self.room = FIRST_COUNT
        self.prefix = keys.ready_prefix(queue)
        self._next: list[bytes] = []
        self._ids: list[bytes] = []
        self._start = 0
        self._edge = edge
        self._is_claimed_from = False

    def push(self, place: bytes, task_id: bytes) -> None:
        """A task became ready; one beyond the edge will be read when its turn comes."""
        if self._edge is not None and place > self._edge:
            return
        waiting = self._next
        if not waiting or place > waiting[-1]:
            waiting.append(place)
            self._ids.append(task_id)
        else:
            position = bisect_right(waiting, place, self._start)
            waiting.insert(position, place)
            self._ids.insert(position, task_id)
        if len(waiting) > 2 * self.room and self._edge is None and self._is_claimed_from:
            self._budget.grow(self, WHOLE_REFILLS * REFILL_COUNT)
        if len(waiting) > 2 * self.room:
            self.shrink()

    def pop(self, ready_count: int = 0) -> Place | None:
        """Takes the next task, or None when no task is ready. `ready_count`: how many are, if that
        is known."""
        self._is_claimed_from = True
        if not self._next:
            if self._edge is None:
                return None
            self._refill(self._edge, ready_count)
            if not self._next:
                return None
        found = self._next[self._start], self._ids[self._start]
        self._start += 1
        if self._start == len(self._next) or self._start >= min(self.room, _LEFT_COUNT_MAX):
            self._drop_left()
        return found

    def upcoming(self, count: int) -> list[bytes]:
        """Ids of the tasks that `pop` gives next, as far as they are read already; at most so
        many."""
        return self._ids[self._start : self._start + count]

    def shrink(self) -> None:
        """Lets go of what has left; then, if need be, of what is far away."""
        self._drop_left()
        if len(self._next) > self.room:
            del self._next[self.room :], self._ids[self.room :]
            self._edge = self._next[-1]

    def _drop_left(self) -> None:
        del self._next[: self._start], self._ids[: self._start]
        self._start = 0

    def _refill(self, edge: bytes, ready_count: int) -> None:
        whole = WHOLE_REFILLS * REFILL_COUNT
        self._budget.grow(self, whole if 0 < ready_count < whole else REFILL_COUNT)
        found = self._view.scan(self.prefix, self.prefix + edge, self.room)
        size = len(self.prefix)
        self._next = [key[size:] for key, _ in found]
        self._ids = [task_id for _, task_id in found]
        self._edge = self._next[-1] if len(found) == self.room else None
