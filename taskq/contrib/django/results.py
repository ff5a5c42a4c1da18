"""Django's `TaskResult`, and how it is kept in a task of the cluster.

    payload   {"args": [...], "kwargs": {...}}
    headers   the priority, `run_after` and the time of the enqueue, as Django has them
    result    {"return_value": ..., "args": [...], "kwargs": {...}}

The cluster drops the payload of a completed task. Django shows the arguments of finished tasks, so
the result repeats them.
"""

from __future__ import annotations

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
from taskq.limits import KIB, MIB
from taskq.results import TaskState
from taskq.typed.codec import JSON

# Larger arguments are not repeated: they would take the room of the return value.
REPEATED_SIZE_MAX = 64 * KIB
# Nor are any that would take a result over the lowest default of `result_size_max`.
_BOTH_SIZE_MAX = MIB - KIB

_PRIORITY = "django-priority"
_RUN_AFTER = "django-run-after"
_ENQUEUED_AT = "django-enqueued-at"

_STATUSES = {
    TaskState.LEASED: "RUNNING",
    TaskState.COMPLETED: "SUCCESSFUL",
    TaskState.DEAD: "FAILED",
    TaskState.CANCELLED: "FAILED",
    TaskState.EXPIRED: "FAILED",
}
# The exception that stands for an end which no exception of the function has caused.
_ENDS = {
    TaskState.DEAD: "taskq.TaskFailed",
    TaskState.CANCELLED: "taskq.TaskCancelled",
    TaskState.EXPIRED: "taskq.TaskExpired",
}
# The error text of a run begins with the type of its exception.
_EXCEPTION = re.compile(r"\w+(\.\w+)*(?=: |$)", re.MULTILINE)


def new_result(
    task: Task[..., Any], task_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> TaskResult[Any]:
    """The result of a task to which nothing has happened yet. Raises TypeError or ValueError for
    arguments that are not JSON."""
    return TaskResult(
        task=task,
        id=task_id,
        status=TaskResultStatus("READY"),
        enqueued_at=None,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=list(args),
        kwargs=dict(kwargs),
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def update(frozen: TaskResult[Any] | Task[..., Any], **values: Any) -> None:
    """Changes a result or a task in place, as Django's own backends do."""
    for name, value in values.items():
        object.__setattr__(frozen, name, value)


def headers_of(task: Task[..., Any]) -> dict[str, str]:
    """The headers of a task that is enqueued now."""
    headers = {_ENQUEUED_AT: datetime.now(UTC).isoformat(), **timeless_headers_of(task)}
    if task.run_after is not None:
        headers[_RUN_AFTER] = task.run_after.isoformat()
    return headers


def timeless_headers_of(task: Task[..., Any]) -> dict[str, str]:
    """The headers of a task that a schedule submits."""
    return {_PRIORITY: str(int(task.priority))}


def as_enqueued(
    task: Task[..., Any], alias: str, queue: str, headers: Mapping[str, str]
) -> Task[..., Any]:
    """A task with what `using` had changed. It is not validated again: the settings may have
    changed since."""
    copy = replace(task)
    priority, run_after = int(headers.get(_PRIORITY, task.priority)), _date_in(headers, _RUN_AFTER)
    update(copy, backend=alias, queue_name=queue, priority=priority, run_after=run_after)
    return copy


def enqueued_at(headers: Mapping[str, str]) -> datetime | None:
    """When Django enqueued a task; None if another program submitted it."""
    return _local(_date_in(headers, _ENQUEUED_AT))


def _date_in(headers: Mapping[str, str], name: str) -> datetime | None:
    return datetime.fromisoformat(headers[name]) if name in headers else None


def payload_of(result: TaskResult[Any]) -> bytes:
    """The arguments as the worker takes them."""
    return JSON.encode({"args": result.args, "kwargs": result.kwargs})


def kept_result(result: TaskResult[Any], value: Any) -> dict[str, Any]:
    """What the cluster keeps of a run that returned `value`. Keys become text, as in Django's
    database backend. Raises ValueError for a value that is not JSON."""
    payload, returned = payload_of(result), JSON.encode(value)
    has_room = len(payload) <= min(REPEATED_SIZE_MAX, _BOTH_SIZE_MAX - len(returned))
    return {"return_value": JSON.decode(returned), **(JSON.decode(payload) if has_room else {})}


def take_status(result: TaskResult[Any], status: TaskStatus) -> None:
    """Puts state, times, workers and errors of the cluster's task into a result."""
    runs = status.attempts
    update(
        result,
        status=TaskResultStatus(_STATUSES.get(status.state, "READY")),
        enqueued_at=_local(status.submitted_at),
        started_at=_local(runs[0].started_at) if runs else None,
        last_attempted_at=_local(runs[-1].started_at) if runs else None,
        finished_at=_local(status.ended_at) if status.finished else None,
        worker_ids=worker_ids([run.worker for run in runs], status.attempt),
        errors=_errors(status),
    )


def worker_ids(last: list[str], attempt: int) -> list[str]:
    """An id for each attempt, because Django counts them. Unknown ones are empty."""
    return [""] * (attempt - len(last)) + last


def _errors(status: TaskStatus) -> list[TaskError]:
    errors = [error_of(attempt.error) for attempt in status.attempts if attempt.error]
    if status.state in _ENDS and not (status.state is TaskState.DEAD and status.error):
        path = _ENDS[status.state]
        text = f"{path}: {status.reason or status.state.name.lower()}"
        errors.append(TaskError(exception_class_path=path, traceback=text))
    return errors


def error_of(text: str) -> TaskError:
    """The error text of a run, with the class of its exception."""
    found = _EXCEPTION.match(text)
    path = found[0] if found else ""
    if "." not in path:
        path = f"builtins.{path}" if hasattr(builtins, path) else _ENDS[TaskState.DEAD]
    return TaskError(exception_class_path=path, traceback=text)


def _local(moment: datetime | None) -> datetime | None:
    """A date as `timezone.now()` would give it: without a zone if the project uses none."""
    if moment is None or settings.USE_TZ:
        return moment
    naive: datetime = timezone.make_naive(moment, timezone.get_default_timezone())
    return naive
