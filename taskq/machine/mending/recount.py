"""Rebuilds the counts and indexes of a state from its surviving tasks.

`strip` works on the stored records. It leaves a state whose tasks have heads, but are neither
counted nor in any queue. A machine then loads that state, and `enter` adds each task by the
ordinary rules. The indexes for listings are built later, as they are after an upgrade.
"""

from typing import Final, NamedTuple

from taskq import levels
from taskq.machine.live.moves import make_ready, move
from taskq.machine.live.state import State, load_level
from taskq.machine.mending.flow_control import recount_flow
from taskq.machine.mending.other_features import recount_other_features
from taskq.machine.mending.records import Losses, StoredState, delete_all, tasks_outside_pages
from taskq.machine.mending.survivors import gather_survivors, load_head
from taskq.machine.mending.workflows import recount_workflows
from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.id_records import split_ids
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.capacity import count_dead
from taskq.machine.rules.ending import count_if_large
from taskq.machine.rules.schedule import wait_until
from taskq.machine.settings import UNLIMITED, load_settings
from taskq.machine.store.counters import TOTALS, Counters
from taskq.machine.store.tag_index import tag_records
from taskq.machine.store.task import (
    COMPLETED,
    DEAD,
    ENDED_STATES,
    LEASED,
    NEW,
    NO_DUE,
    READY,
    RETRYING,
    SUSPENDED,
    Task,
)

# The families that `strip` deletes as a whole.
_DERIVED: Final = (
    keys.READY,
    keys.READY_TIMES,
    keys.DUE_ELAPSED,
    keys.DUE_WALL,
    keys.WAITING,
    keys.TTL,
    keys.FINISHED,
    keys.DEAD,
    keys.LARGE,
    keys.FORGET_DUE,
    keys.LISTED,
    keys.NOTED,
    keys.INDEXED_TO,
    keys.LISTED_BY_TIME,
    keys.TIMELINE,
    keys.TAGGED,
    keys.WAITS,
    keys.NAME,
    keys.NAMED_TO,
    keys.USAGE,
    keys.FORMER_WORKER,
)
# Lost records may have used sequence numbers beyond those that are still known.
_SKIPPED_SEQUENCE_COUNT: Final = 1 << 32


class Moment(NamedTuple):
    """What a log entry reveals about the state that includes it."""

    level: int = levels.LEVEL_FIRST
    elapsed: int = 0
    wall: int = 0


def strip(records: StoredState, moment: Moment, losses: Losses) -> list[bytes]:
    """Deletes everything that `enter` adds, and returns the ids of the tasks to enter."""
    gather_survivors(records, losses)
    delete_all(records, *_DERIVED)
    elapsed = _reset_clocks(records, moment)
    _reset_queues(records, losses)
    _reset_counters(records)
    _reset_usage(records)
    _renew_forgotten_ids(records, elapsed)
    recount_workflows(records, losses)
    recount_flow(records, losses, elapsed)
    recount_other_features(records, losses)
    ids = []
    for task in tasks_outside_pages(records):
        ids.append(task.id)
        for key, value in tag_records(task):
            records.put(key, value)
    return ids


def _reset_clocks(records: StoredState, moment: Moment) -> int:
    """Rewrites the clocks and the feature level, and returns the cluster time."""
    record = records.get(keys.CLOCKS)
    elapsed, wall, sequence, token = (0, 0, 0, 0) if record is None else unpack(record)[:4]
    elapsed, wall = max((elapsed, wall), (moment.elapsed, moment.wall))
    for task in tasks_outside_pages(records):
        _, place_sequence = keys.from_place(task.place or keys.FIRST_PLACE)
        sequence = max(sequence, place_sequence)
        token = max(token, task.token)
    sequence += _SKIPPED_SEQUENCE_COUNT
    records.put(keys.CLOCKS, pack(elapsed, wall, sequence, token, [], keys.FIRST_PLACE, 0))
    level, age_offset = load_level(records.get(keys.LEVEL))
    if level < moment.level:
        age_offset = wall - elapsed if age_offset is None else age_offset
        records.put(keys.LEVEL, pack(moment.level, age_offset))
    return int(elapsed)


def _reset_queues(records: StoredState, losses: Losses) -> None:
    """Keeps only the settings of each queue (see `Queue.encode`), and adds the missing queues."""
    no_tasks = ([0] * 7, keys.FIRST_PLACE, 0, 0)
    for key, record in records.iterate(keys.QUEUE):
        fields = unpack(record)
        records.put(key, pack(*fields[:3], *no_tasks, *fields[7:9]))
    needed = {task.queue for task in tasks_outside_pages(records) if task.state not in ENDED_STATES}
    for name in sorted(needed):
        if records.get(keys.QUEUE + name.encode()) is None:
            records.put(keys.QUEUE + name.encode(), pack(0, 0, False, *no_tasks))
            losses.notes.append(f"the settings of the queue {name}, and whether it was paused")


def _reset_counters(records: StoredState) -> None:
    """Keeps only the cumulative counts (see `Counters.save`). `enter` counts each submit again."""
    counters = Counters(records.get(keys.COUNTERS))
    counters.submitted = counters.removed
    totals = [getattr(counters, name) for name in TOTALS]
    durations = (counters.durations, counters.duration_sum_ms)
    records.put(keys.COUNTERS, pack(Counters(None).states, *durations, 0, 0, 0, totals))


def _reset_usage(records: StoredState) -> None:
    """Lets `enter` count each task for its queue, if the feature level has such counts.

    Otherwise, the older limits of the whole cluster would apply to the log entries that follow, and
    could refuse acknowledged submits. So could the default sizes, if the settings are lost.
    """
    level, _ = load_level(records.get(keys.LEVEL))
    if level < levels.QUEUE_SHARES:
        return
    records.put(keys.USAGE, pack(None))
    if records.get(keys.SETTINGS) is None:
        sizes = [("dead_size_max", UNLIMITED), ("queue_bytes_threshold", UNLIMITED)]
        records.put(keys.SETTINGS, pack(sizes))


def _renew_forgotten_ids(records: StoredState, elapsed: int) -> None:
    """Remembers each surviving id of a removed task for one more deduplication window."""
    until = elapsed + load_settings(records.get(keys.SETTINGS)).dedup_window_ms
    expiry = keys.FORGET_DUE + keys.u64(min(until, SPARED))
    for key, record in records.iterate(keys.FORGOTTEN_TOGETHER):
        records.put(key, None)
        for task_id in split_ids(record):
            if records.get(keys.FORGOTTEN + task_id) is None:
                records.put(keys.FORGOTTEN + task_id, b"")
    for key, _ in records.iterate(keys.FORGOTTEN):
        if load_head(records, key[1:]) is None:
            records.put(expiry + key[1:], b"")
        else:
            records.put(key, None)


def enter(state: State, task_id: bytes) -> None:
    """Counts and indexes a task that `strip` has returned."""
    task = state.tasks.load(task_id)
    assert task is not None, "a stripped task without its head"
    state.counters.submitted += 1
    if task.state >= COMPLETED:
        _enter_ended(state, task)
    else:
        _enter_waiting(state, task)


def _enter_ended(state: State, task: Task) -> None:
    counters = state.counters
    counters.by_state.add(task.state, 1)
    ended = state.age_time(task.ended_ms, task.ended_wall)
    if task.state == DEAD:
        counters.dead_size += task.size
        count_dead(state, task)
        state.queues.of(task).moved(task.priority, NEW, DEAD)
        state.indices[keys.DEAD].add(ended + (SPARED if task.is_dead_with_undos else 0), task.id)
    else:
        counters.finished_size += task.size_ended
        # `Finished.add` would file the task under the present time.
        state.finished.count += 1
        state.view.create(keys.FINISHED + keys.place(ended, state.finished.count), task.id)
    count_if_large(state, task)


def _enter_waiting(state: State, task: Task) -> None:
    to = task.state
    clock = task.due_clock
    task.state = NEW
    task.line = 0
    task.due_clock = NO_DUE
    task.delayed_size = 0
    task.moved_wall = state.wall if state.runs(levels.NAME_COUNTS) else 0
    if task.ttl_deadline:
        state.indices[keys.TTL].add(task.ttl_deadline, task.id)
    if task.total_deadline > 0:
        state.indices[keys.TTL].add(task.total_deadline, keys.total_timeout_suffix(task.id))
    if state.watch(task) and not task.steps & SUSPENDED:
        state.flow.admitted(state, task)
    if to == READY:
        make_ready(state, task)
    else:
        if to == RETRYING:  # the rules let only a running task retry
            move(state, task, READY)
            move(state, task, LEASED)
        wait_until(state, task, to, clock, task.due_ms)
    state.tasks.save(task)
