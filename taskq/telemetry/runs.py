"""The span of a run. It begins a trace of its own, and is linked to the submit. As its child, a
retry on the next day would make a trace that lasts a day.

The runs of a workflow and of its children are the exception: one trace is to show all of it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextvars import Token
from typing import TYPE_CHECKING, cast

from opentelemetry import context as contexts
from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind
from opentelemetry.util.types import AttributeValue

from taskq.results import ClaimedTask
from taskq.telemetry import attributes, instruments, spans
from taskq.telemetry.points import Told, Value
from taskq.telemetry.trace_context import IN_TRACE
from taskq.workflows.host import RESUMED_HEADER

if TYPE_CHECKING:
    from taskq.client.current_run import WaitingRun
    from taskq.functions.context import TaskContext
    from taskq.functions.function import Ended

# `error.type` of a run whose process died.
PROCESS_DIED = "process_died"


class RecordedRun(Told):
    """See `points.running`. What the function does meanwhile belongs to the span."""

    __slots__ = ("_process", "_span", "_token")

    def __init__(self, run: WaitingRun, is_workflow: bool = False) -> None:
        task = cast("TaskContext", run)
        self._process = os.getpid()
        self._span = _begin(
            task.queue, task.id.bytes, task.name, task.attempt, task.headers, is_workflow
        )

    def __enter__(self) -> RecordedRun:
        within = trace.set_span_in_context(self._span)
        self._token: Token[Context] = contexts.attach(within)
        return self

    def __call__(self, value: Value) -> Value:
        ended = cast("Ended", value)
        if not ended.ok:
            spans.fail_with(self._span, attributes.type_in(ended.error), ended.error, ended.error)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        contexts.detach(self._token)
        # A function may fork; the span is the parent's.
        if os.getpid() == self._process:
            if error is not None:
                spans.fail_with(self._span, attributes.type_of(error), str(error), str(error))
            self._span.end()


def _begin(
    queue: str,
    task_id: bytes,
    name: str,
    attempt: int,
    headers: Mapping[str, str],
    is_workflow: bool,
    start_ns: int | None = None,
) -> Span:
    more: dict[str, AttributeValue] = {
        attributes.MESSAGE_ID: attributes.message_id(task_id),
        attributes.TASK_ATTEMPT: attempt,
    }
    if name:
        more[attributes.TASK_NAME] = attributes.cut(name)
    if is_workflow or IN_TRACE in headers:
        parent, links = spans.within_workflow(task_id, headers), []
    else:
        parent, links = Context(), spans.link_to(headers, {})
    return spans.begin(
        "process", queue, SpanKind.CONSUMER, more, links, parent=parent, start_ns=start_ns
    )


def record_dead_run(task: ClaimedTask, reason: str, secs: float) -> None:
    """See `points.process_died`."""
    start_ns = time.time_ns() - int(secs * 1e9)
    is_workflow = RESUMED_HEADER in task.headers
    span = _begin(
        task.queue, task.task_id, task.name, task.attempt, task.headers, is_workflow, start_ns
    )
    spans.fail(span, PROCESS_DIED, reason)
    span.end()


def measure_run(task: ClaimedTask, ended: Ended, secs: float) -> None:
    """See `points.run_ended`."""
    error_type = None if ended.ok else attributes.type_in(ended.error)
    instruments.measure_run(task.queue, secs, error_type)
