"""`client.search`, `client.count` and `client.task_names`, and the filter that selects tasks."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, TypedDict, Unpack
from uuid import UUID

from taskq.client.calls.moment import Duration, datetime_of, wall_ms
from taskq.client.core import PAGE_COUNT, Core, next_page
from taskq.client.display.notation import PYTHON, converted
from taskq.client.submitting.terms import as_label, as_text
from taskq.client.views import arguments_of, state_filter, status_of
from taskq.limits import KIB
from taskq.messages.actions import ListTaskNames, TaskNameView
from taskq.messages.search import WAIT_PATTERN, CountTasks, SearchTasks
from taskq.primitives.exact import exact
from taskq.results import TaskState
from taskq.text.tag import short_tag

# Bytes of a payload that a found task has.
_PAYLOAD_SIZE_MAX = 4 * KIB


class TaskFilter(TypedDict, total=False):
    """Selects the tasks that meet all conditions; see `Client.search`."""

    queue: str | None
    state: TaskState | str | None
    name: str | None
    tag: str | int | None
    since: datetime | None
    until: datetime | None
    error: str | None
    message: str | None
    text: str | int | None
    waits_for: str | None


def filter_fields(where: TaskFilter) -> dict[str, Any]:
    """The conditions that are set, as fields of a request. Raises TypeError or ValueError."""
    found: dict[str, Any] = {}
    given: Mapping[str, Any] = where
    for name, value in given.items():
        if name not in TaskFilter.__annotations__:
            known = ", ".join(TaskFilter.__annotations__)
            raise TypeError(f"{name}: unknown condition; the conditions are {known}")
        if value is None:
            continue
        if name == "state":
            found[name] = state_filter(value)
        elif name in ("since", "until"):
            found[f"{name}_wall_ms"] = max(wall_ms(value, name), 1)  # 0 means any time
        elif name == "tag":
            found[name] = short_tag(as_label(value, name))
        elif name == "text":
            found[name] = as_label(value, name)
        elif name == "waits_for" and not re.fullmatch(WAIT_PATTERN, as_text(value, name)):
            allowed = "signal:NAME, child, sleep, answer or other"
            raise ValueError(f"{name}: must be {allowed}, not {value!r}")
        else:  # a task may have no name, and an error no type or no message
            found[name] = exact(value) if value == "" and name != "queue" else as_text(value, name)
    return found


@dataclass(frozen=True, slots=True)
class FoundTask:
    """A task that a search found. The fields are those of `TaskStatus`, which also has the history
    of its runs. `reason` is also set for a retrying task: its last error."""

    id: UUID
    state: TaskState
    queue: str
    name: str
    priority: int
    headers: Mapping[str, str]
    tags: tuple[str, ...]
    size: int
    submitted_at: datetime | None
    due_at: datetime | None
    started_at: datetime | None
    ended_at: datetime | None
    attempt: int
    retries: int
    max_retries: int
    worker: str
    cancel_requested: bool
    reason: str
    payload: bytes | None
    payload_hidden: bool
    suspended: bool = False

    @property
    def args(self) -> str | None:
        """The arguments as the call is written; None if they are hidden or were not kept."""
        return arguments_of(self.payload, self.size, self.headers)


@dataclass(frozen=True, slots=True)
class TaskCount:
    """The result of a count, or how far a count or search has come.

    - `count`: tasks that match, among the `seen` tasks that were examined.
    - `total`: about how many tasks there are to examine; None if that is unknown.
    - `complete`: all tasks were examined.
    - `partly_searched`: tasks that did not match, but whose arguments are too large to be searched
      completely for `text`.
    - `as_of`: the cluster's time at the beginning. An action with this `as_of` leaves tasks alone
      that came later.
    """

    count: int
    seen: int
    total: int | None
    complete: bool
    partly_searched: int
    as_of: datetime


def _with_page(before: TaskCount | None, page: Any, count: int) -> TaskCount:
    if before is None:
        before = TaskCount(0, 0, None, False, 0, datetime_of(page.wall_ms) or datetime.now(UTC))
    return TaskCount(
        count=before.count + count,
        seen=before.seen + page.seen,
        total=page.total,
        complete=page.after is None,
        partly_searched=before.partly_searched + page.partly_searched,
        as_of=before.as_of,
    )


async def search(
    self: Core,
    *,
    limit: int | None = None,
    args: bool = True,
    progress: Callable[[TaskCount], object] | None = None,
    timeout: Duration | None = None,
    **where: Unpack[TaskFilter],
) -> AsyncIterator[FoundTask]:
    """The tasks that meet all conditions, the newest first, at most `limit`.

    - `queue`, `state`, `name`: only tasks with this one. `state` may also be "suspended".
    - `tag`: only tasks with this tag, such as "order_id:4711".
    - `since`, `until`: only tasks submitted from this date on, and before that date.
    - `error`, `message`: only dead and retrying tasks of this group of `failures`.
    - `text`: only tasks with this text in their tags, arguments or errors, in upper or lower case.
      Hidden arguments are not searched.
    - `waits_for`: only suspended workflows that wait for "signal:NAME", "child", "sleep", "answer"
      or "other".

    The cluster examines the tasks page by page. `progress` is called after each page, and `timeout`
    is for each page. `args=False` leaves out the arguments.
    """
    command = SearchTasks(**filter_fields(where), payload_size_max=_PAYLOAD_SIZE_MAX if args else 0)
    so_far: TaskCount | None = None
    while limit is None or limit > 0:
        count_max = PAGE_COUNT if limit is None else min(limit, PAGE_COUNT)
        page = await self.call(command._replace(limit=count_max), timeout)
        so_far = _with_page(so_far, page, len(page.tasks))
        if progress is not None:
            progress(so_far)
        for row in page.tasks:
            yield FoundTask(**converted(row, PYTHON) | {"tags": tuple(row.tags)})
        if page.after is None:
            return
        command = next_page(command, page.after)
        limit = None if limit is None else limit - len(page.tasks)


async def count(
    self: Core,
    *,
    progress: Callable[[TaskCount], object] | None = None,
    timeout: Duration | None = None,
    **where: Unpack[TaskFilter],
) -> TaskCount:
    """Counts all tasks that meet the conditions. The arguments are those of `search`."""
    command = CountTasks(**filter_fields(where))
    so_far: TaskCount | None = None
    while True:
        page = await self.call(command, timeout)
        so_far = _with_page(so_far, page, page.matched)
        if progress is not None:
            progress(so_far)
        if page.after is None:
            return so_far
        command = next_page(command, page.after)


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


async def task_names(
    self: Core, *, queue: str | None = None, timeout: Duration | None = None
) -> TaskNames:
    """Counts by state, failures and run times for each task name, in one queue or in all. It needs
    feature level 3."""
    command = ListTaskNames(queue, limit=PAGE_COUNT)
    names: list[TaskNameStatus] = []
    unlisted, counting = 0, False
    while True:
        page = await self.call(command, timeout)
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
