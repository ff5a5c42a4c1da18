"""What goes on in a queue, and how far it is behind.

Counts of submits, completions and failures by queue are no part of the state: they begin anew with
each start of a node, and only differences between two looks say something.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import NamedTuple

from taskq.limits import LIST_SCAN_MAX
from taskq.machine.live.feature import FRONT_COUNT_MAX
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import DID_FAIL, READY, Task
from taskq.machine.store.task_index import Wanted

# Tasks that are read in a row in the search for the oldest. Usually the first one ends it.
_READ_COUNT = 32
# Lines in which it looks behind the first task.
_LINE_COUNT = 8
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


def oldest_ready_ms(state: State, queue: Queue) -> int:
    """How long the oldest ready task of a queue has been ready; 0 if there is none.

    An index by that time would slow every task. But a task gets a rising sequence with its place,
    so the oldest is the first of a priority or of a line. The exceptions are searched within a
    bound. The result is always the age of a real task, so it is never too high.
    """
    if not queue.ready:
        return 0
    if not queue.oldest_wall:
        fronts = state.flow.fronts(state, queue.name)
        found = chain(_of_priorities(state, queue), _of_lines(state, fronts))
        if queue.ageing_ms or len(fronts) == FRONT_COUNT_MAX:
            found = chain(found, _submitted_first(state, queue))
        queue.oldest_wall = min(
            (one.moved_wall or one.submitted_wall for one in found), default=state.wall
        )
    return max(state.wall - queue.oldest_wall, 0)


def _of_priorities(state: State, queue: Queue) -> Iterator[Task]:
    """With ageing all priorities are mixed, so there is only one front."""
    place = keys.before(queue.low)
    while (first := _task_after(state, queue.window.prefix, place)) is not None:
        yield from _at_front(state, first)
        if queue.ageing_ms or queue.ready == 1:
            return
        place = keys.place(keys.from_place(first.place)[0], _LAST)


def _of_lines(state: State, fronts: list[bytes]) -> Iterator[Task]:
    by_sequence = sorted(fronts, key=lambda front: keys.from_place(front[: keys.PLACE_SIZE])[1])
    for number, front in enumerate(by_sequence):
        first = _ready(state, front[keys.PLACE_SIZE :])
        yield from _at_front(state, first) if number < _LINE_COUNT else [first]
        if not _has_returned(first):
            return


def _has_returned(task: Task) -> bool:
    """Whether it may be younger than its place: it was woken or released, or lost its worker."""
    return task.token > 0 and task.outcome != DID_FAIL


def _at_front(state: State, first: Task) -> Iterator[Task]:
    """Tasks from `first` on, up to one that has not returned. All behind that are younger."""
    yield first
    if not _has_returned(first):
        return
    prefix, task = keys.ready_prefix(first.queue, first.line), first
    for _, task_id in state.view.scan(prefix, prefix + first.place, _READ_COUNT):
        yield (task := _ready(state, task_id))
        if not _has_returned(task):
            return
    # Returned tasks were claimed before the others, so a bisection finds where they end.
    (rank, low), high = keys.from_place(task.place), state.sequence
    middle = low
    while low < high:
        found = _task_after(state, prefix, keys.place(rank, middle))
        if found is not None:
            yield found
        if found is not None and found.place < keys.place(rank, _LAST) and _has_returned(found):
            low = middle + 1
        else:
            high = middle
        middle = (low + high) // 2


def _submitted_first(state: State, queue: Queue) -> Iterator[Task]:
    """The ready tasks with the lowest ids, up to one that has been ready since its submit."""
    wanted = Wanted(READY, queue.name, None)
    ids = islice(state.tasks.find(wanted, b"", _READ_COUNT), LIST_SCAN_MAX)
    for task_id in islice((one for one in ids if one not in state.leases.by_task), _READ_COUNT):
        task = state.tasks.load(task_id)
        if task is not None and (task.state, task.queue) == (READY, queue.name):
            yield task
            if not task.moved_wall:
                return


def _task_after(state: State, prefix: bytes, place: bytes) -> Task | None:
    found = state.view.scan(prefix, prefix + place, 1)
    return _ready(state, found[0][1]) if found else None


def _ready(state: State, task_id: bytes) -> Task:
    task = state.tasks.load(task_id)
    assert task is not None, "a place without a task"
    return task
