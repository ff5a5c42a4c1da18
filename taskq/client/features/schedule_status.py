"""What the cluster says of a schedule, with Python's dates and ids."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from uuid import UUID

from taskq.client.features.status import status_of
from taskq.cron.due_times import zone_of
from taskq.messages.schedules import ScheduleView
from taskq.results import TaskState


@dataclass(frozen=True, slots=True)
class ScheduledRun:
    """A task that a schedule made. `state` is None if the task is no longer kept."""

    id: UUID
    due: datetime
    state: TaskState | None


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """A schedule. Durations are seconds; dates are in its time zone.

    - `app`: the app whose code defines it; None if it was created at run time.
    - `next`: its next due times. `late`: how long the first of them is overdue.
    - `waits`: why the last due time has no task; empty if it has one.
    - `runs`: tasks that it made. `recent`: the last ten, the newest first.
    - `skipped`, `missed`: due times that `overlap` or a refusal, and that `catch_up` left out.
    - `warnings`: what its timing means, if that is easily misread.
    """

    name: str
    queue: str
    task: str
    cron: str | None
    every: float | None
    timezone: str
    start: datetime | None
    end: datetime | None
    jitter: float
    overlap: str
    catch_up: str
    grace: float
    app: str | None
    paused: bool
    note: str
    next: list[datetime]
    late: float
    waits: str
    runs: int
    skipped: int
    missed: int
    recent: list[ScheduledRun]
    warnings: list[str] = field(default_factory=list)


def schedule_status(view: ScheduleView) -> ScheduleStatus:
    """The status of a reply."""

    def date(wall_ms: int) -> datetime:
        return _date(wall_ms, view.timezone)

    return status_of(
        ScheduleStatus,
        view,
        cron=view.cron or None,
        every=view.every_ms / 1000 if view.every_ms else None,
        start=date(view.start_wall_ms) if view.start_wall_ms else None,
        end=date(view.end_wall_ms) if view.end_wall_ms else None,
        jitter=view.jitter_ms / 1000,
        grace=view.grace_ms / 1000,
        app=view.app or None,
        next=[date(due) for due in view.next_wall_ms],
        late=view.late_ms / 1000,
        recent=[
            ScheduledRun(UUID(bytes=task_id), date(due), TaskState(state) if state else None)
            for task_id, due, state in view.recent
        ],
        warnings=list(view.warnings),
    )


def _date(wall_ms: int, timezone: str) -> datetime:
    """In UTC if this machine lacks the zone, or the date would be after the year 9999 there."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=wall_ms)
    try:
        return moment.astimezone(zone_of(timezone))
    except (ValueError, OverflowError):
        return moment
