"""When a task with the term `notify` ends, the same entry submits the task that tells of it."""

from __future__ import annotations

import json

from taskq.commands import SubmitTask
from taskq.errors import Refusal
from taskq.limits import LEASE_MS_DEFAULT, WEBHOOK_QUEUE
from taskq.machine.flow.memory import Flow
from taskq.machine.live.queue import ensure_queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.made_id import made_id
from taskq.machine.rules.submit import add_task
from taskq.machine.store.draft import Draft
from taskq.machine.store.task import Task, shown
from taskq.results import TaskState

# Tried for about three hours.
_DELIVERY = SubmitTask(None, WEBHOOK_QUEUE, "taskq.webhook", max_retries=12, backoff_ms=5_000)


def keep_webhook_queue(state: State) -> Refusal | None:
    """Makes the queue of deliveries, with a setting: then it does not give way to other queues."""
    queue = ensure_queue(state, WEBHOOK_QUEUE)
    if isinstance(queue, Refusal):
        return queue
    if not queue.lease_ms:
        queue.lease_ms = LEASE_MS_DEFAULT
        queue.touch()
    return None


def note_end(state: State, task: Task, url: str) -> None:
    """Notes what is to be told of a task that has just ended."""
    notice = {
        "url": url,
        "task_id": shown(task.id),
        "queue": task.queue,
        "name": task.name,
        "state": TaskState(task.state).name.lower(),
        "attempt": task.attempt,
        "reason": task.reason,
        "ended_wall_ms": task.ended_wall,
    }
    state.memory(Flow).notices.append(json.dumps(notice).encode())


def submit_notices(state: State) -> None:
    """Submits what was noted, also if the cluster is full: each takes the room of an ended task."""
    notices, state.memory(Flow).notices = state.memory(Flow).notices, []
    if keep_webhook_queue(state) is not None:
        return  # an operator has deleted the queue, and there is no room for another
    for notice in notices:
        task_id = made_id(state.wall, keys.u64(state.sequence) + notice)
        if not state.tasks.knows(task_id):
            draft = Draft(list(_DELIVERY._replace(id=task_id, payload=notice)))
            add_task(state, draft, state.queues.by_name[WEBHOOK_QUEUE])
