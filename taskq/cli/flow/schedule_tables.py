"""Formats the output of `taskq schedules`. Dates are shown in the schedule's time zone."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING

from taskq.cli.terminal.output import state_text
from taskq.cli.terminal.quantity import count_text
from taskq.client.features.schedules import ScheduledRun, ScheduleStatus
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType


def schedule_rows(schedules: list[ScheduleStatus]) -> RenderableType:
    """Returns a table with one row per schedule."""
    from taskq.cli.terminal.table import table

    columns = ("schedule", "task", "queue", "when", "next", "last run", "runs", "note")
    rows = [
        (
            schedule.name,
            schedule.task,
            schedule.queue,
            _recurrence_text(schedule),
            _time_until_due(schedule),
            _state_cell(schedule.recent[0]) if schedule.recent else "",
            count_text(schedule.runs),
            # If no task was submitted at the last due time, `waits` gives the reason.
            schedule.note or schedule.waits,
        )
        for schedule in schedules
    ]
    return table("Schedules", columns, rows, numbers=("runs",), spare=("queue", "runs", "task"))


def schedule_parts(schedule: ScheduleStatus) -> list[RenderableType]:
    """Returns the tables for `taskq schedules show`: the schedule's details and its last runs."""
    from taskq.cli.terminal.table import pairs, table

    rows = [
        ("task", schedule.task),
        ("queue", schedule.queue),
        ("made", f"in the code of {schedule.app}" if schedule.app else "at run time"),
        ("when", _recurrence_text(schedule)),
        ("start", _date_text(schedule.start)),
        ("end", _date_text(schedule.end)),
        ("jitter", duration_text(schedule.jitter) if schedule.jitter else ""),
        ("overlap", schedule.overlap),
        (
            "catch-up",
            f"{schedule.catch_up}, after a grace period of {duration_text(schedule.grace)}",
        ),
        (
            "runs",
            f"{schedule.runs:,} created, {schedule.skipped:,} skipped, {schedule.missed:,} missed",
        ),
        ("next", next_text(schedule)),
        # Each further due time gets an unlabelled row below "next".
        *(("", _date_text(due)) for due in schedule.next[1:]),
        ("note", schedule.note or schedule.waits),
        *(("warning", text) for text in schedule.warnings),
    ]
    details = pairs(f"Schedule {schedule.name}", rows)
    runs = [(_date_text(run.due), str(run.id), _state_cell(run)) for run in schedule.recent]
    if not runs:
        return [details]
    return [details, "", table("Last runs", ("due", "id", "state"), runs, keep=("id",))]


def next_text(schedule: ScheduleStatus) -> str:
    """Formats the next due time. Returns "paused" or "never" if there is no such time."""
    if not schedule.next:
        return _time_until_due(schedule)
    return f"{_date_text(schedule.next[0])} ({_time_until_due(schedule)})"


def _time_until_due(schedule: ScheduleStatus) -> str:
    """Returns a text such as "in 5m". Without a next due time, returns "paused" or "never"."""
    if not schedule.next:
        return "paused" if schedule.paused else "never"
    secs = round((schedule.next[0] - datetime.now(UTC)).total_seconds())
    return f"in {duration_text(secs)}" if secs >= 0 else f"{duration_text(-secs)} ago"


def _recurrence_text(schedule: ScheduleStatus) -> str:
    if schedule.every:
        return f"every {duration_text(schedule.every)}"
    return f"{schedule.cron} {schedule.timezone}"


def _date_text(moment: datetime | None) -> str:
    return "" if moment is None else f"{moment:%Y-%m-%d %H:%M:%S %Z}"


def _state_cell(run: ScheduledRun) -> RenderableType:
    return "not kept" if run.state is None else state_text(run.state.name.lower())
