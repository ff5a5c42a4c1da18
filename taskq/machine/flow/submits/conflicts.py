"""What a submit does if its unique key is taken, from feature level 3 on.

A submit runs with its own arguments and terms, or joins a task that will still do that work.

    the newest task of the key   join        refuse      replace              debounce
    waits                        joined      refused     cancelled; new task  `debounce.py`
    runs                         joined      refused     a successor (*)      a successor (*)
    runs, and is being cancelled
      or makes this submit       successor   successor   a successor (*)      a successor (*)
    has completed (kept)         joined      refused     a new task           a new task

(*) The running task is cancelled when its run ends, instead of being tried again.

A workflow that has begun counts as running, but is never cancelled for its successor. A child is
refused in every case.
"""

from __future__ import annotations

from taskq.machine.flow.submits.unique import Hold, find_hold, newest_waiting, save_hold
from taskq.machine.live.state import State
from taskq.machine.live.ttl import start_ttl, stop_ttl
from taskq.machine.records.due import NEVER
from taskq.machine.rules.ending import expire
from taskq.machine.store.draft import Draft
from taskq.machine.store.task import CANCEL_STORED, LEASED, NO_TTL, Task
from taskq.terms import Tokens


def living_hold(state: State, key: bytes) -> Hold | None:
    """Expires the key's waiting tasks whose TTL has passed, and returns the remaining hold."""
    hold = find_hold(state, key)
    while hold is not None and (task := newest_waiting(state, hold)) is not None:
        if not 0 < task.ttl_deadline <= state.elapsed:
            break
        expire(state, task)
        hold = find_hold(state, key)
    return hold


def will_not_do_it(state: State, hold: Hold, submitter: Tokens) -> bool:
    """Whether the newest task of a key runs, and is being cancelled or makes the submit itself."""
    if state.step_counts.is_used and not hold.kept_until:
        task = state.tasks.load(hold.newest)
        if task is not None and task.steps & CANCEL_STORED:
            return True
    lease = state.leases.by_task.get(hold.newest)
    if lease is None:
        return False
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
