"""Keeps the unfinished waits of an async workflow in the order in which they must end.

Each waiting branch sleeps on a future called its *waiter*. The cluster numbers the workflow's
results. The wait whose result has the lowest number ends first, in every run.
"""

import asyncio
import heapq
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from taskq.workflows.coroutines.branches import Until
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.waiting.waits import Waitable

# The result of a waiter is a pair: the value of the wait, and the exception to raise or None.
Waiter = asyncio.Future[Any]


class Ready(NamedTuple):
    """A wait that has a result. These tuples sort in the order in which the waits must end."""

    number: int
    # Breaks ties between equal numbers: `Waitable.rank` if set, or else the wait's serial number.
    order: int
    # A last tie-breaker, because futures cannot be compared.
    waiter_id: int
    waiter: Waiter


class Waiters:
    """The unfinished waits of one run. `order` numbers the waits as they begin."""

    def __init__(self, run: Run, order: Iterator[int]) -> None:
        self._run = run
        self._order = order
        # What each waiter is waiting for, oldest first.
        self.waitables: dict[Waiter, Waitable] = {}
        self._orders: dict[Waiter, int] = {}
        # A heap. An entry may be outdated, so `first` checks it before returning it.
        self._ready: list[Ready] = []
        # The value of `run.reader.version` when `_ready` was built. That counter increases when
        # the run reads new results, and the heap must then be rebuilt. -1 forces the first build.
        self._version = -1
        # The waiters that wait for a condition, grouped so that each condition is tested once.
        self.untils: dict[Callable[[], bool], list[Waiter]] = {}

    def __bool__(self) -> bool:
        return bool(self.waitables)

    def add(self, waiter: Waiter, waitable: Waitable) -> None:
        """Registers a new wait."""
        self.waitables[waiter] = waitable
        self._orders[waiter] = waitable.rank or next(self._order)
        self._push_if_ready(waiter)
        if isinstance(waitable, Until) and waitable.is_over:
            self.untils.setdefault(waitable.is_over, []).append(waiter)

    def remove(self, waiter: Waiter) -> None:
        """Removes a wait that has ended or was cancelled."""
        self.waitables.pop(waiter, None)
        self._orders.pop(waiter, None)

    def waitable_of(self, waiter: Waiter) -> Waitable | None:
        """Returns what a future is waiting for, or None if it is not an unfinished waiter."""
        waitable = self.waitables.get(waiter)
        if waitable is None or waiter.done():
            return None
        return waitable

    def first(self) -> Ready | None:
        """Returns the wait whose result has the lowest number, or None if no wait has a result."""
        run = self._run
        if self._version != run.reader.version:
            self._version = run.reader.version
            self._ready = []
            for waiter in self.waitables:
                self._push_if_ready(waiter)
        while self._ready:
            ready = self._ready[0]
            waitable = self.waitable_of(ready.waiter)
            if waitable is not None and waitable.number(run) == ready.number:
                return ready
            heapq.heappop(self._ready)
            # The wait is unfinished, but its result has changed: another branch has taken the
            # signal that it would have received.
            if waitable is not None:
                self._push_if_ready(ready.waiter)
        return None

    def _push_if_ready(self, waiter: Waiter) -> None:
        if number := self.waitables[waiter].number(self._run):
            heapq.heappush(self._ready, Ready(number, self._orders[waiter], id(waiter), waiter))

    def end_untils(self) -> bool:
        """Ends the waits whose conditions now hold. Returns whether there were any."""
        count_before = len(self.waitables)
        fulfilled = [condition for condition in self.untils if condition()]
        for condition in fulfilled:
            for waiter in self.untils.pop(condition):
                if not waiter.done():
                    self.remove(waiter)
                    waiter.set_result((None, None))
        return len(self.waitables) < count_before
