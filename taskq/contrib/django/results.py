"""Converts between Django's `TaskResult` and the data that the cluster stores for a task.

    payload   {"args": [...], "kwargs": {...}}
    headers   Django's priority, `run_after`, and the time when the task was enqueued
    result    {"return_value": ..., "args": [...], "kwargs": {...}}

The cluster drops the payload when a task completes, but Django shows the arguments of finished
tasks. The result therefore contains a copy of the arguments.
"""

import builtins
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.utils import timezone

from taskq.client.views import TaskStatus
from taskq.contrib.django.framework import Task, TaskError, TaskResult, TaskResultStatus
from taskq.functions.context import current_task
from taskq.limits import HIDE_ARGS_HEADER, KIB, MIB
from taskq.results import TaskState
from taskq.text.error_text import decisive_error
from taskq.typed.codec import JSON
from taskq.typed.lazy_text import all_evaluated
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.reading import parts_of
from taskq.typed.shape import Mismatch, whole
from taskq.typed.unannotated import Unannotated, arrival_of

# Arguments above this size are not copied into the result, to leave space for the return value.
REPEATED_SIZE_MAX = 64 * KIB
# The limit on the arguments and the return value together. Above it, the arguments are left out
# too. A cluster with the default `result_size_max` accepts a result of this size.
_BOTH_SIZE_MAX = MIB - KIB

_UNANNOTATED = Unannotated(JSON.key_types)

# The names of the headers.
_PRIORITY = "django-priority"
_RUN_AFTER = "django-run-after"
_ENQUEUED_AT = "django-enqueued-at"

# Django's status for each state of a task. All other states are "READY".
_STATUSES = {
    TaskState.LEASED: "RUNNING",
    TaskState.COMPLETED: "SUCCESSFUL",
    TaskState.DEAD: "FAILED",
    TaskState.CANCELLED: "FAILED",
    TaskState.EXPIRED: "FAILED",
}
# The exception class to report if a task ended without an exception from its function.
_FALLBACK_EXCEPTIONS = {
    TaskState.DEAD: "taskq.TaskFailed",
    TaskState.CANCELLED: "taskq.TaskCancelled",
    TaskState.EXPIRED: "taskq.TaskExpired",
}
# Matches the name of the exception class at the start of an attempt's error text.
_EXCEPTION = re.compile(r"\w+(\.\w+)*(?=: |$)", re.MULTILINE)


def new_result(
    task: Task[..., Any], task_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> TaskResult[Any]:
    """Returns a `TaskResult` for a call that has not been enqueued or started.

    Raises `TypeError` or `ValueError` if the arguments cannot be represented in JSON.
    """
    return TaskResult(
        task=task,
        id=task_id,
        status=TaskResultStatus("READY"),
        enqueued_at=None,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=plain(list(args)),
        kwargs=plain(dict(kwargs)),
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def plain(value: Any) -> Any:
    """Evaluates the lazy text in a value. Raises `TypeError` for a form that would lose values."""
    try:
        _refuse_lossy_forms(value)
    except Mismatch as mismatch:
        raise TypeError(f"a value {mismatch.problem}") from None
    return all_evaluated(value)


def _refuse_lossy_forms(value: object) -> None:
    refuse_repeated_keys(value)
    for part in parts_of(value):
        _refuse_lossy_forms(part)


def update(frozen: TaskResult[Any] | Task[..., Any], **values: Any) -> None:
    """Sets attributes of a frozen result or task, as Django's own backends do."""
    for name, value in values.items():
        object.__setattr__(frozen, name, value)


def headers_of(task: Task[..., Any]) -> dict[str, str]:
    """Returns the headers for a task that is being enqueued now."""
    headers = {_ENQUEUED_AT: datetime.now(UTC).isoformat(), **timeless_headers_of(task)}
    if task.run_after is not None:
        headers[_RUN_AFTER] = task.run_after.isoformat()
    return headers


def timeless_headers_of(task: Task[..., Any]) -> dict[str, str]:
    """Returns the headers that contain no timestamp. Schedules use only these."""
    return {_PRIORITY: str(int(task.priority))}


def as_enqueued(
    task: Task[..., Any], alias: str, queue: str, headers: Mapping[str, str]
) -> Task[..., Any]:
    """Returns a copy of a task with the options that it was enqueued with.

    `Task.using` may have overridden the options of the definition. The stored options are not
    validated again, because a later change of the project's settings could have made them invalid.
    """
    copy = replace(task)
    priority = int(headers.get(_PRIORITY, task.priority))
    run_after = _date_in(headers, _RUN_AFTER)
    update(copy, backend=alias, queue_name=queue, priority=priority, run_after=run_after)
    return copy


def enqueued_at(headers: Mapping[str, str]) -> datetime | None:
    """Returns when Django enqueued a task, or None if something else submitted it."""
    return _local(_date_in(headers, _ENQUEUED_AT))


def _date_in(headers: Mapping[str, str], name: str) -> datetime | None:
    return datetime.fromisoformat(headers[name]) if name in headers else None


def payload_of(result: TaskResult[Any]) -> bytes:
    """Encodes a call's arguments as the task's payload."""
    call = {"args": _data_of(result.args, "args"), "kwargs": _data_of(result.kwargs, "kwargs")}
    return JSON.encode_payload(call)


def _data_of(value: object, place: str) -> Any:
    """Returns the data for a value that Django has normalized, with notes on the keys of dicts."""
    try:
        return whole(place, _UNANNOTATED.write, value)
    except Mismatch as mismatch:
        raise TypeError(str(mismatch)) from None


def decoded(packed: bytes | None) -> Any:
    """Decodes a payload or a stored result. The keys of its dicts get their types back."""
    return arrival_of(JSON.decode_noted(packed or b"{}"))


def result_to_store(result: TaskResult[Any], value: object) -> dict[str, Any]:
    """Returns the result to store for the current task, which has returned `value`.

    Raises `TypeError` or `ValueError` if the value cannot be represented in JSON.
    """
    stored = {"return_value": value}
    space_left = _BOTH_SIZE_MAX - len(JSON.encode_result(_data_of(value, "the value")))
    is_hidden = HIDE_ARGS_HEADER in current_task().headers  # Viewers can read the result.
    if not is_hidden and len(payload_of(result)) <= min(REPEATED_SIZE_MAX, space_left):
        stored.update(args=result.args, kwargs=result.kwargs)
    return stored


def apply_status(result: TaskResult[Any], status: TaskStatus) -> None:
    """Copies a task's state, times, workers and errors from `status` into `result`."""
    attempts = status.attempts
    update(
        result,
        status=TaskResultStatus(_STATUSES.get(status.state, "READY")),
        enqueued_at=_local(status.submitted_at),
        started_at=_local(attempts[0].started_at) if attempts else None,
        last_attempted_at=_local(attempts[-1].started_at) if attempts else None,
        finished_at=_local(status.ended_at) if status.finished else None,
        worker_ids=worker_ids([attempt.worker for attempt in attempts], status.attempt),
        errors=_errors(status),
    )


def worker_ids(recent_ids: list[str], attempt: int) -> list[str]:
    """Returns one worker id for each attempt, because Django counts attempts by this list.

    Only the workers of recent attempts are known. Earlier attempts get an empty id.
    """
    return [""] * (attempt - len(recent_ids)) + recent_ids


def _errors(status: TaskStatus) -> list[TaskError]:
    """Returns the attempts' errors, plus the reason if the task failed without an exception."""
    errors = [error_of(attempt.error) for attempt in status.attempts if attempt.error]
    is_last_error_decisive = decisive_error(status.reason, status.error) == status.error
    failed_with_exception = status.state is TaskState.DEAD and is_last_error_decisive
    if status.state in _FALLBACK_EXCEPTIONS and not failed_with_exception:
        path = _FALLBACK_EXCEPTIONS[status.state]
        text = f"{path}: {status.reason or status.state.name.lower()}"
        errors.append(TaskError(exception_class_path=path, traceback=text))
    return errors


def error_of(text: str) -> TaskError:
    """Converts an attempt's error text to a `TaskError`, which names the exception class."""
    found = _EXCEPTION.match(text)
    path = found[0] if found else ""
    # Django needs an import path, but error texts name built-in exceptions without their module.
    if "." not in path:
        if hasattr(builtins, path):
            path = f"builtins.{path}"
        else:
            path = _FALLBACK_EXCEPTIONS[TaskState.DEAD]
    return TaskError(exception_class_path=path, traceback=text)


def _local(moment: datetime | None) -> datetime | None:
    """Converts a datetime to naive local time if the project has `USE_TZ` turned off."""
    if moment is None or settings.USE_TZ:
        return moment
    naive: datetime = timezone.make_naive(moment, timezone.get_default_timezone())
    return naive
