"""The states of a task and the moves between them.

    submit ----> SCHEDULED --due--> READY --claim--> LEASED --complete--> COMPLETED
                                    ^  ^               |
                                    |  |               +--fail, retries left--> RETRYING --+
                                    |  +-----------------------------------due-------------+
                                    +--release, lease expiry, worker death
                                                       +--release with a delay--> SCHEDULED
                                                       +--fail for good, expiries, unknown--> DEAD
    DEAD --redrive--> READY.   Waiting states --cancel--> CANCELLED, --TTL--> EXPIRED.
    CANCELLED, EXPIRED --redrive, if the payload was kept--> READY.
    READY --a debounce gives it another priority, lane or limits--> SCHEDULED.
    READY --a webhook's delivery is beyond the bound of its receiver--> DEAD.
    LEASED --waits for its steps--> SCHEDULED.   READY --its steps are being dropped--> SCHEDULED.
    LEASED with a wanted cancellation --any end but completion--> CANCELLED.

`move` is the only way to change a task's state; it keeps the counts true.

A task's time to live (TTL) is a clock in cluster time that runs while the task waits, from its
submit or its due time. It stands while the task runs. A task whose TTL has run out is never given
to a worker: it expires with the next `Advance`, or when a claim meets it.
"""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.limits import PRIORITY_MAX
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    ENDED_STATES,
    EXPIRED,
    LEASED,
    NEW,
    NO_TTL,
    READY,
    RETRYING,
    SCHEDULED,
    WAITING_STATES,
    Task,
)

MOVES: dict[int, frozenset[int]] = {
    NEW: frozenset({SCHEDULED, READY}),
    SCHEDULED: frozenset({READY, CANCELLED, EXPIRED}),
    READY: frozenset({SCHEDULED, LEASED, DEAD, CANCELLED, EXPIRED}),
    LEASED: frozenset({READY, SCHEDULED, RETRYING, COMPLETED, DEAD, CANCELLED}),
    RETRYING: frozenset({READY, CANCELLED, EXPIRED}),
    DEAD: frozenset({READY}),
    COMPLETED: frozenset(),
    CANCELLED: frozenset({READY}),
    EXPIRED: frozenset({READY}),
}
# The same as bits, which compiled code tests without a call.
_MOVE_BITS: Final = tuple(sum(1 << to for to in MOVES[origin]) for origin in sorted(MOVES))
_WAITING_BITS: Final[int] = sum(1 << one for one in WAITING_STATES)
_ENDED_BITS: Final[int] = sum(1 << one for one in ENDED_STATES)
_READY_TIMES: Final[int] = levels.READY_TIMES


def move(state: State, task: Task, to: int) -> Queue:  # noqa: C901  # a call would slow every task
    """Changes the state of a task and the counts that depend on it. Returns its queue. The caller
    saves the task."""
    origin = task.state
    assert _MOVE_BITS[origin] >> to & 1, f"no move {origin} -> {to} for task {task.id.hex()}"
    counters = state.counters
    size = task.payload_size + task.head_size + task.history_size
    counters.by_state.shift(origin, to)
    if _WAITING_BITS >> origin & 1:
        counters.waiting_size -= size
    elif origin == DEAD:
        counters.dead_size -= size
        state.large.remove(task.id)
    elif origin > DEAD:
        counters.finished_size -= task.size_ended
        state.large.remove(task.id)
    if _WAITING_BITS >> to & 1:
        counters.add_waiting(size, size)
    elif to == DEAD:
        counters.dead_size += size
    elif _ENDED_BITS >> to & 1:
        counters.finished_size += task.size_ended
    index = state.tasks.index
    if index is not None and to != LEASED:
        if to == COMPLETED:
            index.completed(task)
        elif origin == NEW:
            index.submitted(task, to)
        else:
            index.moved(task, origin, to)
    queue = state.queues.of(task)
    if origin == READY:
        queue.times.remove(task.moved_wall or task.submitted_wall)
    elif to == READY and state.level >= _READY_TIMES:
        queue.times.add(state.wall)
    names = state.names
    if names is not None:  # feature level 3
        names.moved(task, origin, to, state.wall)
        if origin != NEW and to != LEASED:
            task.moved_wall = state.wall if _WAITING_BITS >> to & 1 else 0
    if task.steps:
        state.steps.moved(state, task, origin, to)
    if task.has_output:
        state.output.moved(state, task, to)
    task.state = to
    queue.moved(task.priority, origin, to)
    return queue


def make_ready(state: State, task: Task) -> None:
    """Moves a task to READY and to its place: a new one at the end of its priority, or its own."""
    queue = move(state, task, READY)
    if not task.place:
        state.sequence += 1
        rank = PRIORITY_MAX - task.priority
        if queue.ageing_ms:
            rank = state.elapsed + rank * queue.ageing_ms
        task.place = keys.place(rank, state.sequence)
    state.readied.add(task.queue)
    if task.line or (state.watches_all and state.flow.wants(state, task)):
        state.flow.enter(state, task)
    else:
        place = task.place
        state.tasks.add_place(task, queue.window.prefix, queue.by_state.ready)
        queue.window.push(place, task.id)
        if place < queue.low:
            queue.low = place
    state.watch(task)  # a redrive or a debounce may have made its line


def leave_ready(state: State, task: Task) -> None:
    """Removes a task's place; its entry in the window is skipped when it comes up."""
    if task.line:
        state.flow.leave(state, task)
    else:
        state.tasks.delete_place(task, state.queues.of(task).window.prefix)


def start_ttl(state: State, task: Task) -> None:
    """The task waits from now on, so the clock of its TTL runs."""
    if task.ttl_left == NO_TTL or task.ttl_deadline:
        return
    task.ttl_deadline = state.elapsed + task.ttl_left
    state.indices[keys.TTL].add(task.ttl_deadline, task.id)


def stop_ttl(state: State, task: Task) -> None:
    """The task runs or ends, so the clock of its TTL stands."""
    if task.ttl_deadline:
        state.indices[keys.TTL].remove(task.ttl_deadline, task.id)
        task.hold_ttl(state.elapsed)
