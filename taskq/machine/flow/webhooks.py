"""Creates a webhook delivery when a task with the option `notify` ends.

A *delivery* is an ordinary task in the queue `WEBHOOK_QUEUE`, which a gateway claims and sends. It
is submitted in the same log entry that ends the original task, so a crash cannot lose it.

A *receiver* is the host and port of a webhook URL. From feature level 3 on, each receiver is a
separate lane (tenant) of that queue, and its backlog is bounded. A delivery beyond the bound
becomes a dead letter at once, so that an operator can see and redrive it. The size of these dead
letters is bounded too (`is_surplus_delivery` in `rules/capacity.py`).
"""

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
from taskq.machine.rules.capacity import WEBHOOK_SHARE_DIVISOR
from taskq.machine.rules.ending import finish, leave_waiting
from taskq.machine.rules.submit import add_task
from taskq.machine.store.task import DEAD, Draft, Task, shown
from taskq.messages.terms import Terms, terms_size
from taskq.results import TaskState

# The template for deliveries. The retries span about three hours.
_DELIVERY = SubmitTask(None, WEBHOOK_QUEUE, "taskq.webhook", max_retries=12, backoff_ms=5_000)
# Captures the scheme, host and optional port of a URL.
_ORIGIN = re.compile(rb"(https?)://([!-~]*?)\.?(?::([0-9]{1,5}))?(?:[/?#]|\Z)")
_DEFAULT_PORTS: Final = {b"http": 80, b"https": 443}
# The lane that further receivers share once `RECEIVER_COUNT_MAX` receivers have lanes.
OTHER_RECEIVERS: Final = "other receivers"


def keep_webhook_queue(state: State) -> Refusal | None:
    """Ensures that the webhook queue exists. Returns a refusal if there are too many queues."""
    queue = ensure_queue(state, WEBHOOK_QUEUE)
    if isinstance(queue, Refusal):
        return queue
    if not queue.lease_ms:
        # Give the queue an explicit setting. That protects it from being deleted as unused.
        queue.lease_ms = LEASE_MS_DEFAULT
        queue.touch()
    return None


def note_end(state: State, task: Task, url: str) -> None:
    """Prepares the webhook's message (a notice) for an ended task. `submit_notices` submits it."""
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
    """Submits a delivery for each prepared notice. Called at the end of a log entry.

    The queue's capacity is not checked, because each delivery takes the place of an ended task.
    """
    flow = state.memory(Flow)
    notices = flow.notices
    flow.notices = []
    if keep_webhook_queue(state) is not None:
        return  # An operator has deleted the queue, and there are too many queues to recreate it.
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
    """Returns the "host:port" of a URL, shortened to the maximum length of a lane name.

    All nodes must get the same result, so this avoids `urllib`, which varies with Python's version.
    """
    match = _ORIGIN.match(url.encode().lower())
    if match is None:
        return OTHER_RECEIVERS
    scheme, host, explicit_port = match.groups()
    port = int(explicit_port) if explicit_port else _DEFAULT_PORTS[scheme]
    return f"{host.decode()}:{port}"[-LANE_SIZE_MAX:]


def _add_to_lane(state: State, draft: Draft, queue: Queue, receiver: str) -> None:
    """Adds a delivery to its receiver's lane, as a dead letter if the backlog is too large."""
    flow = state.memory(Flow)
    task = draft.task
    lane_name = receiver
    lane = flow.find_lane(WEBHOOK_QUEUE, lane_name)
    # A lane's tasks are stored in groups called lines. In this queue, each lane has one line.
    if lane is None and len(flow.lines_of.get(WEBHOOK_QUEUE, {})) >= RECEIVER_COUNT_MAX:
        lane_name = OTHER_RECEIVERS
        lane = flow.find_lane(WEBHOOK_QUEUE, lane_name)
    task.terms = Terms(lane=lane_name, lane_concurrency=RECEIVER_CONCURRENCY)
    task.head_size += terms_size(task.terms)
    backlog = 0 if lane is None else sum(line.tasks for line in lane.lines)
    has_room = _has_room(state, backlog, queue.by_state.waiting, task.size)
    add_task(state, draft, queue)
    if not has_room:
        leave_waiting(state, task)
        finish(state, task, DEAD, f"WEBHOOK_BACKLOG: too many deliveries to {receiver} are waiting")
        state.tasks.save(task)
        if task.state == DEAD:  # Otherwise `finish` has discarded it.
            flow.overflow_count += 1
            flow.overflow_receiver = receiver


def _has_room(state: State, backlog: int, total_backlog: int, size: int) -> bool:
    """Returns whether a lane with `backlog` deliveries can take another of `size` bytes.

    All lanes together may have twice as many deliveries as a single lane. Beyond that, each lane
    still has a small guaranteed share, so that unreachable receivers cannot crowd out working ones.
    """
    settings = state.settings
    count_max_by_size = max(1, settings.queue_bytes_threshold // WEBHOOK_SHARE_DIVISOR // size)
    count_max = min(settings.queue_depth_threshold, count_max_by_size)
    if backlog >= count_max:
        return False
    # Each lane's guaranteed share is `count_max / RECEIVER_COUNT_MAX` deliveries.
    is_within_share = backlog * RECEIVER_COUNT_MAX < count_max
    return total_backlog < 2 * count_max or is_within_share
