"""Reads the lines that are kept of a task's log."""

from __future__ import annotations

from taskq.client.operations.steps import Request, Steps, awaited, next_page, waited
from taskq.client.output.follower import Decode, plain_text
from taskq.client.output.items import LogLine, TaskLog
from taskq.messages.output import LogPage, ReadLog

# The text of a line that stands for lines which could not be stored, or whose key was given up.
LOST_TEXT = "(lines were lost here)"


def read_log(task_id: bytes, attempt: int | None, decode: Decode = plain_text) -> Steps[TaskLog]:
    """The lines of one attempt, or of all."""
    if attempt is not None and (type(attempt) is not int or attempt < 1):
        raise ValueError(f"attempt: must be None or an integer of at least 1, not {attempt!r}")
    command = ReadLog(task_id, attempt)
    lines: list[LogLine] = []
    dropped = None
    while True:
        page: LogPage = yield Request(command, None)
        if dropped is None:
            dropped = page.dropped
        elif page.dropped > command.after:  # while it was read: what is left begins later
            lines, dropped = [], page.dropped
        for line in page.lines:
            text = decode(line.data, page.content_type) if line.data else None
            found = LogLine(line.attempt, LOST_TEXT if text is None else text)
            if text is not None or lines[-1:] != [found]:
                lines.append(found)
        if page.after is None:
            return TaskLog(tuple(lines), dropped, page.hidden)
        command = next_page(command, page.after)


# Their first argument is a client, or a handle.
log_of = waited(read_log)
log_of_async = awaited(read_log)
