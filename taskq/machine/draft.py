"""The task that a submit asks for, made of its fields before anything is decided."""

from __future__ import annotations

from typing import Any, Final

from taskq.commands import SubmitTask
from taskq.fields import SHORT_COUNT
from taskq.machine.task import CONTENT_SIZE_IN_HEAD, NEW, NO_DUE, NO_TTL, RECORD_SIZE, RUNNING, Task

_DEFAULTS: Final[list[Any]] = list(SubmitTask(None, ""))
_SHORT_COUNT: Final[int] = SHORT_COUNT  # compiled code looks other modules' names up each time


class Draft:
    """A submit: its task, which is in no state yet, and what the head does not keep."""

    __slots__ = ("delay_ms", "payload", "run_at_wall_ms", "task")

    def __init__(self, fields: list[Any]) -> None:
        """`fields`: those of a `SubmitTask`; the last may be missing, and more may follow."""
        options = fields
        if len(fields) == _SHORT_COUNT:
            options = _DEFAULTS
        elif len(fields) < len(_DEFAULTS):
            fields = options = fields + _DEFAULTS[len(fields) :]
        task = self.task = _blank_task(b"" if fields[0] is None else fields[0])
        task.queue, task.name = fields[1], fields[2]
        self.payload: bytes = fields[3]
        task.priority = options[4]
        self.delay_ms: int = options[5]
        self.run_at_wall_ms: int | None = options[6]
        task.ttl_left = NO_TTL if options[7] is None else options[7]
        task.timeout_ms = 0 if options[8] is None else options[8]
        task.max_retries, task.backoff_ms, task.backoff_max_ms = (
            options[9],
            options[10],
            options[11],
        )
        task.headers, task.keep_result = options[12], options[13]
        task.payload_size = len(self.payload)
        task.content = self.payload if task.payload_size <= CONTENT_SIZE_IN_HEAD else b""
        # Texts can be large, and stay as long as the record.
        task.head_size = RECORD_SIZE + len(task.queue) + len(task.name.encode())
        if task.headers:
            for key, value in task.headers.items():
                task.head_size += len(key.encode()) + len(value.encode())


def _blank_task(task_id: bytes) -> Task:
    """What every task begins with."""
    task = Task(task_id)
    task.state, task.terms, task.line = NEW, None, 0
    task.result_size = -1
    task.due_clock, task.outcome = NO_DUE, RUNNING
    task.due_ms = task.due_sequence = task.ttl_deadline = task.retries = task.expiries = 0
    task.attempt = task.token = task.outcome_state = task.history_size = 0
    task.unknown_releases = 0
    task.started_wall = task.started_ms = task.ended_wall = task.ended_ms = 0
    task.place = task.worker = b""
    task.cancel_requested = False
    task.reason = ""
    return task
