"""Decides whether a queue has room for more tasks.

Each queue has the same three limits, which together are its *share* of the cluster:

    delayed_max              its tasks that are scheduled far ahead
    queue_depth_threshold    its other waiting tasks
    queue_bytes_threshold    the bytes of both, and of its dead letters

Dead letters and the tasks that wait for a retry count only against new tasks of their own name.
A full queue therefore affects no other queue, and a failing function stops only itself. Workflows
that have begun or are held back do not count, because they have other limits.

A redrive is never refused for lack of room. It stores nothing new, and is the remedy for too many
dead letters. A worker may ask to exceed the two numbers (`PAST_CAPS`), because it may be the only
one that can drain the queue.

The rules need the counts of `live/usage.py`. Until those are complete, `legacy.py` applies.
"""

from heapq import merge
from itertools import groupby, islice
from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import MIB, WEBHOOK_QUEUE
from taskq.machine.live.moves import count_waiting
from taskq.machine.live.queue import ALL_QUEUES, Queue
from taskq.machine.live.state import State
from taskq.machine.live.usage import NONE_FAILED
from taskq.machine.rules import legacy
from taskq.machine.store.task import (
    DEAD,
    DEAD_LETTER,
    HEADS_AT_ONCE,
    READY,
    RETRYING,
    SCHEDULED,
    WAITING_STATES,
    Task,
    steps_phase_of,
)
from taskq.machine.store.task_index import Wanted
from taskq.text import refusal_text

# How long a client should wait after a QUEUE_FULL refusal.
RETRY_AFTER_MS: Final = 1_000
# The waiting deliveries of one webhook receiver may take `queue_bytes_threshold` divided by this.
# So may the dead deliveries of all receivers together.
WEBHOOK_SHARE_DIVISOR: Final = 16
# One call of `count_older` reads at most this many tasks, and stops after this many bytes.
_OLDER_COUNT_MAX: Final = 1_000
_OLDER_SIZE_MAX: Final = 4 * MIB


def why_full(
    state: State, queue: str, name: str, count: int | None, size: int, delayed: bool
) -> Refusal | None:
    """Refuses `count` more tasks, of `size` bytes in total, if they do not fit into a queue.

    `name` is their task name, and `delayed` says whether they are scheduled far ahead. A `count` of
    None stands for one task of which a share checks only the bytes.
    """
    if state.usage.counted_to is None:
        text = _shortage(state, queue, name, count, size, delayed)
    else:
        text = legacy.cluster_shortage(state, 1 if count is None else count, size, delayed)
    return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS) if text else None


def refuse_if_full(
    state: State, task: Task, count: int | None, size: int, delayed: bool
) -> Refusal | None:
    """Works like `why_full` for the queue and name of `task`, and tells the node of a refusal."""
    refusal = why_full(state, task.queue, task.name, count, size, delayed)
    if refusal is not None:
        state.queues.count_refusal(task.queue, count or 1, refusal)
        if not state.usage.is_complete:
            state.queues.full.add(ALL_QUEUES)
    return refusal


def _shortage(
    state: State, queue_name: str, name: str, count: int | None, size: int, delayed: bool
) -> str:
    """Says which limit the new tasks would exceed, or returns ""."""
    settings = state.settings
    queue = state.queues.find(queue_name)
    depth = 0
    delayed_count = 0
    waiting_size = 0
    own = NONE_FAILED
    if queue is not None:
        depth, waiting_size = backlog_of(state, queue)
        delayed_count = queue.delayed
        if queue.by_state.dead or queue.by_state.retrying:
            own = state.usage.failed(queue_name, name)
    if count is not None:
        if delayed and delayed_count + count > settings.delayed_count_max:
            return refusal_text.delayed_text(queue_name, settings.delayed_count_max)
        count_max = settings.queue_depth_threshold
        if not delayed and depth + own.retrying_count + count > count_max:
            if own.retrying_count > depth and count <= count_max:
                return refusal_text.retrying_count_text(queue_name, name, count_max)
            return refusal_text.depth_text(queue_name, count_max)
    size_max = settings.queue_bytes_threshold
    own_size = own.dead_size + own.retrying_size
    if waiting_size + own_size + size <= size_max:
        return ""
    if own_size <= waiting_size or size > size_max:
        return refusal_text.waiting_bytes_text(queue_name, size_max)
    if own.retrying_size > own.dead_size:
        return refusal_text.retrying_bytes_text(queue_name, name, size_max)
    return refusal_text.dead_letters_text(queue_name, name, size_max)


def backlog_of(state: State, queue: Queue) -> tuple[int, int]:
    """Returns the number and the bytes of a queue's tasks that count against every name."""
    depth = queue.by_state.ready + queue.by_state.scheduled - queue.begun - queue.delayed
    if not state.step_counts.is_used:
        return depth, queue.waiting_size
    held_count, held_size = state.flow.held(state, queue.name)
    return depth - held_count, queue.waiting_size - held_size


def is_surplus_delivery(state: State, task: Task) -> bool:
    """Returns whether a failed task is a webhook delivery for which there is no room.

    The cluster submits deliveries itself, so no refusal can limit their dead letters.
    """
    if task.queue != WEBHOOK_QUEUE or state.lacks(levels.QUEUE_SHARES):
        return False
    size_max = state.settings.queue_bytes_threshold // WEBHOOK_SHARE_DIVISOR
    return state.usage.failed(task.queue, task.name).dead_size + task.size > size_max


def has_uncounted(state: State) -> bool:
    """Returns whether `count_older` has work to do."""
    return state.runs(levels.QUEUE_SHARES) and not state.usage.is_complete


def count_older(state: State, limit: int) -> None:
    """Counts up to `limit` more tasks from before level 7, if the task index is complete."""
    after = state.usage.counted_to
    index = state.tasks.index
    if after is None or state.lacks(levels.QUEUE_SHARES) or index is None or not index.complete:
        return
    count_max = min(limit, _OLDER_COUNT_MAX)
    # The index lists running tasks as ready. They are counted when they next wait or die.
    states = (SCHEDULED, READY, RETRYING, DEAD)
    found = merge(*[index.find(Wanted(listed, None, None), after) for listed in states])
    ids = [task_id for task_id, _duplicates in islice(groupby(found), count_max)]
    read_size = 0
    for first in range(0, len(ids), HEADS_AT_ONCE):
        batch = ids[first : first + HEADS_AT_ONCE]
        state.usage.cover_up_to(batch[-1])
        for task in state.tasks.load_many(batch):
            if task is not None:
                read_size += _count(state, task)
        if read_size >= _OLDER_SIZE_MAX:
            return
    if len(ids) < count_max:
        state.usage.cover_up_to(None)


def _count(state: State, task: Task) -> int:
    """Adds a task that is newly covered to the counts. Returns about how many bytes were read."""
    if task.state == DEAD:
        count_dead(state, task)
    elif task.state in WAITING_STATES:
        queue = state.queues.of(task)
        count_waiting(state, queue, task, task.state, 1, task.size)
        queue.delayed += 1 if task.delayed_size else 0
        queue.touch()
    return task.head_size


def count_dead(state: State, task: Task) -> None:
    """Adds a stored dead letter to the bytes of its name, with its steps and output."""
    size = task.size
    if task.steps and steps_phase_of(task, DEAD) == DEAD_LETTER:
        size += state.steps.size(state, task)
    if task.has_output:
        size += state.output.size(state, task)
    state.usage.add_dead_size(task, size)
