"""Enforces the deadlines of all of a client's calls with a single timer.

The calls are kept in a heap, ordered by deadline. A call that ends in time is not removed
immediately. Instead, ended calls are pruned in bulk.
"""

import asyncio
import heapq
from collections.abc import Callable
from itertools import count
from typing import Final

from taskq.client.calls.call import Call

# The heap is pruned when it has doubled since the last pruning, and grown by this many more calls.
ENDED_CALLS_MAX = 1_000

# A heap entry is the tuple (deadline, sequence number, call, timeout). These are indexes into it.
_DEADLINE: Final = 0
_CALL: Final = 2


class Deadlines:
    """Calls `expired(call, timeout)` for each call that has not ended by its deadline."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, expired: Callable[[Call, float], None]
    ) -> None:
        self._loop = loop
        self._expired = expired
        self._heap: list[tuple[float, int, Call, float]] = []
        self._numbers = count()  # Sequence numbers break ties, because calls cannot be compared.
        self._size_after_pruning = 0
        self._cancelled_count = 0  # The number of cancellations since the last pruning.
        self._timer: asyncio.Handle | None = None
        # When the timer fires. It is stored here because uvloop's handle may lack `when()`.
        self._timer_at = 0.0

    def add(self, call: Call, timeout: float) -> None:
        """Starts watching a call. If its deadline moves earlier, add the call again."""
        heap = self._heap
        if len(heap) > 2 * self._size_after_pruning + ENDED_CALLS_MAX:
            self._prune()
        heapq.heappush(heap, (call.deadline, next(self._numbers), call, timeout))
        if self._timer is None or call.deadline < self._timer_at:
            self._set_timer(call.deadline)

    def note_cancelled(self) -> None:
        """Counts a cancelled call, and prunes the heap once half of it has been cancelled."""
        self._cancelled_count += 1
        if 2 * self._cancelled_count >= len(self._heap):
            self._prune()

    def _prune(self) -> None:
        heap = self._heap
        heap[:] = [entry for entry in heap if not entry[_CALL].future.done()]
        heapq.heapify(heap)
        self._size_after_pruning = len(heap)
        self._cancelled_count = 0

    def clear(self) -> None:
        """Removes all calls, and cancels the timer."""
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _set_timer(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(when, self._expire_due_calls)
        self._timer_at = when

    def _expire_due_calls(self) -> None:
        self._timer = None
        heap = self._heap
        now = self._loop.time()
        while heap:
            deadline, _, call, timeout = heap[0]
            has_ended = call.future.done()
            if deadline > now and not has_ended:
                break
            heapq.heappop(heap)
            if not has_ended:
                self._expired(call, timeout)
        if heap:
            self._set_timer(heap[0][_DEADLINE])
