"""Manages scheduled and retrying tasks, which wait for a due time.

There is one deadline index for each clock. Delays and retries use the monotonic cluster time, and
tasks scheduled for a date use the wall time. The `Advance` command calls `promote` to make due
tasks ready. An operator can also start a task early (`end_wait`).

From feature level 4 on, a task that is scheduled more than 30 minutes ahead counts as *delayed*
until it is ready. Delayed tasks have separate capacity limits (see `capacity.py`).
"""

from taskq import levels
from taskq.machine.live.moves import make_ready, move, start_ttl
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import (
    BEGUN,
    BY_ELAPSED,
    BY_WALL,
    HEADS_AT_ONCE,
    NO_DUE,
    SCHEDULED,
    Task,
)

# The key prefix of the deadline index for each clock.
_INDEX_PREFIX = {BY_ELAPSED: keys.DUE_ELAPSED, BY_WALL: keys.DUE_WALL}
_FAR_MS = 30 * 60_000


def is_far(state: State, delay_ms: int, at_wall_ms: int | None) -> bool:
    """Returns whether a due time is over 30 minutes ahead. `at_wall_ms` overrides `delay_ms`.

    The result is always False below feature level 4, which introduced delayed tasks.
    """
    ahead_ms = delay_ms if at_wall_ms is None else at_wall_ms - state.wall
    return ahead_ms > _FAR_MS and state.runs(levels.DELAYED_BOUND)


def wait_until(state: State, task: Task, to: int, clock: int, due_ms: int) -> None:
    """Moves a task to SCHEDULED or RETRYING until the time `due_ms` on `clock`.

    If `clock` is `NO_DUE`, the task has no due time until `set_due` is called. The caller must save
    the task.
    """
    move(state, task, to)
    if clock != NO_DUE:
        set_due(state, task, clock, due_ms)
    state.view.create(keys.waiting_prefix(task.queue) + task.id, b"")


def set_due(state: State, task: Task, clock: int, due_ms: int) -> None:
    """Sets or changes the due time of a scheduled or retrying task. The caller must save it."""
    _remove_due(state, task)
    # The sequence number keeps tasks with the same due time in order.
    state.sequence += 1
    task.due_clock = clock
    task.due_ms = due_ms
    task.due_sequence = state.sequence
    state.indices[_INDEX_PREFIX[clock]].add(due_ms, keys.u64(task.due_sequence), task.id)
    at_wall_ms = due_ms if clock == BY_WALL else None
    is_far_ahead = is_far(state, due_ms - state.elapsed, at_wall_ms)
    # Retries, and workflows that have already begun, never count as delayed.
    is_delayed = is_far_ahead and task.state == SCHEDULED and not task.steps & BEGUN
    _count_delayed(state, task, task.size if is_delayed else 0)


def _count_delayed(state: State, task: Task, size: int) -> None:
    """Updates a task's share of the delayed counts. A `size` of 0 means that it is not delayed."""
    change = 0
    if task.delayed_size:
        change -= 1
    if size:
        change += 1
    state.counters.delayed += change
    if change and state.usage.covers(task.id):
        queue = state.queues.of(task)
        queue.delayed += change
        queue.touch()
    state.counters.delayed_size += size - task.delayed_size
    task.delayed_size = size


def leave_schedule(state: State, task: Task) -> None:
    """Removes a scheduled or retrying task from the indexes of such tasks."""
    _remove_due(state, task)
    _forget_due(state, task)


def _remove_due(state: State, task: Task) -> None:
    """Removes a task from its deadline index, if it has a due time."""
    if task.due_clock != NO_DUE:
        state.indices[_INDEX_PREFIX[task.due_clock]].remove(
            task.due_ms, keys.u64(task.due_sequence)
        )


def _forget_due(state: State, task: Task) -> None:
    """Clears a task's due time, and removes it from its queue's list of scheduled tasks."""
    state.view.delete(keys.waiting_prefix(task.queue) + task.id)
    task.due_clock = NO_DUE
    task.due_ms = 0
    task.due_sequence = 0
    _count_delayed(state, task, size=0)


def promote(state: State, limit: int) -> int:
    """Makes up to `limit` due tasks ready, and returns their number."""
    due = state.indices[keys.DUE_ELAPSED].take(state.elapsed, limit)
    due += state.indices[keys.DUE_WALL].take(state.wall, limit - len(due))
    for first in range(0, len(due), HEADS_AT_ONCE):
        ids = [deadline.value for deadline in due[first : first + HEADS_AT_ONCE]]
        for task in state.tasks.load_many(ids):
            assert task is not None, "a schedule without a task"
            _become_ready(state, task)
    return len(due)


def end_wait(state: State, task: Task) -> None:
    """Makes a task ready before its due time, and saves it."""
    _remove_due(state, task)
    _become_ready(state, task)


def _become_ready(state: State, task: Task) -> None:
    _forget_due(state, task)
    make_ready(state, task)
    start_ttl(state, task)
    state.tasks.save(task)
