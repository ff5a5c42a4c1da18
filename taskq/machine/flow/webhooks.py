"""When a task with the term `notify` ends, the same entry submits the task that tells of it.

From feature level 3 on each receiver has a lane, and a bound on its deliveries. A delivery beyond
the bound is dead at once, so that it can be seen and redriven.
"""

from __future__ import annotations

import json
import re
from typing import Final

from taskq import levels
from taskq.commands import SubmitTask
from taskq.errors import Refusal
from taskq.limits import (
    LANE_SIZE_MAX,
    LEASE_MS_DEFAULT,
    RECEIVER_CONCURRENCY,
    RECEIVER_COUNT_MAX,
    WEBHOOK_QUEUE,
)
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.live.queue import Queue, ensure_queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import made_id
from taskq.machine.rules.ending import finish, leave_waiting
from taskq.machine.rules.submit import add_task
from taskq.machine.store.task import DEAD, Draft, Task, shown
from taskq.messages.terms import Terms, terms_size
from taskq.results import TaskState

# Tried for about three hours.
_DELIVERY = SubmitTask(None, WEBHOOK_QUEUE, "taskq.webhook", max_retries=12, backoff_ms=5_000)
_ORIGIN = re.compile(rb"(https?)://([!-~]*?)\.?(?::([0-9]{1,5}))?(?:[/?#]|\Z)")
# The lane of all receivers beyond `RECEIVER_COUNT_MAX`.
OTHER_RECEIVERS: Final = "other receivers"
# One receiver's deliveries may take this fraction of `queue_bytes_threshold`.
_BYTES_DIVISOR: Final = 16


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
    state.memory(Flow).notices.append((url, json.dumps(notice).encode()))


def submit_notices(state: State) -> None:
    """Submits what was noted, also if the cluster is full: each takes the room of an ended task."""
    notices, state.memory(Flow).notices = state.memory(Flow).notices, []
    if keep_webhook_queue(state) is not None:
        return  # an operator has deleted the queue, and there is no room for another
    queue = state.queues.by_name[WEBHOOK_QUEUE]
    for url, notice in notices:
        task_id = made_id(state.wall, keys.u64(state.sequence) + notice)
        if state.tasks.knows(task_id):
            continue
        draft = Draft(list(_DELIVERY._replace(id=task_id, payload=notice)))
        if state.runs(levels.RECEIVER_LANES):
            _add_to_lane(state, draft, queue, receiver_of(url))
        else:
            add_task(state, draft, queue)


def receiver_of(url: str) -> str:
    """ "host:port" of a URL. Not `urllib`, which depends on the version of Python."""
    found = _ORIGIN.match(url.encode().lower())
    if found is None:
        return OTHER_RECEIVERS
    port = int(found[3]) if found[3] else 443 if found[1] == b"https" else 80
    return f"{found[2].decode()}:{port}"[-LANE_SIZE_MAX:]


def _add_to_lane(state: State, draft: Draft, queue: Queue, receiver: str) -> None:
    flow, task = state.memory(Flow), draft.task
    name = receiver
    lane = flow.find_lane(WEBHOOK_QUEUE, name)
    if lane is None and len(flow.lines_of.get(WEBHOOK_QUEUE, {})) >= RECEIVER_COUNT_MAX:
        name = OTHER_RECEIVERS
        lane = flow.find_lane(WEBHOOK_QUEUE, name)
    terms = task.terms = Terms(lane=name, lane_concurrency=RECEIVER_CONCURRENCY)
    task.head_size += terms_size(terms)
    own = 0 if lane is None else sum(line.tasks for line in lane.lines)
    has_room = _has_room(state, own, queue.by_state.waiting, task.size)
    add_task(state, draft, queue)
    if not has_room:
        leave_waiting(state, task)
        finish(state, task, DEAD, f"WEBHOOK_BACKLOG: too many deliveries to {receiver} are waiting")
        state.tasks.save(task)
        flow.overflow_count += 1
        flow.overflow_receiver = receiver


def _has_room(state: State, own: int, in_all: int, size: int) -> bool:
    """All receivers together have twice the room of one. Beyond that each keeps a small share, so
    that dead receivers never take the room of those that are up."""
    settings = state.settings
    by_size = max(1, settings.queue_bytes_threshold // _BYTES_DIVISOR // size)
    room = min(settings.queue_depth_threshold, by_size)
    return own < room and (in_all < 2 * room or own * RECEIVER_COUNT_MAX < room)
