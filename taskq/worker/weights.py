"""Divides a worker's slots between its queues by weight. A slot runs one task at a time.

A claim lists queues, which the cluster tries in order. This module chooses that order, and the
number of tasks. A queue is idle if it has run out of tasks, and busy otherwise. The busy queues
borrow the slots of idle queues.

For example, if a queue's share is 2.5 slots:

- The queue is entitled to 2 slots. It gets at most 3, so that long tasks cannot occupy every slot.
- Queues compete for such a third slot by their usage, which is run time divided by weight. The
  queue with the lowest usage goes first.
- While all slots are occupied, only the queue with the lowest usage has its share rounded up.

The worker also prefetches the tasks that it expects to start within `HORIZON_SECS`.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from taskq.client.leases.claims import ClaimPlan
from taskq.functions.target import WorkerError
from taskq.limits import WEIGHT_MAX
from taskq.results import ClaimedTask
from taskq.worker.executors.pace import FLOOR_SECS, HORIZON_SECS

# A queue that has received less than its share may catch up later. This credit is limited: for each
# slot, it is at most this time plus the duration of one typical run.
CREDIT_SECS = 1.0
# The weight of the latest run in the moving average of run times.
_SMOOTHING = 0.2


@dataclass(slots=True, eq=False)
class _Queue:
    """Tracks how much one queue uses the worker. A run executes one task, or one batch of tasks."""

    name: str
    weight: int
    # The total seconds of the finished runs, divided by the weight.
    used: float = 0.0
    # The number of unfinished runs. A task in a batch counts as a fraction of a run.
    runs: float = 0.0
    # The number of tasks that unanswered claims may take from this queue.
    asked: int = 0
    # The moving average of the run times, or 0 until the first run has ended.
    typical_secs: float = 0.0
    # The batch size of the most recent task.
    batch: int = 1
    # Whether the queue ran out of tasks in the last claim that tried it.
    is_idle: bool = False

    @property
    def load(self) -> float:
        """The number of unfinished and requested runs, rounded to remove floating-point errors."""
        return round(self.runs + self.asked / self.batch, 6)

    @property
    def expected(self) -> float:
        """The estimated value of `used` after the current load has finished."""
        # Until a run has been measured, assume that each run takes `HORIZON_SECS`.
        return self.used + self.load * (self.typical_secs or HORIZON_SECS) / self.weight

    def shortfall(self, slots: float) -> int:
        """Returns how many more tasks are needed to fill `slots`, including prefetched tasks."""
        # Each slot needs one active run, plus the runs that are prefetched for it.
        runs_per_slot = 1
        if self.typical_secs:
            runs_per_slot += int(HORIZON_SECS / self.typical_secs)
        return round((math.ceil(slots) * runs_per_slot - self.load) * self.batch)

    def rank(self, own_slots: float, slots: float) -> tuple[bool, bool, float]:
        """Returns the queue's sort key for a claim. The lowest key goes first.

        `own_slots` is the queue's share by weight. `slots` also includes any borrowed slots.
        """
        is_satisfied = self.shortfall(slots) <= 0
        has_own_share = self.load >= math.floor(own_slots)
        return is_satisfied, has_own_share, self.expected


class Weights:
    """Plans the claims of a worker with `concurrency` slots.

    `batch_of` returns the batch size for a task name. Raises WorkerError for an invalid weight.
    """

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
        """Plans a claim for at most `count` tasks. The plan is empty if no queue needs more."""
        queues = self._queues.values()
        busy_weight = sum(queue.weight for queue in queues if not queue.is_idle)
        total_weight = sum(queue.weight for queue in queues)
        is_full = sum(queue.load for queue in queues) >= self._concurrency
        lowest_usage = min((queue.expected for queue in queues if not queue.is_idle), default=0.0)

        def own_slots(queue: _Queue) -> float:
            return self._concurrency * queue.weight / total_weight

        def slots(queue: _Queue) -> float:
            if queue.is_idle:
                return own_slots(queue)
            # The busy queues divide all slots among themselves, including the slots of idle queues.
            share = self._concurrency * queue.weight / busy_weight
            if is_full and queue.expected > lowest_usage:
                return math.floor(share)
            return share  # `shortfall` rounds this up

        order = sorted(queues, key=lambda queue: queue.rank(own_slots(queue), slots(queue)))
        # The main source of tasks is the first busy queue, or the first queue if all are idle.
        source_index = next((index for index, queue in enumerate(order) if not queue.is_idle), 0)
        source = order[source_index]
        if source.shortfall(slots(source)) <= 0:
            return ClaimPlan([], 0)
        # The idle queues before the source may supply tasks too, if they have received new ones.
        # A claim that waits for new tasks must watch every queue.
        included = order if wait_secs else [*order[:source_index], source]
        shortfalls = [queue.shortfall(slots(queue)) for queue in included]
        # All the tasks could come from a single queue, so the smallest shortfall limits the claim.
        count = max(1, min(count, *shortfalls))
        for queue in included:
            queue.asked += count
        answered = partial(self._answered, included, count)
        return ClaimPlan([queue.name for queue in included], count, answered)

    def _answered(self, order: list[_Queue], count: int, tasks: list[ClaimedTask] | None) -> None:
        """Updates the queues after a claim for `count` tasks has returned `tasks`.

        `tasks` is None if the claim was cancelled or failed. Its queues may still have tasks then.
        """
        for queue in order:
            queue.asked -= count
        if tasks is None:
            return
        if not tasks:
            for queue in order:
                queue.is_idle = True
            return
        # `served` supplied the last task. The queues before it were tried first, and are empty.
        served = self._queues[tasks[-1].queue]
        served.is_idle = False
        for queue in order[: order.index(served)]:
            queue.is_idle = True
            queue.used = max(queue.used, served.used)  # an idle queue does not save up time
        # Limit how far any queue can lag behind the served queue (see `CREDIT_SECS`).
        for queue in self._queues.values():
            credit_secs = (CREDIT_SECS + queue.typical_secs) * self._concurrency
            queue.used = max(queue.used, served.used - credit_secs / queue.weight)

    def taken(self, task: ClaimedTask) -> None:
        """Records that the worker has accepted a task."""
        queue = self._queues[task.queue]
        queue.batch = self._batch_of(task.name)
        queue.runs += 1 / queue.batch

    def ended(self, task: ClaimedTask, secs: float) -> None:
        """Records that an accepted task has run for `secs`, which is 0 if it never started."""
        queue = self._queues[task.queue]
        run_fraction = 1 / self._batch_of(task.name)
        queue.runs -= run_fraction
        if secs:
            secs = max(secs, FLOOR_SECS)
            queue.used += secs * run_fraction / queue.weight
            smoothing = _SMOOTHING if queue.typical_secs else 1  # the first run sets the average
            queue.typical_secs += (secs - queue.typical_secs) * smoothing
