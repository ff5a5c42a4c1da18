"""Tasks that wait for a time: scheduled (delay, run-at, delayed release) and retrying.

    s <due> <seq>  cluster time (delays, retries)      w <due> <seq>  wall time (run-at)

`Advance` promotes what is due. A task starts early only if an operator orders it (`end_wait`).

From feature level 4 on, a task that is scheduled far ahead counts as *delayed* until it is ready.
Such tasks have bounds of their own (`submit.py`).
"""

from __future__ import annotations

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

_FAMILY = {BY_ELAPSED: keys.DUE_ELAPSED, BY_WALL: keys.DUE_WALL}
_FAR_MS = 30 * 60_000


def is_far(state: State, delay_ms: int, at_wall_ms: int | None) -> bool:
    """Whether a task with this delay or date counts as delayed."""
    ahead_ms = delay_ms if at_wall_ms is None else at_wall_ms - state.wall
    return ahead_ms > _FAR_MS and state.runs(levels.DELAYED_BOUND)


def wait_until(state: State, task: Task, to: int, clock: int, due_ms: int) -> None:
    """Moves a task to SCHEDULED or RETRYING until `due_ms` of the clock; with `NO_DUE`, until
    `set_due` gives it a time. The caller saves it."""
    move(state, task, to)
    if clock != NO_DUE:
        set_due(state, task, clock, due_ms)
    state.view.create(keys.waiting_prefix(task.queue) + task.id, b"")


def set_due(state: State, task: Task, clock: int, due_ms: int) -> None:
    """Gives a scheduled or retrying task its time, or another one. The caller saves it."""
    _remove_due(state, task)
    state.sequence += 1
    task.due_clock, task.due_ms, task.due_sequence = clock, due_ms, state.sequence
    state.indices[_FAMILY[clock]].add(due_ms, keys.u64(task.due_sequence), task.id)
    is_delayed = is_far(state, due_ms - state.elapsed, due_ms if clock == BY_WALL else None)
    is_counted = is_delayed and task.state == SCHEDULED and not task.steps & BEGUN
    _count_delayed(state, task, task.size if is_counted else 0)


def _count_delayed(state: State, task: Task, size: int) -> None:
    state.counters.delayed += bool(size) - bool(task.delayed_size)
    state.counters.delayed_size += size - task.delayed_size
    task.delayed_size = size


def leave_schedule(state: State, task: Task) -> None:
    """Removes a task from the index of what is due."""
    _remove_due(state, task)
    _forget_due(state, task)


def _remove_due(state: State, task: Task) -> None:
    if task.due_clock != NO_DUE:
        state.indices[_FAMILY[task.due_clock]].remove(task.due_ms, keys.u64(task.due_sequence))


def _forget_due(state: State, task: Task) -> None:
    state.view.delete(keys.waiting_prefix(task.queue) + task.id)
    task.due_clock, task.due_ms, task.due_sequence = NO_DUE, 0, 0
    _count_delayed(state, task, 0)


def promote(state: State, limit: int) -> int:
    """Makes at most `limit` due tasks ready, by both clocks; how many it was."""
    due = state.indices[keys.DUE_ELAPSED].take(state.elapsed, limit)
    due += state.indices[keys.DUE_WALL].take(state.wall, limit - len(due))
    for first in range(0, len(due), HEADS_AT_ONCE):
        ids = [one.value for one in due[first : first + HEADS_AT_ONCE]]
        for task in state.tasks.load_many(ids):
            assert task is not None, "a schedule without a task"
            _become_ready(state, task)
    return len(due)


def end_wait(state: State, task: Task) -> None:
    """Makes a task ready before its time, as if that had come. Saves it."""
    _remove_due(state, task)
    _become_ready(state, task)


def _become_ready(state: State, task: Task) -> None:
    _forget_due(state, task)
    make_ready(state, task)
    start_ttl(state, task)
    state.tasks.save(task)
