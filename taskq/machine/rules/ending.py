"""How tasks end and how runs are remembered: the moves to final states, and attempts.

A finished task keeps its head, result and attempts until retention drops them; its payload goes
at once, unless the task has `keep_args`, or is dead and may be redriven.
"""

from __future__ import annotations

from taskq import levels
from taskq.limits import ATTEMPT_HISTORY_MAX, ERROR_SIZE_MAX, SMALL_SIZE_MAX
from taskq.machine.live.large_tasks import LargeTask
from taskq.machine.live.moves import leave_ready, make_ready, move, start_ttl, stop_ttl
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.record import pack
from taskq.machine.rules.schedule import leave_schedule
from taskq.machine.store.task import BEGUN, CANCELLED, DEAD, EXPIRED, OWES_UNDOS, READY, Task, shown


def finish(state: State, task: Task, to: int, reason: str, result: bytes | None = None) -> None:
    """Moves a task to a final state and indexes it for retention. The caller saves it, and
    its `result`."""
    move(state, task, to)
    task.ended_wall, task.ended_ms, task.reason = state.wall, state.elapsed, reason
    if to == DEAD:
        respite = SPARED if task.steps & OWES_UNDOS else 0
        state.indices[keys.DEAD].add(state.age_now() + respite, task.id)
        state.counters.dead += 1
    else:
        state.finished.add(task.id)
        state.tasks.release_payload(task)
    state.ended.append(task.id)
    if state.watch(task):
        state.flow.ended(state, task)
    if task.steps or task.parent:
        state.steps.ended(state, task, result)
    count_if_large(state, task)


def count_if_large(state: State, task: Task) -> None:
    """Puts an ended or dead task into the retention budget of large tasks, if it is one."""
    is_dead = task.state == DEAD
    size = task.size if is_dead else task.size_ended
    if task.steps:
        size += state.steps.size(state, task)
    if task.has_output:
        size += state.output.size(state, task)
    if size > SMALL_SIZE_MAX and state.runs(levels.LARGE_BUDGETS):
        ended = state.age_time(task.ended_ms, task.ended_wall)
        if task.is_dead_with_undos:
            ended += SPARED
        state.large.add(task.id, LargeTask(is_dead, ended, size))


def cancel_now(state: State, task: Task, reason: str) -> None:
    """A task that does not wait any more (or never did) ends as cancelled."""
    finish(state, task, CANCELLED, reason)
    state.counters.cancelled += 1


def leave_waiting(state: State, task: Task) -> None:
    """Takes a ready, scheduled or retrying task out of all indices, before it ends."""
    stop_ttl(state, task)
    if task.state == READY:
        leave_ready(state, task)
    else:
        leave_schedule(state, task)


def cancel_waiting(state: State, task: Task, reason: str) -> None:
    """Cancels a waiting task, and saves it."""
    leave_waiting(state, task)
    cancel_now(state, task, reason)
    state.tasks.save(task)


def expire(state: State, task: Task) -> None:
    """Ends a waiting task whose TTL has run out, and saves it."""
    leave_waiting(state, task)
    finish(state, task, EXPIRED, "TTL ended before a worker took it")
    state.counters.expired += 1
    state.tasks.save(task)


def cancel_if_replaced(state: State, task: Task) -> bool:
    """A task would be tried again after a run. Cancels it instead if a later submit of its unique
    key has replaced it meanwhile, and returns whether it did. The caller saves it."""
    if task.terms is None or task.steps & BEGUN:  # a workflow is never left half done
        return False
    successor: bytes = state.flow.replaced_by(state, task)
    if successor:
        cancel_now(state, task, f"replaced by {shown(successor)}")
    return bool(successor)


def begin_if_workflow(state: State, task: Task) -> None:
    """A task that has had a run is to be cancelled. If it has the name of a workflow, it counts
    as begun, so that its cancel is stored and it can undo its first step."""
    if (
        state.runs(levels.UNDO_FIRST_RUN)
        and not task.steps & BEGUN
        and state.steps.is_workflow(state, task)
    ):
        state.steps.begin(state, task)


def spare_runs(task: Task) -> int:
    """How many runs a task gets beyond its limits for retries and lost leases. A workflow with
    undos pending gets one, in which the step that has ended its other runs fails."""
    return 1 if task.steps & OWES_UNDOS else 0


def return_to_place(state: State, task: Task) -> None:
    """A released or reclaimed task is ready again where it was."""
    make_ready(state, task)
    start_ttl(state, task)


def record_attempt(state: State, task: Task, outcome: str, error: str) -> None:
    """Remembers a run that did not complete; the oldest beyond the limit is forgotten. To be called
    while the task counts as leased: `history_size` is part of what other states count."""
    error = cut(error, ERROR_SIZE_MAX)
    run = pack(task.worker, task.started_wall, state.wall, outcome, error)
    state.view.put(keys.attempt_key(task.id, task.attempt), run)
    task.history_size += len(run)
    if task.attempt > ATTEMPT_HISTORY_MAX:
        oldest = keys.attempt_key(task.id, task.attempt - ATTEMPT_HISTORY_MAX)
        task.history_size -= len(state.view.get(oldest) or b"")
        state.view.delete(oldest)


def cut(text: str, size_max: int) -> str:
    """At most `size_max` bytes of UTF-8 of a text, its end rather than its beginning: a traceback
    names the error in its last line."""
    if len(text) * 4 <= size_max:
        return text
    data = text.encode("utf-8", "replace")
    if len(data) <= size_max:
        return text
    return data[-size_max:].decode("utf-8", "ignore")
