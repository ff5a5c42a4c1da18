"""Cancelling: waiting tasks at once, running ones by asking their worker, or by force.

A task that has begun its steps is only told, and ends by itself, unless it is cancelled by force.
So is a workflow whose run has failed or was lost: its first step may have had its effect.
"""

from __future__ import annotations

from taskq.commands import CancelTask, PurgeQueue
from taskq.errors import Refusal
from taskq.limits import LIST_SCAN_MAX
from taskq.machine.live.queue import no_queue
from taskq.machine.live.state import CancelWanted, State
from taskq.machine.records import keys
from taskq.machine.rules.ending import begin_if_workflow, cancel_now, cancel_waiting, record_attempt
from taskq.machine.rules.outcome import end_lease
from taskq.machine.store.task import (
    BEGUN,
    COMPLETED,
    DEAD,
    DID_FAIL,
    LEASED,
    WAITING_STATES,
    WAS_TAKEN,
    Task,
    no_task,
)
from taskq.results import CancelReply, Purged

BY_FORCE_REASON = "cancelled by force"


def cancel_task(state: State, command: CancelTask) -> CancelReply | Refusal:
    """Cancels a task, or wants it cancelled. A task that has ended stays as it is: the reply tells.

    Refused: NOT_FOUND."""
    task = state.tasks.load(command.task_id)
    if task is None:
        return no_task(command.task_id)
    cancel(state, task, force=command.force)
    return CancelReply(task.state, task.state < COMPLETED)


def cancel(state: State, task: Task, *, force: bool) -> None:
    """As `cancel_task`, for a task that was loaded."""
    if (
        not force
        and task.state < COMPLETED
        and (task.expiries or task.outcome in (WAS_TAKEN, DID_FAIL))
    ):
        begin_if_workflow(state, task)
    has_begun = bool(task.steps & BEGUN)
    if has_begun and not force and task.state < COMPLETED:
        state.steps.cancel(state, task)
    elif task.state in WAITING_STATES:
        cancel_waiting(state, task, BY_FORCE_REASON if has_begun else "cancelled")
    elif task.state == LEASED:
        _cancel_running(state, task, force=force)
    elif task.state == DEAD and task.steps:
        state.steps.cancel_dead(state, task)


def _cancel_running(state: State, task: Task, *, force: bool) -> None:
    lease = state.leases.by_token[task.token]
    state.cancels.append(CancelWanted(task.id, task.token, lease.worker_id))
    if force:
        end_lease(state, task, lease, WAS_TAKEN)
        record_attempt(state, task, "cancelled", "")
        cancel_now(state, task, BY_FORCE_REASON)
        state.tasks.save(task)
    elif not task.cancel_requested:
        task.cancel_requested = True
        state.tasks.save(task)


def purge_queue(state: State, command: PurgeQueue) -> Purged | Refusal:
    """Cancels at most `limit` waiting tasks of a queue, the ready ones first; never leased ones."""
    queue = state.queues.find(command.queue)
    if queue is None:
        return no_queue(command.queue)
    limit = min(command.limit, LIST_SCAN_MAX)
    prefix = queue.window.prefix
    ready = state.view.scan(prefix, prefix + keys.before(queue.low), limit)
    if ready:
        queue.took(ready[-1][0][len(prefix) :])
    ids = [task_id for _, task_id in ready]
    ids += state.flow.ready_ids(state, command.queue, limit - len(ids))
    prefix = keys.waiting_prefix(command.queue)
    waiting = state.view.scan(prefix, None, limit - len(ids)) if len(ids) < limit else []
    ids += [key[len(prefix) :] for key, _ in waiting]
    for task_id in ids:
        task = state.tasks.load(task_id)
        assert task is not None, "an index without a task"
        cancel_waiting(state, task, "purged")
    return Purged(len(ids), queue.by_state.waiting > 0)
