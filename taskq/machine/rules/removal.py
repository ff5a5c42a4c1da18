"""Records leave: retention by age and by bytes, and deletion. Ids stay known for a while."""

from __future__ import annotations

from functools import partial

from taskq.commands import Retain
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    DEAD_LETTER,
    FINISHED,
    RECORD_SIZE,
    Task,
)
from taskq.results import Done


def remove_task(state: State, task: Task) -> None:
    """Deletes a task that has left its retention index. `forgotten_ids.save` must follow."""
    state.tasks.delete(task, _known_until(state, task))
    _count_out(state, task)


def remove_ended(state: State, task: Task) -> None:
    """Deletes a completed, cancelled or expired task before its retention is over."""
    leave_finished(state, task)
    state.tasks.delete_ended(task, _known_until(state, task))
    _count_out(state, task)
    state.tasks.forgotten_ids.save()


def leave_finished(state: State, task: Task) -> None:
    """Takes a completed, cancelled or expired task out of the order of retention."""
    # The second time is that of a task which ended at feature level 1.
    times = (state.age_time(task.ended_ms, task.ended_wall), task.ended_wall)
    is_found = any(state.finished.remove(task.id, ended, state.age_now()) for ended in times)
    assert is_found, "an ended task that retention does not know"


def leave_dead(state: State, task: Task) -> None:
    """Takes a dead task out of the order of retention."""
    state.indices[keys.DEAD].remove(_died_at(state, task), task.id)


def _died_at(state: State, task: Task) -> int:
    """The time in a dead task's key."""
    since_level_2 = state.age_time(task.ended_ms, task.ended_wall)
    if task.is_dead_with_undos:
        return since_level_2 + SPARED
    if state.view.get(keys.DEAD + keys.u64(since_level_2) + task.id) is not None:
        return since_level_2
    return task.ended_wall  # it died at level 1


def _known_until(state: State, task: Task) -> int:
    """Until when the store recognises the id of a deleted task; 0 if that time is over, or if the
    id is kept with the task's steps."""
    until = state.window_end(task.ended_ms)
    return until if until > state.elapsed and not task.steps else 0


def _count_out(state: State, task: Task) -> None:
    counters = state.counters
    counters.by_state.add(task.state, -1)
    if task.state == DEAD:
        counters.dead_size -= task.size
        # To a state that no queue counts: not back to the new ones.
        state.queues.by_name[task.queue].moved(task.priority, DEAD, CANCELLED)
    else:
        assert task.state >= COMPLETED
        counters.finished_size -= task.size_ended
    counters.removed += 1
    state.large.remove(task.id)
    state.removed_ended_wall = max(state.removed_ended_wall, task.ended_wall)
    if state.names is not None:
        state.names.removed(task)
    state.watch(task)  # no hook, but every node must begin to watch at the same moment
    if task.steps:
        state.steps.removed(state, task, state.window_end(task.ended_ms))
    if task.has_output:
        state.output.removed(state, task)


def finished_size(state: State) -> int:
    """Bytes of completed, cancelled and expired tasks, with their steps and output."""
    output = state.output_counts.sizes[FINISHED]
    return state.counters.finished_size + state.step_counts.finished_size + output


def dead_size(state: State) -> int:
    """Bytes of dead tasks, with their steps and output."""
    output = state.output_counts.sizes[DEAD_LETTER]
    return state.counters.dead_size + state.step_counts.dead_size + output


def small_finished_size(state: State) -> int:
    """The part of `finished_size` that is not in the budget of large tasks."""
    return finished_size(state) - state.large.totals.finished_size


def small_dead_size(state: State) -> int:
    """The part of `dead_size` that is not in the budget of large tasks."""
    return dead_size(state) - state.large.totals.dead_size


def retain(state: State, command: Retain) -> Done:
    """Drops what is past its retention, at most `limit` records of each kind, oldest first. While
    the index or the counts by name are being built, takes more older tasks into them."""
    limit, tasks = command.limit, state.tasks
    _drop_large(state, limit)
    tasks.begin_retention()
    _drop_finished(state, limit)
    _drop_dead(state, limit)
    tasks.forgotten_ids.save()
    tasks.forgotten_ids.forget_due(state.elapsed, limit, partial(state.ask, "keeps_id"))
    tasks.index_older(limit)
    state.waits.build(limit, tasks.load, state.note_of)
    if state.names is not None:
        state.names.count_older(tasks, limit, state.wall)
    return Done()


def _drop_large(state: State, limit: int) -> None:
    for _ in range(limit):
        task_id = _next_large(state)
        if task_id is None:
            return
        task = state.tasks.load(task_id)
        assert task is not None, "a budget counts a task that is gone"
        state.large.note_eviction(task.ended_wall)
        if task.state == DEAD:
            leave_dead(state, task)
            remove_task(state, task)
        else:
            remove_ended(state, task)


def _next_large(state: State) -> bytes | None:
    """Returns the id of the large task that has to give way next, if any."""
    large = state.large
    finished = large.next_to_evict(is_dead=False, size_max=state.settings.retention_size_max)
    return finished or large.next_to_evict(is_dead=True, size_max=state.settings.dead_size_max)


def _drop_finished(state: State, limit: int) -> None:
    settings, finished, now = state.settings, state.finished, state.age_now()
    upcoming = finished.upcoming
    # One by one while bytes decide: no more is dropped than has to be.
    while limit > 0 and (excess := small_finished_size(state) - settings.retention_size_max) > 0:
        ids = finished.take(now, now, 1)
        if not ids:
            return
        count = min(limit, 1 + excess // RECORD_SIZE)
        remove_task(state, state.tasks.load_oldest(ids[0], upcoming, count))
        limit -= 1
    if limit > 0:
        _remove(state, finished.take(now, now - settings.retention_ms, limit))


def _drop_dead(state: State, limit: int) -> None:
    settings, now = state.settings, state.age_now()
    while limit > 0:
        over = small_dead_size(state) > settings.dead_size_max
        until = now if over else now - settings.dead_retention_ms
        due = state.indices[keys.DEAD].take(until, 1 if over else limit) if until >= 0 else []
        _remove(state, [deadline.rest for deadline in due])
        limit -= len(due)
        if not due:
            return


def _remove(state: State, ids: list[bytes]) -> None:
    rest = ids[::-1]

    def upcoming(count: int) -> list[bytes]:
        return rest[: -count - 1 : -1]

    while rest:
        remove_task(state, state.tasks.load_oldest(rest.pop(), upcoming, len(ids)))


def next_retention(state: State) -> tuple[int, bool]:
    """When retention is due next by age (`age_time`), and whether it is due now: by bytes, or
    because the window of a removed id has ended or older tasks are being indexed or counted."""
    settings = state.settings
    finished = state.finished.next() + settings.retention_ms
    dead = state.indices[keys.DEAD].next() + settings.dead_retention_ms
    can_drop_dead = state.indices[keys.DEAD].next() < SPARED
    due_now = (
        small_finished_size(state) > settings.retention_size_max
        or (small_dead_size(state) > settings.dead_size_max and can_drop_dead)
        or _next_large(state) is not None
        or state.indices[keys.FORGET_DUE].next() <= state.elapsed
        or state.tasks.is_indexing
        or state.waits.built_to is not None
        or (state.names is not None and state.names.counted_to is not None)
    )
    return min(finished, dead), due_now
