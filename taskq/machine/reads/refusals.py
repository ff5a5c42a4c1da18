"""Works out which submits a queue would refuse now for lack of room.

It asks the rules of a submit about one more task, so the texts are those that a producer gets. That
task has the mean size of the tasks that have filled the queue.
"""

from collections import defaultdict
from functools import cached_property

from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.live.usage import Failed
from taskq.machine.rules.capacity import why_full
from taskq.machine.rules.removal import dead_size
from taskq.machine.rules.submit import why_capped
from taskq.machine.store.task import DEAD, RETRYING
from taskq.results import REFUSALS_SHOWN

# The number of task names with failed tasks that a query reads. This takes a few milliseconds.
_NAME_COUNT_READ = 5_000
# No task has this name, because stored keys use the character as a separator.
_ANY_NAME = "\0"


class Refusals:
    """Answers for the queues of one query."""

    def __init__(self, state: State) -> None:
        self._state = state

    def of(self, queue: Queue) -> list[str]:
        """Returns the messages of the first few refusals. Most queues have none."""
        state = self._state
        if queue.name == WEBHOOK_QUEUE:  # Deliveries are never refused.
            return []
        size = max(queue.waiting_size // max(queue.waiting - queue.by_state.retrying, 1), 1)
        refusal = why_capped(state, queue.name, count=1) or why_full(
            state, queue.name, _ANY_NAME, count=1, size=size, delayed=False
        )
        if refusal is not None:
            return [refusal.message]
        refusals = []
        if queue.delayed:
            refusals.append(why_full(state, queue.name, _ANY_NAME, 1, size, delayed=True))
        if self._may_refuse_a_name(queue):
            for name, failed in self._failed_by_queue[queue.name]:
                size = self._mean_size(queue, name, failed)
                refusals.append(why_full(state, queue.name, name, 1, size, delayed=False))
        messages = dict.fromkeys(refusal.message for refusal in refusals if refusal is not None)
        return list(messages)[:REFUSALS_SHOWN]

    def _may_refuse_a_name(self, queue: Queue) -> bool:
        """Returns False if the totals show that no name has too many failed tasks."""
        state = self._state
        if not (queue.by_state.dead or queue.by_state.retrying):
            return False
        # The further task is at most as large as all present ones.
        size_max = 2 * (state.counters.waiting_size + dead_size(state))
        return (
            queue.waiting >= state.settings.queue_depth_threshold
            or size_max > state.settings.queue_bytes_threshold
        )

    @cached_property
    def _failed_by_queue(self) -> dict[str, list[tuple[str, Failed]]]:
        by_queue = defaultdict(list)
        for queue, name, failed in self._state.usage.list_failed(_NAME_COUNT_READ):
            by_queue[queue].append((name, failed))
        return by_queue

    def _mean_size(self, queue: Queue, name: str, failed: Failed) -> int:
        names = self._state.names
        row = None if names is None else names.rows.get(queue.name, {}).get(name)
        if row is None:
            count = queue.by_state.dead + queue.by_state.retrying
        else:
            count = row.states[DEAD] + row.states[RETRYING]
        return (failed.dead_size + failed.retrying_size) // max(count, 1)
