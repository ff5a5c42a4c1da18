"""Submitting: one id makes one task, however often it is sent."""

from __future__ import annotations

from typing import Any, Final

from taskq import levels
from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import FRAME_MARGIN, FRAME_SIZE_MAX, WEBHOOK_QUEUE
from taskq.machine.live.moves import make_ready, start_ttl
from taskq.machine.live.queue import Queue, ensure_queue
from taskq.machine.live.state import State
from taskq.machine.rules.schedule import is_far, wait_until
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, SCHEDULED, Draft, Task
from taskq.results import BatchReply, Submitted
from taskq.text.refusal_text import queue_cap_text

RETRY_AFTER_MS = 1_000
# A cap may be small, and its queue would run empty in a second.
CAP_RETRY_AFTER_MS = 200
# A task that no frame can carry could never be claimed.
CONTENT_SIZE_MAX: Final = FRAME_SIZE_MAX - FRAME_MARGIN


def submit_task(state: State, command: SubmitTask) -> Submitted | Refusal:
    """Puts a task into its queue, or finds it there.

    Known ids are answered before any limit is looked at. Refused: INVALID_REQUEST,
    PAYLOAD_TOO_LARGE, QUEUE_FULL, TOO_MANY_QUEUES.
    """
    return submit(state, Draft(list(command))) or tuple.__new__(Submitted, (command.id,))


def submit_tasks(state: State, command: SubmitTasks) -> BatchReply:
    """Many submits; one bad task does not spoil the others."""
    answers: list[list[object]] = []
    members: list[Any] = command.tasks  # lists, as they came
    for fields in members:
        draft = Draft(fields)
        refusal = submit(state, draft)
        answers.append([True, (draft.task.id,)] if refusal is None else [False, refusal])
    return BatchReply(answers)


def submit(state: State, draft: Draft) -> Refusal | None:
    """As `submit_task`; None if the task is there afterwards."""
    task = draft.task
    if state.tasks.knows(task.id):
        return None
    refusal = why_invalid(state, draft) or refuse_at_cap(state, task.queue, 1)
    refusal = refusal or why_full(state, 1, task.size, is_delayed(state, draft))
    if refusal is None and state.step_counts.is_used:
        refusal = why_held_back(state, task)
    if refusal is not None:
        return refusal
    queue = ensure_queue(state, task.queue)
    if not isinstance(queue, Queue):
        return queue
    add_task(state, draft, queue)
    return None


def add_task(state: State, draft: Draft, queue: Queue) -> None:
    """Puts a task that nothing forbids into its queue."""
    task, run_at_wall_ms = draft.task, draft.run_at_wall_ms
    task.queue = queue.name  # many tasks in memory share one text
    count_submitted(state, task)
    if run_at_wall_ms is not None and run_at_wall_ms > state.wall:
        wait_until(state, task, SCHEDULED, BY_WALL, run_at_wall_ms)
    elif draft.delay_ms:
        wait_until(state, task, SCHEDULED, BY_ELAPSED, state.elapsed + draft.delay_ms)
    else:
        make_ready(state, task)
        start_ttl(state, task)
    state.tasks.add(task, draft.payload)


def count_submitted(state: State, task: Task) -> None:
    """The task exists from now on. The caller moves it to its first state and stores it."""
    task.submitted_wall = state.wall
    state.counters.submitted += 1
    if state.watch(task):
        state.flow.admitted(state, task)


def why_invalid(state: State, draft: Draft) -> Refusal | None:
    """Why a task is always refused, or None. Schedules store the texts about size: keep them."""
    task = draft.task
    if not task.id:
        return refuse(ErrorCode.INVALID_REQUEST, "id: must be set by the proposing node")
    if draft.delay_ms and draft.run_at_wall_ms is not None:
        text = "delay_ms and run_at_wall_ms: cannot be combined"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    # The tasks of that queue are signed when they are delivered.
    if task.queue == WEBHOOK_QUEUE and state.runs(levels.WEBHOOK_QUEUE_RESERVED):
        return refuse(ErrorCode.INVALID_REQUEST, f"queue: {WEBHOOK_QUEUE} is reserved")
    return why_too_large(state, task.payload_size, task.head_size)


def why_too_large(state: State, size: int, head_size: int) -> Refusal | None:
    """Why a task cannot have a payload of this size, or None."""
    settings = state.settings
    if size > settings.payload_size_max:
        text = f"payload: {size} bytes; at most {settings.payload_size_max} (payload_size_max)"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    if size + head_size > CONTENT_SIZE_MAX:
        text = f"payload, name and headers: {size + head_size} bytes do not fit a claim's frame"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    return None


def why_held_back(state: State, task: Task) -> Refusal | None:
    """Refuses a new workflow while the cluster has as many as it may."""
    counts, settings = state.step_counts, state.settings
    if not counts.is_used:
        return None
    if counts.begun >= settings.suspended_max:
        text = f"{counts.begun} workflows are suspended or about to go on (suspended_max)"
    elif counts.live_size >= settings.steps_size_max:
        text = f"workflows that have not ended take {counts.live_size} bytes (steps_max_bytes)"
    else:
        return None
    is_workflow = state.steps.is_workflow(state, task)
    return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS) if is_workflow else None


def is_delayed(state: State, draft: Draft) -> bool:
    """Whether a new task will count as delayed."""
    terms = draft.task.terms
    delay_ms = draft.delay_ms or (0 if terms is None else terms.debounce_ms)
    return is_far(state, delay_ms, draft.run_at_wall_ms)


def why_capped(state: State, name: str, count: int) -> Refusal | None:
    """Why `count` more tasks do not fit under the cap of a queue. Schedules store the text."""
    queue = state.queues.find(name)
    if queue is None or not queue.max_waiting:
        return None
    if queue.waiting - state.flow.held(state, name)[0] + count <= queue.max_waiting:
        return None
    text = queue_cap_text(name, queue.max_waiting)
    return refuse(ErrorCode.QUEUE_FULL, text, CAP_RETRY_AFTER_MS)


def refuse_at_cap(state: State, name: str, count: int) -> Refusal | None:
    """`why_capped` for tasks that are being submitted, whose refusal is counted."""
    refusal = why_capped(state, name, count)
    if refusal is not None:
        state.queues.count_cap_refusal(name, count)
    return refusal


def why_full(state: State, count: int, size: int, delayed: bool = False) -> Refusal | None:
    """Why `count` more tasks of `size` bytes in all do not fit. Schedules store these texts.
    Delayed tasks, and workflows that have begun or are held, do not take that room."""
    if delayed:
        return _why_no_delayed(state, count, size)
    settings, steps, counters = state.settings, state.step_counts, state.counters
    held, held_size = state.flow.held(state, "") if steps.is_used else (0, 0)
    waiting = counters.by_state.waiting - steps.begun - counters.delayed - held
    excess = waiting + count - settings.queue_depth_threshold
    if excess > 0 and excess > _waiting_deliveries(state):
        text = f"{settings.queue_depth_threshold} tasks are waiting (queue_depth_threshold)"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    waiting_size = counters.waiting_size - steps.begun_size - counters.delayed_size - held_size
    if waiting_size + size > settings.queue_bytes_threshold:
        text = f"{waiting_size} bytes are waiting (queue_bytes_threshold)"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    return None


def _why_no_delayed(state: State, count: int, size: int) -> Refusal | None:
    settings, counters = state.settings, state.counters
    if counters.delayed + count > settings.delayed_count_max:
        text = f"at most {settings.delayed_count_max} tasks may be delayed for long (delayed_max)"
    elif counters.delayed_size + size > settings.queue_bytes_threshold:
        text = f"delayed tasks take {counters.delayed_size} bytes (queue_bytes_threshold)"
    else:
        return None
    return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)


def _waiting_deliveries(state: State) -> int:
    """From feature level 3 on, webhooks have bounds of their own and take no place from tasks."""
    queue = state.queues.find(WEBHOOK_QUEUE)
    return queue.by_state.waiting if queue is not None and state.runs(levels.RECEIVER_LANES) else 0
