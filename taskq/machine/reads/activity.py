"""Reports a queue's throughput, and how long its oldest ready task has waited.

A queue's counts of submits, completions and failures are not replicated. They restart from 0 with
the node, so only the difference between two samples is meaningful.

Ready tasks are sorted by their place, whose rank is derived from the task's priority.
"""

from collections.abc import Iterator
from typing import NamedTuple

from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.results import QueuePage

# The largest possible sequence number.
_SEQUENCE_MAX = (1 << 64) - 1


class Activity(NamedTuple):
    """A sample of one queue's counts."""

    waiting: int  # tasks that are waiting for a worker or for their due time
    running: int
    # Totals since this node started.
    submitted: int
    completed: int
    failed: int


def activity_of(queue: Queue) -> Activity:
    """Returns a sample of a queue's counts."""
    counts = queue.by_state
    # Suspended workflows are stored as waiting tasks, but wait for one of their steps.
    waiting = counts.waiting - queue.suspended
    # A submit moves a task out of the state `new`, which no task ever enters. That count is
    # therefore the negative of the number of submits.
    submitted = -counts.new
    return Activity(waiting, counts.leased, submitted, counts.completed, queue.failed)


def oldest_ready_ms(state: State, queue: Queue, now: int) -> int:
    """Returns how long a queue's oldest ready task has been ready, or 0 if there is none."""
    since = queue.times.oldest(now)
    # `queue.times` counts tasks by the second in which they became ready. `count` covers the newest
    # second, and `stored` covers the others.
    tracked_count = queue.times.count + queue.times.stored
    if tracked_count < queue.ready:
        # `queue.times` lacks the tasks that were ready before the upgrade to feature level 4.
        for task in state.tasks.load_many(list(_first_ids(state, queue))):
            assert task is not None, "a place without a task"
            # `moved_wall` is 0 if no change of state was recorded after the submission.
            ready_since = task.moved_wall or task.submitted_wall
            since = min(since, ready_since)
    return now - since


def aged(page: QueuePage, passed_ms: int) -> QueuePage:
    """Returns a copy of the page with `passed_ms` added to the age of each oldest ready task.

    The page's ages are as of the last log entry. In a cluster without workers, that entry may be
    days old.
    """
    queues = []
    for queue in page.queues:
        if queue.ready_high or queue.ready_normal or queue.ready_low:
            age_ms = (queue.oldest_ready_ms or 0) + max(passed_ms, 0)
            queues.append(queue._replace(oldest_ready_ms=age_ms))
        else:
            queues.append(queue)
    return page._replace(queues=queues)


def _sequence_of(front: bytes) -> int:
    """Extracts the sequence number from `front`: the place and id of a sub-queue's first task."""
    _, sequence = keys.from_place(front[: keys.PLACE_SIZE])
    return sequence


def _first_ids(state: State, queue: Queue) -> Iterator[bytes]:
    """Yields the ids of the candidates for a queue's oldest ready task.

    One candidate comes from the sub-queues of flow control. The others are the first task of each
    priority.
    """
    fronts = state.flow.fronts(state, queue.name)
    if fronts:
        front = min(fronts, key=_sequence_of)
        yield front[keys.PLACE_SIZE :]
    prefix = queue.window.prefix
    # No ready task has a place below `queue.low`. A scan excludes its starting key.
    place = keys.before(queue.low)
    while found := state.view.scan(prefix, prefix + place, 1):
        key, task_id = found[0]
        yield task_id
        # With ageing, the rank depends on the waiting time, so tasks are not grouped by priority.
        if queue.ageing_ms:
            return
        rank, _ = keys.from_place(key[len(prefix) :])
        place = keys.place(rank, _SEQUENCE_MAX)  # skip the other tasks of this priority
