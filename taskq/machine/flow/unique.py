"""Unique keys: a task has its key from the entry that makes it to the entry that ends it.

    free --submit--> held --the task ends--> free
                       +--it completes before `unique_for_ms` is over--> kept --that time--> free

If its key is taken, a submit runs with its own arguments and terms, or joins a task that will still
do that work. (For feature level 2, see `legacy.py`.)

    the newest task of the key   join        refuse      replace              debounce
    waits                        joined      refused     cancelled; new task  `debounce.py`
    runs                         joined      refused     a successor (*)      a successor (*)
    is being cancelled, rolls back,
      or makes this submit       successor   successor   a successor (*)      a successor (*)
    has completed (kept)         joined      refused     a new task           a new task

A successor is scheduled without a time, and gets the key and its time when the holder ends.
(*) The running task is cancelled when its run ends, instead of being tried again.

A workflow that has begun counts as running, and so does one that has died with undos pending. It
is cancelled only by `replace`, and only if it has undos pending. A child is refused in every case.
"""

from __future__ import annotations

from typing import NamedTuple

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.records import KEY
from taskq.machine.live.moves import start_ttl, stop_ttl
from taskq.machine.live.state import State
from taskq.machine.records.due import NEVER
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.ending import expire
from taskq.machine.rules.schedule import set_due
from taskq.machine.store.task import (
    BEGUN,
    CANCEL_STORED,
    COMPLETED,
    LEASED,
    NO_DUE,
    NO_TTL,
    ROLLS_BACK,
    WAITING_STATES,
    Draft,
    Task,
    shown,
)
from taskq.messages.terms import SUBMITTER, Terms, read_tokens

# Fields of a `Hold` at feature level 2.
_LEVEL_2_COUNT = 6


class Hold(NamedTuple):
    """The record of a key. Times are cluster time."""

    holder: bytes
    since_ms: int  # when the newest task of the key was submitted
    kept_until: int = 0  # 0: the holder has not ended
    successor: bytes = b""
    due_clock: int = NO_DUE  # when the successor may start
    due_ms: int = 0
    # From feature level 3 on.
    keeps_holder: bool = False  # the holder is tried again although it has a successor
    token: int = 0  # that of the newest task at `since_ms`
    holder_since_ms: int = 0  # `since_ms` before there was a successor
    wanted_until: int = 0  # submits that joined a run of the holder would not expire before

    def encode(self) -> bytes:
        """The record."""
        return pack(*self) if any(self[_LEVEL_2_COUNT:]) else pack(*self[:_LEVEL_2_COUNT])

    @property
    def newest(self) -> bytes:
        """The task that a further submit meets."""
        return self.successor or self.holder


def key_in(queue: str, unique: str) -> bytes:
    """A unique key with its queue."""
    return queue.encode() + b"\0" + unique.encode()


def find_hold(state: State, key: bytes) -> Hold | None:
    """Who has a key now. Changes nothing."""
    hold = _read(state, key)
    return None if hold is None or 0 < hold.kept_until <= state.elapsed else hold


def living_hold(state: State, key: bytes) -> Hold | None:
    """Expires the key's waiting tasks whose TTL has passed, and returns the remaining hold."""
    hold = find_hold(state, key)
    while hold is not None and (task := newest_waiting(state, hold)) is not None:
        if not 0 < task.ttl_deadline <= state.elapsed:
            break
        expire(state, task)
        hold = find_hold(state, key)
    return hold


def _read(state: State, key: bytes) -> Hold | None:
    record = state.view.get(KEY + key)
    return None if record is None else Hold(*unpack(record))


def newest_waiting(state: State, hold: Hold) -> Task | None:
    """The newest task of a key, if it waits."""
    task = None if hold.kept_until else state.tasks.load(hold.newest)
    return task if task is not None and is_waiting(task) else None


def is_waiting(task: Task) -> bool:
    """For its key, a workflow counts as running from its first step to its end."""
    return task.state in WAITING_STATES and not task.steps & BEGUN


def _hold_of(state: State, task: Task) -> Hold | None:
    terms = task.terms
    return _read(state, key_in(task.queue, terms.unique)) if terms and terms.unique else None


def holder_before(state: State, task: Task) -> bytes:
    """The task for whose end a successor waits; empty for other tasks."""
    hold = _hold_of(state, task)
    return hold.holder if hold is not None and hold.successor == task.id else b""


def after_run(state: State, task: Task) -> bytes:
    """Called before a task is retried. Returns the successor that runs instead, or empty bytes.
    Extends the task's TTL for submits that have joined it meanwhile."""
    hold = _hold_of(state, task) if state.runs(levels.SUCCESSOR_REPLACES_RETRY) else None
    if hold is None:
        return b""
    if hold.wanted_until == NEVER:
        task.ttl_left = NO_TTL
    elif hold.wanted_until and task.ttl_left != NO_TTL:
        task.ttl_left = max(task.ttl_left, hold.wanted_until - state.elapsed)
    return b"" if hold.keeps_holder else hold.successor


def save_hold(state: State, key: bytes, hold: Hold) -> None:
    """Changes the record of a key that is held."""
    state.view.put(KEY + key, hold.encode())


def take_key(state: State, key: bytes, task_id: bytes) -> None:
    """Gives a task a key that is free, or kept by a completed task."""
    flow, old, new = state.memory(Flow), _read(state, key), Hold(task_id, state.elapsed)
    if old is None:
        state.view.create(KEY + key, new.encode())
        flow.records.count += 1
    else:
        assert old.kept_until, "two tasks of one key"
        flow.kept_keys.remove(old.kept_until, key)
        flow.records.count -= 1
        save_hold(state, key, new)


def key_is_taken(holder: bytes) -> Refusal:
    """The refusal of a task whose key another one has."""
    return refuse(ErrorCode.ALREADY_EXISTS, f"task {shown(holder)} has the same unique key")


def retake_key(state: State, task: Task, terms: Terms) -> Refusal | None:
    """A dead task is to be redriven: it needs its key again."""
    if task.is_dead_with_undos:
        return None
    key = key_in(task.queue, terms.unique)
    hold = find_hold(state, key)
    if hold is not None:
        return key_is_taken(hold.newest)
    take_key(state, key, task.id)
    return None


def free_key(state: State, task: Task, terms: Terms) -> None:
    """A task with a unique key has ended."""
    flow, key = state.memory(Flow), key_in(task.queue, terms.unique)
    hold = _read(state, key)
    assert hold is not None, "a task without its key"
    until = hold.since_ms + terms.unique_for_ms
    if hold.successor == task.id:
        since_ms = hold.holder_since_ms or hold.since_ms
        save_hold(state, key, Hold(hold.holder, since_ms, wanted_until=hold.wanted_until))
    elif hold.successor:
        successor = state.tasks.load(hold.successor)
        assert successor is not None, "a key without its successor"
        set_due(state, successor, hold.due_clock, hold.due_ms)
        state.tasks.save(successor)
        save_hold(state, key, Hold(successor.id, hold.since_ms))
    elif task.state == COMPLETED and until > state.elapsed:
        save_hold(state, key, Hold(task.id, hold.since_ms, until))
        flow.kept_keys.add(until, key)
        flow.records.count += 1
    else:
        state.view.delete(KEY + key)
        flow.records.count -= 1


def forget_holder(state: State, task: Task) -> None:
    """An operator deletes an ended task. If it keeps its key, the next submit must not join it."""
    hold = _hold_of(state, task)
    if hold is not None and hold.kept_until and hold.holder == task.id and task.terms is not None:
        flow, key = state.memory(Flow), key_in(task.queue, task.terms.unique)
        flow.kept_keys.remove(hold.kept_until, key)
        state.view.delete(KEY + key)
        flow.records.count -= 2


def drop_kept_keys(state: State, count_max: int) -> int:
    """Deletes the records of keys and idle rates whose time is over; returns how many."""
    flow = state.memory(Flow)
    if flow.kept_keys.next() > state.elapsed:
        return 0
    over = flow.kept_keys.take(state.elapsed, count_max)
    for due in over:
        state.view.delete(KEY + due.rest)
    flow.records.count -= 2 * len(over)
    flow.records.keys_low = flow.kept_keys.low
    return len(over)


def is_passed(state: State, hold: Hold, written: dict[str, str]) -> bool:
    """Whether a submit with these terms is neither joined to the newest task of its key nor refused
    because of it. That is so if the task is being cancelled, rolls back, or makes the submit
    itself."""
    if state.step_counts.is_used and not hold.kept_until:
        task = state.tasks.load(hold.newest)
        if task is not None and task.steps & (CANCEL_STORED | ROLLS_BACK):
            return True
    lease = state.leases.by_task.get(hold.newest)
    if lease is None:
        return False
    submitter = read_tokens(written.get(SUBMITTER, ""))
    return lease.cancel_requested or any(low <= lease.token <= high for low, high in submitter)


def outlast(state: State, key: bytes, hold: Hold, draft: Draft) -> None:
    """A submit joins a task, which must not expire before the submit would have."""
    task = None if hold.kept_until else state.tasks.load(hold.newest)
    if task is None or task.ttl_left == NO_TTL:
        return
    until: int = NEVER
    if draft.task.ttl_left != NO_TTL:
        until = state.elapsed + max(0, delay_ms_of(state, draft)) + draft.task.ttl_left
    if task.state == LEASED:  # a running task cannot be changed
        save_hold(state, key, hold._replace(wanted_until=max(until, hold.wanted_until)))
    elif until > (task.ttl_deadline or state.elapsed + task.ttl_left):
        ttl_ms = NO_TTL if until == NEVER else until - state.elapsed
        set_ttl(state, task, ttl_ms, is_running=bool(task.ttl_deadline))
        state.tasks.save(task)


def delay_ms_of(state: State, draft: Draft) -> int:
    """How long a submit asks to wait; negative for a date in the past."""
    return draft.delay_ms if draft.run_at_wall_ms is None else draft.run_at_wall_ms - state.wall


def set_ttl(state: State, task: Task, ttl_ms: int, *, is_running: bool) -> None:
    """Gives a waiting task another TTL. `is_running`: whether its clock runs from now on."""
    stop_ttl(state, task)
    task.ttl_left = ttl_ms
    if is_running:
        start_ttl(state, task)
