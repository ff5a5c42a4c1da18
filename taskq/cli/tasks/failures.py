"""What failed, in groups of equal errors, for `taskq dead list`.

Groups are paragraphs: in a column of a table, names and errors would be folded beyond reading.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from taskq.cli.tasks.filters import as_flags
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.quantity import age_text, count_text, counted
from taskq.client import Client
from taskq.client.views import TaskStatus
from taskq.functions.failure import first_line
from taskq.machine.reads.failures import split_error


def show_dead_by_error(tasks: Iterable[TaskStatus], *, complete: bool) -> None:
    """Shows each of these tasks, below the latest error of its group; large groups first.
    `complete`: these are all dead tasks."""
    groups: dict[tuple[str, str, str], list[TaskStatus]] = {}
    for task in tasks:
        groups.setdefault((task.name, *split_error(task.reason)), []).append(task)
    for group in sorted(groups.values(), key=len, reverse=True):
        last = group[-1]
        lines = [
            f"{task.id}  {task.queue}  {counted(task.attempt, 'attempt')}  "
            f"{age_text(task.ended_at)} ago"
            for task in group
        ]
        counts = f"{'' if complete else 'at least '}{count_text(len(group))} dead"
        _show_group(last.name, counts, _cause(last), lines)
        print_text("")


def _cause(task: TaskStatus) -> str:
    """The reason of a dead task, which ends with the place; the error too, if that says more."""
    error = first_line(task.error)
    return task.reason if error in task.reason else f"{error}\n{task.reason}".strip()


def _show_group(name: str, counts: str, error: str, lines: Iterable[str]) -> None:
    from rich.text import Text

    heading = Text(f"{name or '(no name)'}: {counts}", style="bold")
    show(heading, error, *(f"  {line}" for line in lines))


def show_failures(
    client: Client, queue: str | None, since_secs: float | None, limit: int, *, as_json: bool
) -> None:
    """Shows the most frequent failures, at most `limit` groups: dead tasks, and tasks that are
    tried again."""
    since = None if since_secs is None else datetime.now(UTC) - timedelta(seconds=since_secs)
    found = client.failures(queue=queue, since=since)
    groups = found.groups[:limit]
    if as_json:
        more = len(found.groups) > limit
        document = {"groups": groups, "more": more, "complete": found.complete, "seen": found.seen}
        print_json(document)
        return
    if not groups:
        note("No failures.")
        return
    least = "" if found.complete else "at least "
    for group in groups:
        numbers = {"dead": group.dead, "retrying": group.retrying}
        counts = ", ".join(f"{least}{count_text(n)} {word}" for word, n in numbers.items() if n)
        latest = f"the latest: {group.task_id}  {age_text(group.last_at)} ago"
        _show_group(group.name, counts, f"{group.error}: {group.message}".strip(": "), [latest])
        flags = as_flags(queue=queue, name=group.name, error=group.error, message=group.message)
        print_text(f"  taskq tasks {flags}\n")  # in one line, so that it can be copied
    if rest := len(found.groups) - len(groups):
        note(f"Not shown: {least}{counted(rest, 'smaller group')}. --limit shows more.")
    if not found.complete:
        note(f"Only the latest {count_text(found.seen)} failures were examined; there are more.")
