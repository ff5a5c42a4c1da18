"""Shares the slots of a worker between its queues by weight.

A claim tries its queues in order, so the worker only has to choose the order and the size of each
claim. What one queue cannot use goes to the next.

Two rules decide. A queue keeps the whole slots of its share and gets at most one more, so that long
tasks cannot take all slots. Within these bounds, the queue that has used the least time for its
weight goes first. The one more is not for a queue that is ahead in time, unless a slot is free.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from taskq.client.leases.claims import ClaimPlan
from taskq.functions.target import WorkerError
from taskq.limits import WEIGHT_MAX
from taskq.results import ClaimedTask
from taskq.worker.executors.pace import FLOOR_SECS, HORIZON_SECS

# A queue that has fallen behind may catch up by this long in each slot, and by one run.
CREDIT_SECS = 1.0


@dataclass(slots=True, eq=False)
class _Queue:
    name: str
    weight: int
    # The seconds of its runs that have ended, divided by its weight.
    used: float = 0.0
    # Its runs that were claimed and have not ended, and the tasks that open claims may get of it.
    runs: float = 0.0
    asked: int = 0
    # How long its runs take lately; 0 until the first has ended.
    typical_secs: float = 0.0
    # How many tasks like its last one make one run.
    batch: int = 1
    # Whether the last claim that reached it wanted more than it had.
    is_idle: bool = False

    @property
    def load(self) -> float:
        return round(self.runs + self.asked / self.batch, 6)

    @property
    def expected(self) -> float:
        """What `used` will be when its runs have ended."""
        return self.used + self.load * (self.typical_secs or HORIZON_SECS) / self.weight

    def lack(self, slots: float) -> int:
        """How many more tasks fill so many slots, with the short ones that may wait for them."""
        rounds = 1 + (int(HORIZON_SECS / self.typical_secs) if self.typical_secs else 0)
        return round((math.ceil(slots) * rounds - self.load) * self.batch)

    def rank(self, own: float, slots: float) -> tuple[bool, bool, float]:
        """The lowest goes first. `own`: its slots; `slots`: with those that idle queues lend it."""
        return self.lack(slots) <= 0, self.load >= math.floor(own), self.expected


class Weights:
    """Plans the claims of a worker with `concurrency` slots. `batch_of(name)`: how many tasks of
    that name make one run. Raises WorkerError for an invalid weight."""

    def __init__(
        self, weights: Mapping[str, int], concurrency: int, batch_of: Callable[[str], int]
    ) -> None:
        for name, weight in weights.items():
            if type(weight) is not int or not 1 <= weight <= WEIGHT_MAX:
                raise WorkerError(
                    f"The weight of queue {name} must be a whole number from 1 to {WEIGHT_MAX},"
                    f" not {weight!r}."
                )
        self._queues = {name: _Queue(name, weight) for name, weight in weights.items()}
        self._concurrency = concurrency
        self._batch_of = batch_of

    def plan(self, count: int, wait_secs: float) -> ClaimPlan:
        """The next claim, for at most `count` tasks; for none if all queues have their share."""
        queues = self._queues.values()
        busy = sum(one.weight for one in queues if not one.is_idle)
        every = sum(one.weight for one in queues)
        is_full = sum(one.load for one in queues) >= self._concurrency
        least = min((one.expected for one in queues if not one.is_idle), default=0.0)

        def own(one: _Queue) -> float:
            return self._concurrency * one.weight / every

        def slots(one: _Queue) -> float:
            if one.is_idle:
                return own(one)
            share = self._concurrency * one.weight / busy
            return math.floor(share) if is_full and one.expected > least else share

        order = sorted(queues, key=lambda one: one.rank(own(one), slots(one)))
        # An idle queue may have tasks again, so the claim must fit all up to the first busy one.
        last = next((index for index, one in enumerate(order) if not one.is_idle), 0)
        likely = order[: last + 1]
        if order[last].lack(slots(order[last])) <= 0:
            return ClaimPlan([], 0)
        # The others are asked when that one has run dry. But a claim that waits must hear of all.
        named = order if wait_secs else likely
        count = max(1, min(count, *(one.lack(slots(one)) for one in named)))
        for one in likely:
            one.asked += count
        answered = partial(self._answered, named, likely, count)
        return ClaimPlan([one.name for one in named], count, answered)

    def _answered(
        self, order: list[_Queue], likely: list[_Queue], count: int, tasks: list[ClaimedTask]
    ) -> None:
        for one in likely:
            one.asked -= count
        if not tasks:
            for one in order:
                one.is_idle = True
            return
        served = self._queues[tasks[-1].queue]
        served.is_idle = False
        for one in order[: order.index(served)]:  # an idle queue earns nothing
            one.is_idle, one.used = True, max(one.used, served.used)
        for one in self._queues.values():
            credit_secs = (CREDIT_SECS + one.typical_secs) * self._concurrency
            one.used = max(one.used, served.used - credit_secs / one.weight)

    def taken(self, task: ClaimedTask) -> None:
        """The worker is going to run a task."""
        queue = self._queues[task.queue]
        queue.batch = self._batch_of(task.name)
        queue.runs += 1 / queue.batch

    def ended(self, task: ClaimedTask, secs: float) -> None:
        """The run of a task that was `taken` took so long; 0 if it never started."""
        queue, part = self._queues[task.queue], 1 / self._batch_of(task.name)
        queue.runs -= part
        if secs:
            secs = max(secs, FLOOR_SECS)
            queue.used += secs * part / queue.weight
            queue.typical_secs += (secs - queue.typical_secs) * (0.2 if queue.typical_secs else 1)
