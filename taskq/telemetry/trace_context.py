"""Adds W3C Trace Context headers (`traceparent` and `tracestate`) to submitted tasks.

This module does not import OpenTelemetry, so the HTTP and gRPC gateway can use it without that
library.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from taskq.commands import SubmitTask, SubmitTasks
from taskq.limits import HEADER_COUNT_MAX, HEADER_SIZE_MAX
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.mailbox import Deliver

# A task that is being submitted. `NewTask` is the form with extra options, such as a unique key.
Outgoing = SubmitTask | NewTask

TRACEPARENT = "traceparent"
TRACESTATE = "tracestate"
# This header marks a workflow's child task. Its spans join the trace in `traceparent`, instead of
# starting a new trace.
IN_TRACE = "taskq-in-trace"

# The fields are the version, trace id, span id and flags. Later versions may append more fields.
# The lookaheads reject the version "ff", and ids that consist only of zeros.
# See https://www.w3.org/TR/trace-context/#traceparent-header.
_TRACEPARENT_PATTERN = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(?:-[!-~]*)?"
)


# Only printable ASCII is allowed. See https://www.w3.org/TR/trace-context/#tracestate-header.
_TRACESTATE_PATTERN = re.compile(r"[ -~]+")


def is_traceparent(text: str) -> bool:
    """Returns whether a string is a valid `traceparent` value."""
    return len(text) <= HEADER_SIZE_MAX and _TRACEPARENT_PATTERN.fullmatch(text) is not None


def with_context(headers: dict[str, str], context: Mapping[str, str]) -> dict[str, str]:
    """Returns a task's headers with the trace context added, unless they already have one.

    A header that is invalid or would exceed the limits is omitted, because tracing must never cause
    a task to be rejected.
    """
    if TRACEPARENT in headers or not is_traceparent(context.get(TRACEPARENT, "")):
        return headers
    if len(headers) >= HEADER_COUNT_MAX:
        return headers
    extended = {**headers, TRACEPARENT: context[TRACEPARENT]}
    state = context.get(TRACESTATE, "")
    fits = len(state) <= HEADER_SIZE_MAX and len(extended) < HEADER_COUNT_MAX
    if fits and _TRACESTATE_PATTERN.fullmatch(state):
        extended[TRACESTATE] = state
    return extended


def within_context(headers: dict[str, str], context: Mapping[str, str]) -> dict[str, str]:
    """Adds the trace context and the `IN_TRACE` header for a workflow's child task."""
    extended = with_context(headers, context)
    was_added = extended is not headers
    if was_added and len(extended) < HEADER_COUNT_MAX:
        return {**extended, IN_TRACE: "1"}
    return extended


def context_of(received: Iterable[tuple[str, str | bytes]]) -> dict[str, str]:
    """Extracts the trace context from a request's headers, whose names must be lowercase.

    The values of a repeated header are joined with commas.
    """
    context: dict[str, str] = {}
    for name, value in received:
        if name in (TRACEPARENT, TRACESTATE) and isinstance(value, str):
            context[name] = f"{context[name]},{value}" if name in context else value
    return context


def carrying(command: Any, context: Mapping[str, str]) -> Any:
    """Returns the command with the trace context added to each task that it submits.

    Tasks that already have a context keep it. Commands that submit no tasks are returned unchanged.
    """
    if not context:
        return command
    if isinstance(command, Outgoing):
        return command._replace(headers=with_context(command.headers, context))
    # `Deliver` sends a signal. Its `start` is a task to submit if the signal has no receiver yet.
    if isinstance(command, Deliver) and command.start is not None:
        return command._replace(start=carrying(command.start, context))
    if isinstance(command, SubmitTasks | Enqueue):
        return command._replace(tasks=[carrying(task, context) for task in command.tasks])
    return command
