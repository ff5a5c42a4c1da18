"""Schedules for people. Dates are shown in the zone of their schedule."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from taskq.cli.terminal.output import state_text
from taskq.cli.terminal.quantity import count_text
from taskq.client.features.schedules import ScheduledRun, ScheduleStatus
from taskq.text.duration import duration_text


def schedule_rows(schedules: list[ScheduleStatus]) -> Any:
    """A table with a row for each."""
    from taskq.cli.terminal.table import table

    columns = ("schedule", "task", "queue", "when", "next", "last run", "runs", "note")
    rows = [
        (
            one.name,
            one.task,
            one.queue,
            _when(one),
            _away(one),
            _state(one.recent[0]) if one.recent else "",
            count_text(one.runs),
            one.note or one.waits,
        )
        for one in schedules
    ]
    return table("Schedules", columns, rows, numbers=("runs",), spare=("queue", "runs", "task"))


def schedule_parts(one: ScheduleStatus) -> list[Any]:
    """Everything about one."""
    from taskq.cli.terminal.table import pairs, table

    rows = [
        ("task", one.task),
        ("queue", one.queue),
        ("made", f"in the code of {one.app}" if one.app else "at run time"),
        ("when", _when(one)),
        ("start", _date(one.start)),
        ("end", _date(one.end)),
        ("jitter", duration_text(one.jitter) if one.jitter else ""),
        ("overlap", one.overlap),
        ("catch-up", f"{one.catch_up}, after a grace period of {duration_text(one.grace)}"),
        ("runs", f"{one.runs:,} created, {one.skipped:,} skipped, {one.missed:,} missed"),
        ("next", next_text(one)),
        *(("", _date(due)) for due in one.next[1:]),
        ("note", one.note or one.waits),
        *(("warning", text) for text in one.warnings),
    ]
    head = pairs(f"Schedule {one.name}", rows)
    runs = [(_date(run.due), str(run.id), _state(run)) for run in one.recent]
    if not runs:
        return [head]
    return [head, "", table("Last runs", ("due", "id", "state"), runs, keep=("id",))]


def next_text(one: ScheduleStatus) -> str:
    """Its next due time and how far away that is, or why it has none."""
    return f"{_date(one.next[0])} ({_away(one)})" if one.next else _away(one)


def _away(one: ScheduleStatus) -> str:
    if not one.next:
        return "paused" if one.paused else "never"
    secs = round((one.next[0] - datetime.now(UTC)).total_seconds())
    return f"in {duration_text(secs)}" if secs >= 0 else f"{duration_text(-secs)} ago"


def _when(one: ScheduleStatus) -> str:
    return f"every {duration_text(one.every)}" if one.every else f"{one.cron} {one.timezone}"


def _date(moment: datetime | None) -> str:
    return "" if moment is None else f"{moment:%Y-%m-%d %H:%M:%S %Z}"


def _state(run: ScheduledRun) -> Any:
    return "not kept" if run.state is None else state_text(run.state.name.lower())
