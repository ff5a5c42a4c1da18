"""The task that a submit asks for, made of its fields before anything is decided."""

from __future__ import annotations

from typing import Any, Final

from taskq.commands import SubmitTask
from taskq.fields import SHORT_COUNT
from taskq.limits import (
    BACKOFF_MAX_MS_DEFAULT,
    BACKOFF_MS_DEFAULT,
    MAX_RETRIES_DEFAULT,
    PRIORITY_DEFAULT,
)
from taskq.machine.store.task import CONTENT_SIZE_IN_HEAD, NO_TTL, RECORD_SIZE, Task
from taskq.primitives.hints import mypyc_attr

_DEFAULTS: Final[list[Any]] = list(SubmitTask(None, ""))
_SHORT_COUNT: Final[int] = SHORT_COUNT  # compiled code looks other modules' names up each time


@mypyc_attr(acyclic=True)
class Draft:
    """A submit: its task, which is in no state yet, and what the head does not keep."""

    __slots__ = ("delay_ms", "payload", "run_at_wall_ms", "task")

    def __init__(self, fields: list[Any]) -> None:
        """`fields`: those of a `SubmitTask`; the last may be missing, and more may follow."""
        task_id: bytes | None = fields[0]
        task = self.task = Task(b"" if task_id is None else task_id)
        self.delay_ms = 0
        self.run_at_wall_ms: int | None = None
        task.queue = fields[1]
        if len(fields) == _SHORT_COUNT:
            task.priority, task.max_retries = PRIORITY_DEFAULT, MAX_RETRIES_DEFAULT
            task.backoff_ms, task.backoff_max_ms = BACKOFF_MS_DEFAULT, BACKOFF_MAX_MS_DEFAULT
            task.keep_result = True
        elif len(fields) < len(_DEFAULTS):
            fields = fields + _DEFAULTS[len(fields) :]
        task.name = fields[2]
        self.payload: bytes = fields[3]
        task.payload_size = len(self.payload)
        if task.payload_size <= CONTENT_SIZE_IN_HEAD:
            task.content = self.payload
        # Texts can be large, and stay as long as the record.
        task.head_size = RECORD_SIZE + len(task.queue) + len(task.name.encode())
        if len(fields) > _SHORT_COUNT:
            self._take_options(fields)

    def _take_options(self, fields: list[Any]) -> None:
        task = self.task
        task.priority, self.delay_ms, self.run_at_wall_ms = fields[4], fields[5], fields[6]
        task.ttl_left = NO_TTL if fields[7] is None else fields[7]
        task.timeout_ms = 0 if fields[8] is None else fields[8]
        task.max_retries, task.backoff_ms, task.backoff_max_ms = fields[9], fields[10], fields[11]
        task.keep_result = fields[13]
        if fields[12]:
            task.headers = fields[12]
            for key, value in task.headers.items():
                task.head_size += len(key.encode()) + len(value.encode())
