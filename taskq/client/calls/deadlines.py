"""The deadlines of all calls of a link, with one timer for all of them."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable
from itertools import count

from taskq.client.calls.call import Call

# The heap is cleaned when it holds more than this and twice the calls that were open last time.
ENDED_CALLS_MAX = 1_000


class Deadlines:
    """Calls by deadline. `expired(call, timeout)` is called for each call still open at its
    deadline."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, expired: Callable[[Call, float], None]
    ) -> None:
        self._loop = loop
        self._expired = expired
        self._heap: list[tuple[float, int, Call, float]] = []
        self._numbers = count()  # calls with the same deadline are not compared
        self._live = 0
        self._cancelled_count = 0  # since the heap was last cleaned
        # uvloop's timer for a time that has come is a plain handle, which does not know its time.
        self._timer: asyncio.Handle | None = None
        self._timer_at = 0.0

    def add(self, call: Call, timeout: float) -> None:
        """Watches `call.deadline`; a call may be added again with an earlier one."""
        heap = self._heap
        if len(heap) > 2 * self._live + ENDED_CALLS_MAX:
            self._prune()
        heapq.heappush(heap, (call.deadline, next(self._numbers), call, timeout))
        if self._timer is None or call.deadline < self._timer_at:
            self._act_at(call.deadline)

    def note_cancelled(self) -> None:
        """Called when a call was cancelled, so that many of them do not stay until their
        deadlines."""
        self._cancelled_count += 1
        if 2 * self._cancelled_count >= len(self._heap):
            self._prune()

    def _prune(self) -> None:
        heap = self._heap
        heap[:] = [entry for entry in heap if not entry[2].future.done()]
        heapq.heapify(heap)
        self._live, self._cancelled_count = len(heap), 0

    def clear(self) -> None:
        """Forgets all calls and the timer."""
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _act_at(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = self._loop.call_at(when, self._act), when

    def _act(self) -> None:
        self._timer = None
        heap = self._heap
        now = self._loop.time()
        while heap and (heap[0][0] <= now or heap[0][2].future.done()):
            _, _, call, timeout = heapq.heappop(heap)
            if not call.future.done():
                self._expired(call, timeout)
        if heap:
            self._act_at(heap[0][0])
