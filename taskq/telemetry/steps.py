"""The spans of a workflow beside those of its runs: steps whose functions are called, and waits."""

from __future__ import annotations

import traceback
from contextvars import Token
from typing import TYPE_CHECKING

from opentelemetry import context as contexts
from opentelemetry import trace
from opentelemetry.context import Context

from taskq.telemetry import attributes, spans
from taskq.telemetry.points import Told

if TYPE_CHECKING:
    from taskq.functions.context import TaskContext


class RecordedStep(Told):
    """See `points.stepping`. What the function does meanwhile belongs to the span."""

    __slots__ = ("_span", "_token")

    def __init__(self, task: TaskContext, name: str) -> None:
        more = {**_about(task), attributes.STEP_NAME: attributes.cut(name)}
        self._span = spans.begin_inner(f"step {name}", more)

    def __enter__(self) -> RecordedStep:
        self._token: Token[Context] = contexts.attach(trace.set_span_in_context(self._span))
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        contexts.detach(self._token)
        if error is not None:
            details = "".join(traceback.format_exception(error))
            spans.fail_with(self._span, attributes.type_of(error), str(error), details)
        self._span.end()


def record_wait(task: TaskContext, note: str, began_ms: int, ended_ms: int) -> None:
    """See `points.waited`."""
    more = {**_about(task), attributes.WAITS_FOR: attributes.cut(note)}
    parent = spans.within_workflow(task.id.bytes, task.headers)
    span = spans.begin_inner(f"wait for {note}", more, parent, began_ms * 1_000_000)
    span.end(max(began_ms, ended_ms) * 1_000_000)


def _about(task: TaskContext) -> dict[str, str]:
    return {
        attributes.SYSTEM: "taskq",
        attributes.MESSAGE_ID: str(task.id),
        attributes.TASK_NAME: attributes.cut(task.name),
    }
