"""Submitting: one id makes one task, however often it is sent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import FRAME_MARGIN, FRAME_SIZE_MAX, WEBHOOK_QUEUE
from taskq.machine import keys
from taskq.machine.due import NEVER
from taskq.machine.flow.traffic import join_line
from taskq.machine.queue import ensure_queue
from taskq.machine.ready import make_ready
from taskq.machine.record import pack_raw
from taskq.machine.schedule import wait_until
from taskq.machine.task import (
    BY_ELAPSED,
    BY_WALL,
    CONTENT_SIZE_IN_HEAD,
    NEW,
    NO_DUE,
    NO_TTL,
    RECORD_SIZE,
    RUNNING,
    SCHEDULED,
    Task,
)
from taskq.machine.ttl import start_ttl
from taskq.results import BatchReply, Submitted
from taskq.terms import Terms

if TYPE_CHECKING:
    from taskq.commands import SubmitTasks
    from taskq.machine.state import State

RETRY_AFTER_MS = 1_000
# A task that no frame can carry could never be claimed.
CONTENT_SIZE_MAX = FRAME_SIZE_MAX - FRAME_MARGIN
_DEFAULTS: Final[tuple[Any, ...]] = tuple(SubmitTask(None, ""))
# Those of a `SubmitTask`, in order and all of them.
Fields = tuple[Any, ...]
# Positions in the fields of a submit.
_ID: Final = 0
_QUEUE: Final = 1
_NAME: Final = 2
_PAYLOAD: Final = 3
_DELAY: Final = 5
_RUN_AT: Final = 6
_HEADERS: Final = 12


def submit_task(state: State, command: SubmitTask) -> Submitted | Refusal:
    """Puts a task into its queue, or finds it there.

    Known ids are answered before any limit is looked at. Refused: INVALID_REQUEST,
    PAYLOAD_TOO_LARGE, QUEUE_FULL, TOO_MANY_QUEUES.
    """
    return _submit(state, command)


def submit_tasks(state: State, command: SubmitTasks) -> BatchReply:
    """Many submits; one bad task does not spoil the others."""
    answers: list[list[object]] = []
    for fields in command.tasks:
        answer = _submit(state, tuple(fields) + _DEFAULTS[len(fields) :])
        answers.append([type(answer) is Submitted, answer])
    return BatchReply(answers)


def _submit(state: State, fields: Fields) -> Submitted | Refusal:
    task_id = fields[_ID]
    if task_id is not None and is_known(state, task_id):
        return Submitted(task_id)
    head_size = head_size_of(fields)
    refusal = why_invalid(state, fields, head_size)
    refusal = refusal or why_full(state, 1, len(fields[_PAYLOAD]) + head_size)
    found = refusal or ensure_queue(state, fields[_QUEUE])
    if type(found) is Refusal:
        return found
    add_task(state, fields, head_size, None)
    return tuple.__new__(Submitted, (task_id,))  # the call takes twice as long


def add_task(state: State, fields: Fields, head_size: int, terms: Terms | None) -> None:
    """Puts a task that nothing forbids into its queue, which exists."""
    task = new_task(state, fields, head_size, terms)
    delay_ms, run_at_wall_ms = fields[_DELAY], fields[_RUN_AT]
    if run_at_wall_ms is not None and run_at_wall_ms > state.wall:
        wait_until(state, task, SCHEDULED, BY_WALL, run_at_wall_ms)
    elif delay_ms:
        wait_until(state, task, SCHEDULED, BY_ELAPSED, state.elapsed + delay_ms)
    else:
        make_ready(state, task)
        start_ttl(state, task)
        state.keep_lately(task)
    store_task(state, task, fields[_PAYLOAD])


def new_task(state: State, fields: Fields, head_size: int, terms: Terms | None) -> Task:
    """A task that is counted as submitted. The caller moves it to its first state and stores it."""
    # fmt: off
    (
        task_id, queue, name, payload, priority, _, _, ttl_ms, timeout_ms,
        max_retries, backoff_ms, backoff_max_ms, headers, keep_result,
    ) = fields
    # fmt: on
    payload_size = len(payload)
    task = Task()
    task.id = task_id
    task.state = NEW
    task.queue, task.name, task.priority = queue, name, priority
    task.headers, task.payload_size, task.keep_result = headers, payload_size, keep_result
    task.content = payload if payload_size <= CONTENT_SIZE_IN_HEAD else b""
    task.ttl_left = NO_TTL if ttl_ms is None else ttl_ms
    task.timeout_ms = timeout_ms or 0
    task.max_retries, task.backoff_ms, task.backoff_max_ms = max_retries, backoff_ms, backoff_max_ms
    task.head_size = head_size
    task.submitted_wall = state.wall
    _begin(task)
    state.counters.submitted += 1
    task.terms, task.line = terms, 0
    if terms is not None and (terms.lane or terms.limits):
        join_line(state, task)
    return task


def store_task(state: State, task: Task, payload: bytes) -> None:
    """Writes the records of a new task."""
    state.view.create(keys.TASK + task.id, task.encode())
    if task.payload_size > CONTENT_SIZE_IN_HEAD:
        state.view.create(keys.PAYLOAD + task.id, pack_raw(payload))


def _begin(task: Task) -> None:
    """What every task begins with."""
    task.result_size = -1
    task.due_clock, task.outcome = NO_DUE, RUNNING
    task.due_ms = task.due_sequence = task.ttl_deadline = task.retries = task.expiries = 0
    task.attempt = task.token = task.outcome_state = task.history_size = 0
    task.unknown_releases = 0
    task.started_wall = task.started_ms = task.ended_wall = task.ended_ms = 0
    task.place = task.worker = b""
    task.cancel_requested = False
    task.reason = ""


def is_known(state: State, task_id: bytes) -> bool:
    """Whether the id belongs to a task, or to one that was removed lately."""
    if state.view.get(keys.TASK + task_id) is not None:
        return True
    if state.indices[keys.FORGET_DUE].next() == NEVER:
        return False  # none was removed: spares the look-up
    return state.view.get(keys.FORGOTTEN + task_id) is not None


def head_size_of(fields: Fields) -> int:
    """What is counted beside the payload: texts can be large, and stay as long as the record."""
    size = RECORD_SIZE + len(fields[_QUEUE]) + len(fields[_NAME].encode())
    headers = fields[_HEADERS]
    if headers:
        size += sum(len(k.encode()) + len(v.encode()) for k, v in headers.items())
    return size


def why_invalid(state: State, fields: Fields, head_size: int) -> Refusal | None:
    """Why a task is refused however much room there is, or None."""
    if fields[_ID] is None:
        return refuse(ErrorCode.INVALID_REQUEST, "id: the node that proposes a task names it")
    if fields[_DELAY] and fields[_RUN_AT] is not None:
        text = "delay_ms and run_at_wall_ms: give one of them at most"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    if fields[_QUEUE] == WEBHOOK_QUEUE and state.runs(2):  # its tasks are signed when delivered
        return refuse(ErrorCode.INVALID_REQUEST, f"queue: only the cluster fills {WEBHOOK_QUEUE}")
    settings, size = state.settings, len(fields[_PAYLOAD])
    if size > settings.payload_size_max:
        text = f"payload: {size} bytes; at most {settings.payload_size_max} (payload_size_max)"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    if size + head_size > CONTENT_SIZE_MAX:
        text = f"payload, name and headers: {size + head_size} bytes do not fit a claim's frame"
        return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
    return None


def why_full(state: State, count: int, size: int) -> Refusal | None:
    """Why there is no room for `count` more tasks of `size` bytes together, or None."""
    settings, states = state.settings, state.counters.states
    if states[1] + states[2] + states[4] + count > settings.queue_depth_threshold:
        text = f"{settings.queue_depth_threshold} tasks are waiting (queue_depth_threshold)"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    if state.counters.waiting_size + size > settings.queue_bytes_threshold:
        text = f"{state.counters.waiting_size} bytes are waiting (queue_bytes_threshold)"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    return None
