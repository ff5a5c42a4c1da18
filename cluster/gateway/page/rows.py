"""What several views show of a task: its row in a table, and the sentence about why it waits."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from taskq.client.display.notation import PAGE, converted
from taskq.client.display.shown_arguments import shown_arguments
from taskq.messages.search import TaskRow
from taskq.messages.terms import read_tags
from taskq.results import Attempt, Cause, TaskDetails, TaskView
from taskq.text.error_text import stack_summary
from taskq.text.waiting_text import waiting_text, waiting_words

LINE_LENGTH_MAX = 500
_FIELDS = ("id", "state", "queue", "name", "attempt", "submitted", "started", "ended")
# These marks go around the parts of a sentence that users wrote. `files/parts/dom.js` isolates each
# such part, so that right-to-left text in it cannot reorder the rest of the sentence. They are
# Unicode noncharacters, and are never displayed.
OPEN, CLOSE = "\ufdd0", "\ufdd1"
_ESCAPED = {ord(mark): f"\\u{ord(mark):04x}" for mark in (OPEN, CLOSE)}
_WRITTEN_BY_USERS = ("worker_name", "error", "held_by", "note", "cancel_note")


def brief(view: TaskView) -> dict[str, Any]:
    """A task of a listing."""
    error = error_line(view.attempts[-1]) if view.attempts else ""
    found = converted(view, PAGE)
    return {name: found[name] for name in _FIELDS} | {"error": error or _line(view.reason)}


def error_line(run: Attempt) -> str:
    """A run's error in one line."""
    return _line(stack_summary(run.error) or run.error.rstrip().rpartition("\n")[2])


def search_row(row: TaskRow, wall_ms: int) -> dict[str, Any]:
    """A task that a search found, with its tags and the beginning of its arguments. An action
    on it gives `as_of`, the time at which it was read."""
    found = converted(row, PAGE)
    text = None if row.payload is None else shown_arguments(row.payload, row.size, row.headers)
    return {
        name: found[name] for name in (*_FIELDS, "tags", "due", "cancel_requested", "suspended")
    } | {
        "error": _line(row.reason),
        "arguments": text and _line(text),
        "arguments_hidden": row.payload_hidden,
        "as_of": wall_ms,
    }


def described_row(details: TaskDetails) -> dict[str, Any]:
    """The same row, of a task that was asked for by its id."""
    view = details.tasks[0]
    shared = {name: getattr(view, name) for name in TaskRow._fields if name in TaskView._fields}
    row = TaskRow(
        **shared | {"reason": view.reason or details.causes[0].error},
        tags=read_tags(details.terms.get("tags", "")),
        payload=details.payload,
        payload_hidden=details.payload_hidden,
    )
    return search_row(row, details.wall_ms)


def _line(text: str) -> str:
    return text if len(text) <= LINE_LENGTH_MAX else f"{text[:LINE_LENGTH_MAX]}..."


def wall_ms_of(moment: datetime | None) -> int:
    """A time as the browser gets it: Unix milliseconds, or 0 for none."""
    return 0 if moment is None else round(moment.timestamp() * 1000)


def why_text(cause: Cause, now_wall_ms: int) -> str:
    """One or two sentences; empty for a task that has ended."""
    return waiting_text(_marked(cause), now_wall_ms)


def why_words(cause: Cause) -> str:
    """A few words for a row of a table."""
    return waiting_words(_marked(cause))


def _marked(cause: Cause) -> Cause:
    parts: dict[str, Any] = {name: _own(getattr(cause, name)) for name in _WRITTEN_BY_USERS}
    return cause._replace(**parts)


def _own(text: str) -> str:
    return text if text.isascii() else f"{OPEN}{text.translate(_ESCAPED)}{CLOSE}"
