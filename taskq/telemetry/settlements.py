"""The span of outcomes that are handed in: one for each queue in the frame, linked to the submit of
each task. The link says which state the task has now."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import NamedTuple, cast

from opentelemetry.context import Context
from opentelemetry.trace import Link, SpanKind
from opentelemetry.util.types import AttributeValue

from taskq.errors import TaskqError
from taskq.results import ClaimedTask, TaskState
from taskq.telemetry import attributes, instruments, spans
from taskq.telemetry.by_queue import by_queue
from taskq.telemetry.points import Told, Value


class _Settled(NamedTuple):
    task: ClaimedTask
    answer: TaskState | BaseException

    def link(self) -> list[Link]:
        more: dict[str, AttributeValue] = {
            attributes.MESSAGE_ID: attributes.message_id(self.task.task_id)
        }
        if isinstance(self.answer, BaseException):
            more[attributes.ERROR_TYPE] = attributes.type_of(self.answer)
        else:
            more[attributes.TASK_STATE] = self.answer.name.lower()
        return spans.link_to(self.task.headers, more)


class RecordedSettlement(Told):
    """See `points.settling`."""

    __slots__ = ("_answers", "_began_ns", "_client_id", "_tasks")

    def __init__(self, tasks: Sequence[ClaimedTask], client_id: str) -> None:
        self._tasks = tasks
        self._client_id = attributes.cut(client_id)
        self._answers: Sequence[TaskState | TaskqError] = ()
        self._began_ns = time.time_ns()

    def __call__(self, value: Value) -> Value:
        self._answers = cast("Sequence[TaskState | TaskqError]", value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        secs = (time.time_ns() - self._began_ns) / 1e9
        answers = self._answers if error is None else [error] * len(self._tasks)
        settled = [_Settled(*pair) for pair in zip(self._tasks, answers, strict=True)]
        for queue, some in by_queue(settled, lambda one: one.task.queue):
            errors = [one.answer for one in some if isinstance(one.answer, BaseException)]
            error_type = attributes.type_of(errors[0]) if errors else None
            instruments.measure("settle", queue, secs, error_type)
            for start in range(0, len(some), spans.LINK_COUNT_MAX):
                self._record(queue, some[start : start + spans.LINK_COUNT_MAX])

    def _record(self, queue: str, settled: list[_Settled]) -> None:
        links = [link for one in settled for link in one.link()]
        more: dict[str, AttributeValue] = {attributes.CLIENT_ID: self._client_id}
        if len(settled) == 1:
            more[attributes.MESSAGE_ID] = attributes.message_id(settled[0].task.task_id)
        else:
            more[attributes.MESSAGE_COUNT] = len(settled)
        span = spans.begin(
            "settle",
            queue,
            SpanKind.CLIENT,
            more,
            links,
            parent=Context(),
            start_ns=self._began_ns,
        )
        for one in settled:
            if isinstance(one.answer, BaseException):
                spans.fail(span, attributes.type_of(one.answer), str(one.answer))
                break
        span.end()
