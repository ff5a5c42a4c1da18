"""A minimal replacement for asyncio's event loop, whose time only the test advances."""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any


class Handle:
    def __init__(self, callback: Callable[..., None], args: tuple[Any, ...]) -> None:
        self.callback = callback
        self.args = args
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True

    def run(self) -> None:
        if not self.cancelled:
            self.callback(*self.args)


class VirtualLoop:
    """An event loop that runs callbacks only during `settle` and `advance`."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.rounds = 0
        self._ready: deque[Handle] = deque()
        self._timers: list[tuple[float, int, Handle]] = []
        self._numbers = count()

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., None], *args: Any) -> Handle:
        handle = Handle(callback, args)
        self._ready.append(handle)
        return handle

    def call_later(self, delay: float, callback: Callable[..., None], *args: Any) -> Handle:
        return self.call_at(self.now + delay, callback, *args)

    def call_at(self, when: float, callback: Callable[..., None], *args: Any) -> Handle:
        handle = Handle(callback, args)
        heappush(self._timers, (when, next(self._numbers), handle))
        return handle

    @property
    def timers(self) -> int:
        """The number of pending timers."""
        return sum(not handle.cancelled for _, _, handle in self._timers)

    def settle(self, rounds_max: int = 10_000) -> None:
        """Runs the ready callbacks, and those that they schedule, without advancing time."""
        while self._ready:
            self.rounds += 1
            assert rounds_max, "the callbacks keep scheduling each other"
            rounds_max -= 1
            for _ in range(len(self._ready)):
                self._ready.popleft().run()

    def advance(self, seconds: float) -> None:
        """Advances time, and runs each timer at the moment when it is due."""
        self.settle()
        end = self.now + seconds
        while self._timers and self._timers[0][0] <= end:
            when, _, handle = heappop(self._timers)
            self.now = max(self.now, when)
            handle.run()
            self.settle()
        self.now = end
