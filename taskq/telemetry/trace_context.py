"""The trace context in a task's headers, as W3C Trace Context writes it: `traceparent`, and
`tracestate` if there is one. Knows no library, so that the gateway can use it, too."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from taskq.commands import SubmitTask, SubmitTasks
from taskq.limits import HEADER_COUNT_MAX, HEADER_SIZE_MAX
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.mailbox import Deliver

# A task that is being submitted, without or with terms.
Outgoing = SubmitTask | NewTask

TRACEPARENT = "traceparent"
TRACESTATE = "tracestate"
# Marks the child of a workflow: its runs belong to the trace that its `traceparent` names.
IN_TRACE = "taskq-in-trace"

# https://www.w3.org/TR/trace-context/#traceparent-header: version, trace, span, flags. A later
# version may append more.
_FORM = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(?:-[!-~]*)?"
)


# https://www.w3.org/TR/trace-context/#tracestate-header: printable ASCII.
_STATE = re.compile(r"[ -~]+")


def is_traceparent(text: str) -> bool:
    """Whether a text is a valid `traceparent`."""
    return len(text) <= HEADER_SIZE_MAX and _FORM.fullmatch(text) is not None


def with_context(headers: dict[str, str], context: Mapping[str, str]) -> dict[str, str]:
    """Headers of a task with a trace context, unless they have one. A context that does not fit is
    left out: it must not cost the task."""
    if TRACEPARENT in headers or not is_traceparent(context.get(TRACEPARENT, "")):
        return headers
    if len(headers) >= HEADER_COUNT_MAX:
        return headers
    carried = {**headers, TRACEPARENT: context[TRACEPARENT]}
    state = context.get(TRACESTATE, "")
    fits = len(state) <= HEADER_SIZE_MAX and len(carried) < HEADER_COUNT_MAX
    if fits and _STATE.fullmatch(state):
        carried[TRACESTATE] = state
    return carried


def within_context(headers: dict[str, str], context: Mapping[str, str]) -> dict[str, str]:
    """The same for the child of a workflow."""
    carried = with_context(headers, context)
    fits = carried is not headers and len(carried) < HEADER_COUNT_MAX
    return {**carried, IN_TRACE: "1"} if fits else carried


def context_of(received: Iterable[tuple[str, str | bytes]]) -> dict[str, str]:
    """The trace context among the headers of a request, whose names are in lower case. A header
    that came several times is one list."""
    context: dict[str, str] = {}
    for name, value in received:
        if name in (TRACEPARENT, TRACESTATE) and isinstance(value, str):
            context[name] = f"{context[name]},{value}" if name in context else value
    return context


def carrying(command: Any, context: Mapping[str, str]) -> Any:
    """The command. If it submits tasks, each of them gets the context, unless it has one."""
    if not context:
        return command
    if isinstance(command, Outgoing):
        return command._replace(headers=with_context(command.headers, context))
    if isinstance(command, Deliver) and command.start is not None:
        return command._replace(start=carrying(command.start, context))
    if isinstance(command, SubmitTasks | Enqueue):
        return command._replace(tasks=[carrying(task, context) for task in command.tasks])
    return command
