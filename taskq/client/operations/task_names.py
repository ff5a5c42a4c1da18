"""`client.task_names`: counts, failures and run times for each task name."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from taskq.client.blocking_methods import PAGE_COUNT
from taskq.client.calls.moment import Duration, datetime_of
from taskq.client.features.status import status_of
from taskq.client.operations.steps import Request, Steps, next_page
from taskq.messages.actions import ListTaskNames, TaskNameView


@dataclass(frozen=True, slots=True)
class TaskNameStatus:
    """The tasks of one name. The counts by state are of the tasks that the cluster keeps now. Runs
    are counted from `since` on. The times are those of completed runs, in seconds, or None if there
    was none; the percentiles are estimates."""

    name: str
    scheduled: int
    ready: int
    leased: int
    retrying: int
    completed: int
    dead: int
    cancelled: int
    expired: int
    since: datetime | None
    completed_runs: int
    failed_runs: int
    mean: float | None
    p50: float | None
    p95: float | None
    p99: float | None
    max: float | None


@dataclass(frozen=True, slots=True)
class TaskNames:
    """Task names in alphabetical order. `unlisted`: at least so many tasks are in no entry, because
    there are too many names. `counting`: tasks from before an upgrade are still being counted, so
    each count is "at least"."""

    names: tuple[TaskNameStatus, ...]
    unlisted: int
    counting: bool


def task_names(*, queue: str | None = None, timeout: Duration | None = None) -> Steps[TaskNames]:
    """Counts by state, failures and run times for each task name, in one queue or in all. It needs
    feature level 3."""
    command = ListTaskNames(queue, limit=PAGE_COUNT)
    names: list[TaskNameStatus] = []
    unlisted, counting = 0, False
    while True:
        page = yield Request(command, timeout)
        names += map(_status, page.names)
        unlisted, counting = max(unlisted, page.unlisted), counting or page.counting
        if page.after is None:
            return TaskNames(tuple(names), unlisted, counting)
        command = next_page(command, page.after)


def _status(view: TaskNameView) -> TaskNameStatus:
    times = {
        name: getattr(view, f"{name}_ms") / 1000 if view.completed_runs else None
        for name in ("mean", "p50", "p95", "p99", "max")
    }
    return status_of(TaskNameStatus, view, since=datetime_of(view.since_wall_ms), **times)
