"""The kept log of a task, for `taskq status`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Any

from taskq import sealed
from taskq.cli.tasks.app_keys import Keys
from taskq.cli.terminal.quantity import counted
from taskq.client import Client
from taskq.client.output import TaskLog, log_of
from taskq.client.views import TaskStatus
from taskq.limits import ATTEMPT_HISTORY_MAX

# Without --all, the last lines of each attempt that are shown.
LINE_COUNT = 20


def read_log(client: Client, status: TaskStatus, keys: Keys) -> TaskLog:
    """All its lines."""
    return log_of(
        client, status.id.bytes, None, lambda data, _: keys.text(data, sealed.LOG, status.id)
    )


def log_parts(log: TaskLog, *, whole: bool) -> Iterator[Any]:
    """The lines below a title for each attempt, and what is left out."""
    from rich.text import Text

    if log.hidden:
        yield Text("The log is hidden, as the arguments are.", style="dim")
    if log.dropped:
        yield Text(f"The log has lost its oldest {counted(log.dropped, 'line')}.", style="dim")
    runs = [
        (attempt, [line.text for line in lines])
        for attempt, lines in groupby(log.lines, lambda line: line.attempt)
    ]
    is_abridged = not whole and len(runs) > ATTEMPT_HISTORY_MAX
    for attempt, lines in runs[-ATTEMPT_HISTORY_MAX:] if is_abridged else runs:
        yield Text(f"Log of attempt {attempt}", style="bold")
        if all(map(sealed.is_shown, lines)):
            lines = list(dict.fromkeys(lines))
        is_abridged |= not whole and len(lines) > LINE_COUNT
        yield "\n".join(lines if whole else lines[-LINE_COUNT:])
    if is_abridged:
        yield Text("Only the end of the log is shown; --all shows every line.", style="dim")
