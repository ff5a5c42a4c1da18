"""Searches and counts tasks.

The functions `search`, `count` and `task_names` become methods of `AsyncClient`, which is why they
take `self`. `client.actions` selects tasks with the same `TaskFilter`.
"""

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
from taskq.limits import DURATION_BUCKETS_MS, KIB
from taskq.messages.actions import ListTaskNames, TaskNameView
from taskq.messages.search import WAIT_PATTERN, CountPage, CountTasks, SearchPage, SearchTasks
from taskq.primitives.exact import exact
from taskq.primitives.percentiles import Histogram
from taskq.results import TaskState
from taskq.text.tag import short_tag

# A search result includes at most this many bytes of a task's payload.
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
    """Converts a filter to the fields of a request. Raises TypeError or ValueError."""
    fields: dict[str, Any] = {}
    conditions: Mapping[str, Any] = where
    for name, value in conditions.items():
        if name not in TaskFilter.__annotations__:
            known = ", ".join(TaskFilter.__annotations__)
            raise TypeError(f"{name}: unknown condition; the conditions are {known}")
        if value is None:
            continue
        if name == "state":
            fields[name] = state_filter(value)
        elif name in ("since", "until"):
            # Avoid 0, which the protocol reads as "no condition".
            fields[f"{name}_wall_ms"] = max(wall_ms(value, name), 1)
        elif name == "tag":
            fields[name] = short_tag(as_label(value, name))
        elif name == "text":
            fields[name] = as_label(value, name)
        elif name == "waits_for" and not re.fullmatch(WAIT_PATTERN, as_text(value, name)):
            allowed = "signal:NAME, child, sleep, answer or other"
            raise ValueError(f"{name}: must be {allowed}, not {value!r}")
        elif value == "" and name != "queue":
            # An empty `name`, `error` or `message` is a valid condition: it matches tasks in which
            # that field is empty. Skip `as_text`, which rejects "".
            fields[name] = exact(value)
        else:
            fields[name] = as_text(value, name)
    return fields


@dataclass(frozen=True, slots=True)
class FoundTask:
    """A task that a search has found.

    The fields mean the same as in `TaskStatus`, except that `reason` also holds the last error of a
    retrying task. Use `Client.status` for the history of its runs.
    """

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
        """The arguments in call syntax, or None if they are hidden or no longer stored."""
        return arguments_of(self.payload, self.size, self.headers)


@dataclass(frozen=True, slots=True)
class TaskCount:
    """The result of a count, or the progress of a count or search.

    - `count`: the number of matching tasks so far.
    - `seen`: the number of tasks examined so far.
    - `total`: the estimated number of tasks to examine, or None if it is unknown.
    - `complete`: whether all tasks have been examined.
    - `partly_searched`: the number of tasks that did not match, but whose arguments were too large
      to search completely for `text`.
    - `as_of`: the cluster's time when the count began. Pass it to a method of `client.actions` to
      exclude later tasks.
    """

    count: int
    seen: int
    total: int | None
    complete: bool
    partly_searched: int
    as_of: datetime


def with_page(before: TaskCount | None, page: SearchPage | CountPage, count: int) -> TaskCount:
    """Adds a page with `count` matches to the totals. `before` is None for the first page."""
    if before is None:
        as_of = datetime_of(page.wall_ms) or datetime.now(UTC)
        before = TaskCount(
            count=0, seen=0, total=None, complete=False, partly_searched=0, as_of=as_of
        )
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
    """Yields the tasks that meet all conditions, newest first.

    The conditions are:

    - `queue`, `name`: the task's queue and name.
    - `state`: the task's state, or "suspended" for waiting workflows.
    - `tag`: one of the task's tags, such as "order_id:4711".
    - `since`: the task was submitted at or after this date.
    - `until`: the task was submitted before this date.
    - `error`, `message`: the task is dead or retrying, and its last error has this type and
      message. Pass the values as `Client.failures` returns them.
    - `text`: the task's tags, arguments or errors contain this text, ignoring case. Hidden
      arguments are not searched.
    - `waits_for`: the task is a suspended workflow that waits for "signal:NAME", "child", "sleep",
      "answer" or "other".

    The other arguments are:

    - `limit`: the maximum number of tasks.
    - `args`: whether to include the tasks' arguments.
    - `progress`: called with a `TaskCount` after each page of tasks that the cluster has examined.
    - `timeout`: the time limit for each page.

    For example, with a blocking client:

        for task in client.search(state="dead", tag="order_id:4711"):
            print(task.id, task.reason)
    """
    command = SearchTasks(**filter_fields(where), payload_size_max=_PAYLOAD_SIZE_MAX if args else 0)
    so_far: TaskCount | None = None
    while limit is None or limit > 0:
        count_max = PAGE_COUNT if limit is None else min(limit, PAGE_COUNT)
        page = await self.call(command._replace(limit=count_max), timeout)
        so_far = with_page(so_far, page, len(page.tasks))
        if progress is not None:
            progress(so_far)
        for row in page.tasks:
            values = converted(row, PYTHON)
            values["tags"] = tuple(row.tags)
            del values["stopped"]  # A `FoundTask` has only the fields that a `TaskStatus` has too.
            yield FoundTask(**values)
        if page.after is None:
            return
        command = next_page(command, page.after)
        if limit is not None:
            limit -= len(page.tasks)


async def count(
    self: Core,
    *,
    progress: Callable[[TaskCount], object] | None = None,
    timeout: Duration | None = None,
    **where: Unpack[TaskFilter],
) -> TaskCount:
    """Counts the tasks that meet all conditions. The arguments mean the same as in `search`."""
    command = CountTasks(**filter_fields(where))
    so_far: TaskCount | None = None
    while True:
        page = await self.call(command, timeout)
        so_far = with_page(so_far, page, page.matched)
        if progress is not None:
            progress(so_far)
        if page.after is None:
            return so_far
        command = next_page(command, page.after)


@dataclass(frozen=True, slots=True)
class TaskNameStatus:
    """Statistics for the tasks of one name.

    - `scheduled`, `ready` and the other states: how many stored tasks are in that state now.
    - `completed_runs`, `failed_runs`: how many runs have ended that way since the date `since`.
    - `mean`, `max`: the duration of completed runs, in seconds.
    - `p50`, `p95`, `p99`: estimated percentiles of that duration.
    - `p50_range`, `p95_range`: the lowest and the highest value that these percentiles can have. If
      a percentile is known within a quarter, both are the same estimate.

    The durations are None if no run has completed.
    """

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
    p50_range: tuple[float, float] | None = None
    p95_range: tuple[float, float] | None = None


@dataclass(frozen=True, slots=True)
class TaskNames:
    """The result of `Client.task_names`.

    - `names`: the statistics for each name, in alphabetical order.
    - `unlisted`: the cluster keeps statistics for a limited number of names. At least this many
      tasks have other names, and are missing from `names`.
    - `counting`: whether tasks from before an upgrade are still being counted. If so, all counts
      are lower bounds.
    """

    names: tuple[TaskNameStatus, ...]
    unlisted: int
    counting: bool


async def task_names(
    self: Core, *, queue: str | None = None, timeout: Duration | None = None
) -> TaskNames:
    """Returns counts, failures and run times for each task name.

    - `queue`: only tasks in this queue.
    - `timeout`: the time limit for each page of names.
    """
    command = ListTaskNames(queue, limit=PAGE_COUNT)
    names: list[TaskNameStatus] = []
    unlisted = 0
    counting = False
    while True:
        page = await self.call(command, timeout)
        names += map(_status, page.names)
        unlisted = max(unlisted, page.unlisted)  # Each page reports the total for all pages.
        counting = counting or page.counting
        if page.after is None:
            return TaskNames(tuple(names), unlisted, counting)
        command = next_page(command, page.after)


def _status(view: TaskNameView) -> TaskNameStatus:
    times: dict[str, Any] = {}
    for name in ("mean", "p50", "p95", "p99", "max"):
        milliseconds = getattr(view, f"{name}_ms")
        times[name] = milliseconds / 1000 if view.completed_runs else None
    histogram = Histogram(DURATION_BUCKETS_MS, view.durations, view.mean_ms, view.max_ms)
    for percent in (50, 95):
        least, most = histogram.range(percent)
        times[f"p{percent}_range"] = (least / 1000, most / 1000) if view.completed_runs else None
    return status_of(TaskNameStatus, view, since=datetime_of(view.since_wall_ms), **times)
