"""What goes on in a queue, for those that draw it over time.

Counts of submits, completions and failures by queue are no part of the state: they begin anew with
each start of a node, and only differences between two looks say something.
"""

from __future__ import annotations

from typing import NamedTuple

from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys

# Priorities of one queue that are looked at for its oldest task: programs use three.
_PRIORITY_COUNT = 4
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


def oldest_sequence(state: State, queue: Queue) -> int | None:
    """The number under which the oldest ready task became ready: `state.sequence` was below it
    before. None if no task is ready."""
    if not queue.ready:
        return None
    prefix = queue.window.prefix
    place = keys.before(queue.low)
    fronts = state.flow.fronts(state, queue.name)
    oldest = min((keys.from_place(one[: keys.PLACE_SIZE])[1] for one in fronts), default=None)
    for _ in range(1 if queue.ageing_ms else _PRIORITY_COUNT):
        found = state.view.scan(prefix, prefix + place, 1)
        if not found:
            break
        rank, sequence = keys.from_place(found[0][0][len(prefix) :])
        oldest = sequence if oldest is None else min(oldest, sequence)
        place = keys.place(rank, _LAST)  # the next priority begins behind it
    return oldest
