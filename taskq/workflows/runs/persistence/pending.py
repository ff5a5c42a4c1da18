"""Collects the new steps of a workflow into batches, each of which fits into one command.

A step is *pending* until `exchange.py` sends its batch to the cluster.
"""

from collections import deque

from taskq.limits import ENTRY_WEIGHT, MIB
from taskq.messages.steps import (
    COMMAND_COUNT_MAX,
    Child,
    StepResult,
    Timer,
)

# The size at which a batch of steps is full. It is far below the limits of the log and the wire.
_SIZE_MAX = MIB
# A generous estimate of a step's size on the wire, apart from its value, payload and headers.
_STEP_SIZE = 600
# Each child has a weight of 2, so this many children fill one entry of the Raft log. A larger
# fan-out takes several commands, so that other clients' commands can run in between.
_CHILD_COUNT_MAX = ENTRY_WEIGHT // 2
# The most steps in a batch. This leaves space in the command for one more item, which is added when
# the batch is sent: the hashes of the steps' arguments.
BATCH_COUNT_MAX = COMMAND_COUNT_MAX - 1


class StepBatch:
    """The steps of one command. The cluster numbers results before children and timers."""

    def __init__(self) -> None:
        self.results: list[StepResult] = []
        self.children: list[Child] = []
        self.timers: list[Timer] = []
        # The names of stored steps to drop.
        self.drops: list[str] = []
        # The number of items in all four lists, and their estimated bytes.
        self.count = 0
        self.size = 0


class Pending(deque[StepBatch]):
    """The pending steps, batched so that the cluster numbers them in the order of creation."""

    def add_result(self, result: StepResult) -> None:
        """Adds a result.

        If the last batch has children or timers, the result starts a new batch. In the same batch,
        it would be numbered before them.
        """
        follows_other_steps = bool(self and (self[-1].children or self[-1].timers))
        size = len(result.value or b"") + len(result.error)
        self._batch_for(size, needs_new=follows_other_steps).results.append(result)

    def add_child(self, child: Child) -> None:
        """Adds a child."""
        task = child.task
        size = len(task.payload) + sum(map(len, (*task.headers.values(), *task.terms.values())))
        is_full = bool(self) and len(self[-1].children) == _CHILD_COUNT_MAX
        self._batch_for(size, needs_new=is_full).children.append(child)

    def add_timer(self, timer: Timer) -> None:
        """Adds a timer."""
        self._batch_for(size=0).timers.append(timer)

    def add_drop(self, name: str) -> None:
        """Adds the name of a step to drop, so that the next run creates that step again.

        The first drop starts a new batch, and further drops join that batch.
        """
        can_join_last_batch = bool(self and self[-1].drops)
        self._batch_for(size=0, needs_new=not can_join_last_batch).drops.append(name)

    def keep_results(self, refused: list[StepResult]) -> None:
        """Discards everything except results, and puts the `refused` results first."""
        results = refused + [result for batch in self for result in batch.results]
        self.clear()
        for result in results:
            self.add_result(result)

    def _batch_for(self, size: int, *, needs_new: bool = False) -> StepBatch:
        """Reserves space for a step with `size` bytes of content, and returns its batch."""
        size += _STEP_SIZE
        is_full = self and (self[-1].count == BATCH_COUNT_MAX or self[-1].size + size > _SIZE_MAX)
        if needs_new or is_full or not self:
            self.append(StepBatch())
        batch = self[-1]
        batch.count += 1
        batch.size += size
        return batch
