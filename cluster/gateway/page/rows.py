"""Formats tasks for the tables of the web UI, and explains why a task is waiting."""

from datetime import datetime
from typing import Any

from cluster.gateway.page.failure_line import split_failure
from taskq.client.display.notation import PAGE, converted
from taskq.client.display.shown_arguments import shown_arguments
from taskq.messages.search import TaskRow
from taskq.messages.terms import read_tags
from taskq.results import Attempt, Cause, TaskDetails, TaskView
from taskq.text.error_text import decisive_error, stack_summary
from taskq.text.waiting_text import waiting_text, waiting_words

LINE_LENGTH_MAX = 500
_FIELDS = ("id", "state", "queue", "name", "attempt", "submitted", "started", "ended")
_SEARCH_FIELDS = (*_FIELDS, "tags", "due", "cancel_requested", "suspended", "stopped")
# A status sentence may quote text that users wrote, such as an error. These two marks enclose each
# such text. `files/parts/dom.js` isolates it, so that right-to-left characters cannot reorder the
# rest of the sentence. The marks are Unicode noncharacters, and are never displayed.
OPEN = "\ufdd0"
CLOSE = "\ufdd1"
# A table for `str.translate`, which escapes any marks in the user's own text.
_ESCAPED = {ord(mark): f"\\u{ord(mark):04x}" for mark in (OPEN, CLOSE)}
# The fields of a `Cause` that hold text from users.
_WRITTEN_BY_USERS = ("worker_name", "error", "held_by", "note", "cancel_note")


def brief(view: TaskView) -> dict[str, object]:
    """Returns the table row for a task from a listing."""
    error = error_line(view.attempts[-1]) if view.attempts else ""
    fields = converted(view, PAGE)
    return {name: fields[name] for name in _FIELDS} | error_fields(
        decisive_error(view.reason, error)
    )


def error_fields(line: str, name: str = "error") -> dict[str, object]:
    """Returns a failure's summary as two fields: the headline in `name`, and `NAME_details`."""
    headline, details = split_failure(_truncated(line))
    return {name: headline, f"{name}_details": details}


def error_line(run: Attempt) -> str:
    """Summarizes the error of an attempt in one line."""
    last_line = run.error.rstrip().rpartition("\n")[2]
    return stack_summary(run.error) or last_line


def search_row(row: TaskRow, wall_ms: int) -> dict[str, object]:
    """Returns the table row for a search result, with its tags and the start of its arguments.

    `wall_ms` is the time of the search. The browser sends it back as `as_of` with any action on the
    row, so that the action can skip a task that has changed since.
    """
    fields = converted(row, PAGE)
    arguments = None
    if row.payload is not None:
        arguments = shown_arguments(row.payload, row.size, row.headers)
    if arguments:
        arguments = _truncated(arguments)
    return {name: fields[name] for name in _SEARCH_FIELDS} | {
        **error_fields(row.reason),
        "arguments": arguments,
        "arguments_hidden": row.payload_hidden,
        "as_of": wall_ms,
    }


def described_row(details: TaskDetails) -> dict[str, object]:
    """Returns a row like `search_row`, for a task that was fetched by its id."""
    view = details.tasks[0]
    shared = {name: getattr(view, name) for name in TaskRow._fields if name in TaskView._fields}
    shared["reason"] = view.reason or details.causes[0].error
    row = TaskRow(
        **shared,
        tags=read_tags(details.terms.get("tags", "")),
        payload=details.payload,
        payload_hidden=details.payload_hidden,
    )
    return search_row(row, details.wall_ms)


def _truncated(text: str) -> str:
    return text if len(text) <= LINE_LENGTH_MAX else f"{text[:LINE_LENGTH_MAX]}..."


def wall_ms_of(moment: datetime | None) -> int:
    """Converts a time to Unix milliseconds for the browser, and None to 0."""
    return 0 if moment is None else round(moment.timestamp() * 1000)


def why_text(cause: Cause, now_wall_ms: int) -> str:
    """Explains in one or two sentences why a task is waiting.

    The text is empty for a task that has ended.
    """
    headline = split_failure(_truncated(cause.error)).headline
    return waiting_text(_marked(cause._replace(error=headline)), now_wall_ms)


def why_words(cause: Cause) -> str:
    """Explains in a few words why a task is waiting, for a table cell."""
    return waiting_words(_marked(cause))


def _marked(cause: Cause) -> Cause:
    """Returns the cause with its user-written texts marked for isolation."""
    parts: dict[str, Any] = {name: _isolated(getattr(cause, name)) for name in _WRITTEN_BY_USERS}
    return cause._replace(**parts)


def _isolated(text: str) -> str:
    """Wraps a text in `OPEN` and `CLOSE`, unless it is plain ASCII."""
    return text if text.isascii() else f"{OPEN}{text.translate(_ESCAPED)}{CLOSE}"
