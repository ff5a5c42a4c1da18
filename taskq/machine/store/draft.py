"""The task that a submit asks for, made of its fields before anything is decided."""

from __future__ import annotations

from typing import Any, Final

from taskq.commands import SubmitTask
from taskq.fields import SHORT_COUNT
from taskq.machine.store.task import NO_TTL, RECORD_SIZE, Task
from taskq.primitives.hints import mypyc_attr

_DEFAULTS: Final[list[Any]] = list(SubmitTask(None, ""))
# The members of a batch are lists, and making a `SubmitTask` of each would slow every submit.
_at = SubmitTask._fields.index
_ID: Final[int] = _at("id")
_QUEUE: Final[int] = _at("queue")
_NAME: Final[int] = _at("name")
_PAYLOAD: Final[int] = _at("payload")
_PRIORITY: Final[int] = _at("priority")
_DELAY: Final[int] = _at("delay_ms")
_RUN_AT: Final[int] = _at("run_at_wall_ms")
_TTL: Final[int] = _at("ttl_ms")
_TIMEOUT: Final[int] = _at("timeout_ms")
_RETRIES: Final[int] = _at("max_retries")
_BACKOFF: Final[int] = _at("backoff_ms")
_BACKOFF_MAX: Final[int] = _at("backoff_max_ms")
_HEADERS: Final[int] = _at("headers")
_KEEP_RESULT: Final[int] = _at("keep_result")
_SHORT_COUNT: Final[int] = SHORT_COUNT  # compiled code looks other modules' names up each time


@mypyc_attr(acyclic=True)
class Draft:
    """A submit: its task, which is in no state yet, and what the head does not keep."""

    __slots__ = ("delay_ms", "is_past_caps", "payload", "run_at_wall_ms", "task")

    def __init__(self, fields: list[Any]) -> None:
        """`fields`: those of a `SubmitTask`; the last may be missing, and more may follow."""
        if len(fields) != _SHORT_COUNT and len(fields) < len(_DEFAULTS):
            fields = fields + _DEFAULTS[len(fields) :]
        task_id: bytes | None = fields[_ID]
        task = self.task = Task(b"" if task_id is None else task_id)
        task.queue, task.name = fields[_QUEUE], fields[_NAME]
        self.payload: bytes = fields[_PAYLOAD]
        self.delay_ms = 0
        self.is_past_caps = False
        self.run_at_wall_ms: int | None = None
        task.payload_size = len(self.payload)
        # Texts can be large, and stay as long as the record.
        task.head_size = RECORD_SIZE + len(task.queue) + len(task.name.encode())
        if len(fields) > _SHORT_COUNT:
            self._take_options(fields)

    def _take_options(self, fields: list[Any]) -> None:
        task = self.task
        self.delay_ms, self.run_at_wall_ms = fields[_DELAY], fields[_RUN_AT]
        task.priority, task.max_retries = fields[_PRIORITY], fields[_RETRIES]
        task.backoff_ms, task.backoff_max_ms = fields[_BACKOFF], fields[_BACKOFF_MAX]
        task.keep_result = fields[_KEEP_RESULT]
        task.ttl_left = NO_TTL if fields[_TTL] is None else fields[_TTL]
        task.timeout_ms = 0 if fields[_TIMEOUT] is None else fields[_TIMEOUT]
        if fields[_HEADERS]:
            task.headers = fields[_HEADERS]
            for key, value in task.headers.items():
                task.head_size += len(key.encode()) + len(value.encode())
