"""Records leave: retention by age and by bytes, and deletion. Ids stay known (`forgetting.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq.limits import ATTEMPT_HISTORY_MAX
from taskq.machine.live import age
from taskq.machine.live.forgetting import RemovedIds, forget_due
from taskq.machine.records import keys
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    CONTENT_SIZE_IN_HEAD,
    DEAD,
    ENDED_STATES,
    HEADS_AT_ONCE,
    RECORD_SIZE,
    Task,
    read_heads,
)
from taskq.results import Done

if TYPE_CHECKING:
    from taskq.commands import Retain
    from taskq.machine.live.state import State


def remove_task(state: State, task: Task) -> None:
    """Deletes a dead task; it must have left its retention index."""
    removed = RemovedIds(state)
    _delete(state, task, removed)
    removed.save()


def _delete(state: State, task: Task, removed: RemovedIds) -> None:
    view, counters = state.view, state.counters
    if state.index is not None:
        state.index.removed(task)
    if not task.is_bundled:
        view.delete(keys.TASK + task.id)
    if task.state == DEAD and task.payload_size > CONTENT_SIZE_IN_HEAD:
        view.delete(keys.PAYLOAD + task.id)
    if task.result_size > CONTENT_SIZE_IN_HEAD:
        view.delete(keys.RESULT + task.id)
    if task.attempt > 1 or task.state != COMPLETED:
        # A completed run has no record, so that of the attempt before the last 20 is still there.
        for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX), task.attempt + 1):
            view.delete(keys.attempt_key(task.id, number))
    counters.by_state.add(task.state, -1)
    if task.state == DEAD:
        counters.dead_size -= task.size
        # To a state that no queue counts: not back to the new ones.
        state.queues.by_name[task.queue].moved(task.priority, DEAD, CANCELLED)
    else:
        assert task.state in ENDED_STATES
        counters.finished_size -= task.size_ended
    counters.removed += 1
    removed.add(task)


def retain(state: State, command: Retain) -> Done:
    """Drops what is past its retention, at most `limit` records of each kind, oldest first. While
    the index is being built, takes as many older tasks into it."""
    limit = command.limit
    state.bundles.save()  # tasks that this entry has completed may be due
    removed = RemovedIds(state)
    _drop_finished(state, limit, removed)
    _drop_dead(state, limit, removed)
    removed.save()
    forget_due(state, limit)
    if state.index is not None:
        state.index.build(limit)
    return Done()


def _drop_finished(state: State, limit: int, removed: RemovedIds) -> None:
    settings, finished, now = state.settings, state.finished, age.now(state)
    ahead: dict[bytes, Task] = {}
    # One by one while bytes decide: no more is dropped than has to be.
    while limit > 0 and (excess := state.counters.finished_size - settings.retention_size_max) > 0:
        ids = finished.take(now, now, 1)
        if not ids:
            return
        task = ahead.get(ids[0]) or state.bundles.take(ids[0])
        if task is None:
            count = min(limit, HEADS_AT_ONCE, 1 + excess // RECORD_SIZE)
            ahead = _own_heads(state, ids + finished.upcoming(count - 1))
            task = ahead[ids[0]]
        _delete(state, task, removed)
        limit -= 1
    if limit > 0:
        _remove(state, finished.take(now, now - settings.retention_ms, limit), removed)


def _drop_dead(state: State, limit: int, removed: RemovedIds) -> None:
    settings, counters, now = state.settings, state.counters, age.now(state)
    while limit > 0:
        over = counters.dead_size > settings.dead_size_max
        until = now if over else now - settings.dead_retention_ms
        due = state.indices[keys.DEAD].take(until, 1 if over else limit) if until >= 0 else []
        _remove(state, [deadline.rest for deadline in due], removed)
        limit -= len(due)
        if not due:
            return


def _remove(state: State, ids: list[bytes], removed: RemovedIds) -> None:
    ahead: dict[bytes, Task] = {}
    for position, task_id in enumerate(ids):
        task = ahead.get(task_id) or state.bundles.take(task_id)
        if task is None:
            ahead = _own_heads(state, ids[position : position + HEADS_AT_ONCE])
            task = ahead[task_id]
        _delete(state, task, removed)


def _own_heads(state: State, ids: list[bytes]) -> dict[bytes, Task]:
    """Tasks in bundles are left out: the disk would be searched in vain for each."""
    return read_heads(state, [task_id for task_id in ids if not state.bundles.has(task_id)])


def next_retention(state: State) -> tuple[int, bool]:
    """When retention is due next by age (`age_time`), and whether it is due now: by bytes, or
    because the window of a removed id has ended or the index is being built."""
    settings = state.settings
    finished = state.finished.next() + settings.retention_ms
    dead = state.indices[keys.DEAD].next() + settings.dead_retention_ms
    due_now = (
        state.counters.finished_size > settings.retention_size_max
        or state.counters.dead_size > settings.dead_size_max
        or state.indices[keys.FORGET_DUE].next() <= state.elapsed
        or (state.index is not None and not state.index.complete)
    )
    return min(finished, dead), due_now
