"""Tracks the deadlines of waiting requests with one heap and one timer.

Removal is lazy. An answered request stays in the heap until its deadline, or until most requests in
the heap are answered. A large request is removed as soon as it is answered. Otherwise the heap
would keep it in memory, although the node's memory limits no longer count it.
"""

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any, Protocol

from cluster.server.requests.quota import LARGE_REQUEST_SIZE
from cluster.server.requests.requester import Requester, Tag

# The heap is rebuilt when its answered requests outnumber the unanswered ones by more than this.
_SLACK = 64
# The most requests that one call of `_ring` expires. Expiring that many takes a few milliseconds.
RING_COUNT_MAX = 200


class Timed(Protocol):
    """A request with a deadline. If it is unanswered by then, the clock calls `expire(request)`."""

    tag: Tag
    deadline: float  # loop time
    answered: bool
    timed: bool  # whether a `WaitClock` is tracking the request

    @property
    def expire(self) -> Callable[[Any], None]: ...


class Waiter:
    """A claim that waits for tasks, or a query that waits for a result. It implements `Timed`."""

    __slots__ = (
        "answered",
        "deadline",
        "expire",
        "parked",
        "queue",
        "reserve",
        "session",
        "tag",
        "timed",
        "want",
    )

    def __init__(
        self, session: Requester, tag: Tag, deadline: float, expire: Callable[[Any], None]
    ) -> None:
        self.session = session
        self.tag = tag
        self.deadline = deadline
        self.expire = expire
        self.answered = False
        self.timed = False
        self.parked = False  # whether it is waiting in `ParkedClaims` or `ParkedQueries`
        # The remaining attributes are used only for claims.
        self.queue = ""  # the queue from which the claim is expected to take tasks
        self.want = 0  # the maximum number of tasks to take
        self.reserve = 0  # bytes that are reserved for its answer


class WaitClock:
    """Expires waiting requests at their deadlines. It is full at `count_max` requests."""

    def __init__(self, loop: asyncio.AbstractEventLoop, count_max: int) -> None:
        self.loop = loop
        self.count = 0  # the number of unanswered requests
        self._count_max = count_max
        # Each entry is (deadline, sequence number, request). The number breaks ties.
        self._heap: list[tuple[float, int, Timed]] = []
        self._numbers = count()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0

    @property
    def full(self) -> bool:
        """Whether the maximum number of requests is waiting."""
        return self.count >= self._count_max

    def add(self, waiter: Timed) -> None:
        """Starts tracking the deadline of a request."""
        waiter.timed = True
        self.count += 1
        heappush(self._heap, (waiter.deadline, next(self._numbers), waiter))
        self._arm()

    def remove(self, waiter: Timed) -> None:
        """Marks a request as answered, so that it will not expire."""
        waiter.answered = True
        if waiter.timed:
            waiter.timed = False
            self.count -= 1
            is_large = waiter.tag.size > LARGE_REQUEST_SIZE
            # `len(self._heap)` is answered + unanswered, and `self.count` is unanswered. So the
            # comparison below means: answered > _SLACK + unanswered.
            if is_large or len(self._heap) > _SLACK + 2 * self.count:
                self._heap = [entry for entry in self._heap if not entry[2].answered]
                heapify(self._heap)

    def _arm(self) -> None:
        """Sets the timer to the earliest deadline, unless it already fires by then."""
        if not self._heap:
            return
        deadline = self._heap[0][0]  # the first entry has the earliest deadline
        if self._timer is not None:
            if self._timer_at <= deadline:
                return
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = self.loop.call_at(deadline, self._ring)

    def _ring(self) -> None:
        """Expires the requests whose deadline has passed."""
        self._timer = None
        # Timers may fire up to a millisecond early.
        cutoff = self.loop.time() + 0.001
        heap = self._heap
        for _ in range(RING_COUNT_MAX):
            if not heap or heap[0][0] > cutoff:
                break
            waiter = heappop(heap)[2]
            if not waiter.answered:
                waiter.expire(waiter)
                heap = self._heap  # `remove` may have replaced the heap
        self._arm()

    def stop(self) -> None:
        """Cancels the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
