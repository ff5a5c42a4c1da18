"""What goes on in a queue, and how far it is behind.

Counts of submits, completions and failures by queue are no part of the state: they begin anew with
each start of a node, and only differences between two looks say something.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.results import QueuePage

_LAST = (1 << 64) - 1


class Activity(NamedTuple):
    """Of one queue: tasks that wait for a worker or for their time, and that run, now; and what
    happened since this node started."""

    waiting: int
    running: int
    submitted: int
    completed: int
    failed: int


def activity_of(queue: Queue) -> Activity:
    """What goes on in a queue."""
    counts = queue.by_state
    waiting = counts.waiting - queue.suspended
    return Activity(waiting, counts.leased, -counts.new, counts.completed, queue.failed)


def oldest_ready_ms(state: State, queue: Queue, now: int) -> int:
    """How long the oldest ready task of a queue has been ready; 0 if there is none."""
    since = queue.times.oldest(now)
    if queue.times.count + queue.times.stored < queue.ready:  # some are from before the upgrade
        for task in state.tasks.load_many(list(_first_ids(state, queue))):
            assert task is not None, "a place without a task"
            since = min(since, task.moved_wall or task.submitted_wall)
    return now - since


def aged(page: QueuePage, passed_ms: int) -> QueuePage:
    """The page so long after the last entry. A cluster without workers may write none for days."""
    queues = [
        one._replace(oldest_ready_ms=(one.oldest_ready_ms or 0) + max(passed_ms, 0))
        if one.ready_high or one.ready_normal or one.ready_low
        else one
        for one in page.queues
    ]
    return page._replace(queues=queues)


def _first_ids(state: State, queue: Queue) -> Iterator[bytes]:
    """The first task of each priority, and the earliest of those that are first in a line."""
    if fronts := state.flow.fronts(state, queue.name):
        front = min(fronts, key=lambda one: keys.from_place(one[: keys.PLACE_SIZE])[1])
        yield front[keys.PLACE_SIZE :]
    prefix, place = queue.window.prefix, keys.before(queue.low)
    while found := state.view.scan(prefix, prefix + place, 1):
        key, task_id = found[0]
        yield task_id
        if queue.ageing_ms:  # all priorities are mixed
            return
        place = keys.place(keys.from_place(key[len(prefix) :])[0], _LAST)
