"""Messages that search and count tasks, and the filter that selects them."""

from __future__ import annotations

from typing import Annotated, Any, NamedTuple

from taskq import limits
from taskq.commands import ListLimit, MaybeName, MaybeQueue, Stale
from taskq.fields import Int, JsonName, ListOf, Maybe, Record, Text
from taskq.messages.terms import TAG, TAGS
from taskq.registry import By, Role, Sort, message, route
from taskq.results import (
    Count,
    Cursor,
    Flag,
    Headers,
    MaybeCount,
    MaybeData,
    OfState,
    Priority,
    QueueName,
    Short,
    State,
    Suspended,
    TaskId,
    TaskName,
    WallMs,
    Words,
)

# Characters of the text that is searched for, and of the two parts of a failure group.
TEXT_SIZE_MAX = 500
# Bytes of a payload that a row shows at most.
ROW_PAYLOAD_SIZE_MAX = 8 * limits.KIB
# The text is searched in so many bytes at the beginning of a payload.
SEARCHED_SIZE_MAX = 256 * limits.KIB

_Part = Annotated[str | None, Maybe(Text(TEXT_SIZE_MAX))]

# The fields of the filter. A message with a filter has all of them, under the names in `Filter`.
OfQueue = MaybeQueue
OfName = Annotated[MaybeName, "only tasks of this name; nil: any"]
OfTag = Annotated[str | None, Maybe(TAG), "only tasks with this tag, or with `*:value`; nil: any"]
Since = Annotated[WallMs, "only tasks submitted at this time or later; 0: any"]
Until = Annotated[WallMs, "only tasks submitted before this time; 0: any"]
OfError = Annotated[_Part, "only dead and retrying tasks whose failure group has this `error`"]
OfMessage = Annotated[_Part, "only dead and retrying tasks whose failure group has this `message`"]
OfText = Annotated[_Part, "only tasks with this text, in any case, in tags, arguments or errors"]
WAIT_PATTERN = "(?:signal:[^/]{1,490}|child|sleep|answer|other)"
OfWait = Annotated[
    str | None,
    Maybe(Text(TEXT_SIZE_MAX, 1, WAIT_PATTERN)),
    "only suspended workflows that wait for `signal:NAME`, `child`, `sleep`, `answer` or `other`",
]

Seen = Annotated[Count, "number of tasks examined for this page"]
Estimate = Annotated[MaybeCount, "about how many tasks all pages examine; nil: unknown"]
Partial = Annotated[Count, "tasks left out whose payload is too large to be searched completely"]
Now = Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]


class Filter(NamedTuple):
    """Selects the tasks that meet all of its conditions."""

    queue: OfQueue = None
    state: OfState = None
    name: OfName = None
    tag: OfTag = None
    since_wall_ms: Since = 0
    until_wall_ms: Until = 0
    error: OfError = None
    message: OfMessage = None
    text: OfText = None
    waits_for: OfWait = None


def filter_of(request: Any) -> Filter:
    """The filter of a message that has its fields."""
    return Filter(*[getattr(request, name) for name in Filter._fields])


class TaskRow(NamedTuple):
    """A task in a list. A time is 0 if the moment has not come."""

    task_id: TaskId
    state: State
    queue: QueueName
    name: TaskName
    priority: Priority
    headers: Headers
    tags: Annotated[list[str], TAGS, "the tags of the task"]
    size: Annotated[Count, "bytes of the payload"]
    submitted_wall_ms: Annotated[WallMs, "when the task was submitted"]
    due_wall_ms: Annotated[WallMs, "when a scheduled or retrying task becomes ready"]
    started_wall_ms: Annotated[WallMs, "when the current or last run started"]
    ended_wall_ms: Annotated[WallMs, "when the task ended"]
    attempt: Annotated[Count, "number of runs begun"]
    retries: Annotated[Count, "failed runs so far"]
    max_retries: Annotated[Count, "retries after the first run; past them the task is dead"]
    worker: Annotated[Short, "id of the current or last worker, in hex; empty: none"]
    cancel_requested: Annotated[Flag, "true: the running task was asked to stop"]
    reason: Annotated[Words, "why a task is retrying, dead, cancelled or expired; else empty"]
    payload: Annotated[MaybeData, "its beginning; nil: not requested, hidden, or not kept"]
    payload_hidden: Annotated[Flag, "true: it has the header `taskq-hide-args`"]
    suspended: Suspended = False


class SearchPage(NamedTuple):
    """Tasks that match, the newest first. A page may be empty although `after` is set."""

    tasks: Annotated[list[TaskRow], ListOf(Record(TaskRow), limits.LIST_LIMIT_MAX)]
    after: Cursor
    seen: Seen
    total: Estimate
    partly_searched: Partial
    wall_ms: Now


class CountPage(NamedTuple):
    """A part of a count. Add up the pages until `after` is nil."""

    matched: Annotated[Count, JsonName("count"), "number of tasks of this page that match"]
    after: Cursor
    seen: Seen
    total: Estimate
    partly_searched: Partial
    wall_ms: Now


@route("GET /v1/search", "Search tasks, the newest first")
@message(
    0x55,
    Sort.READ,
    role=Role.PRODUCER,
    reply=SearchPage,
    field_count=13,
    scope=By.QUEUE,
    listing=True,
)
class SearchTasks(NamedTuple):
    """The tasks that match a filter, the newest first. The work for one page is bounded: repeat the
    request with `after` until that is nil."""

    queue: OfQueue = None
    state: OfState = None
    name: OfName = None
    tag: OfTag = None
    since_wall_ms: Since = 0
    until_wall_ms: Until = 0
    error: OfError = None
    message: OfMessage = None
    text: OfText = None
    after: Cursor = None
    limit: ListLimit = 100
    payload_size_max: Annotated[
        int, Int(0, ROW_PAYLOAD_SIZE_MAX), "most bytes of each payload to return"
    ] = limits.KIB
    stale: Stale = False
    waits_for: OfWait = None


@route("GET /v1/count", "Count tasks")
@message(
    0x56,
    Sort.READ,
    role=Role.PRODUCER,
    reply=CountPage,
    field_count=11,
    scope=By.QUEUE,
    listing=True,
)
class CountTasks(NamedTuple):
    """Counts the tasks that match a filter. The work for one page is bounded: repeat the request
    with `after` until that is nil, and add up the counts."""

    queue: OfQueue = None
    state: OfState = None
    name: OfName = None
    tag: OfTag = None
    since_wall_ms: Since = 0
    until_wall_ms: Until = 0
    error: OfError = None
    message: OfMessage = None
    text: OfText = None
    after: Cursor = None
    stale: Stale = False
    waits_for: OfWait = None


class WaitCount(NamedTuple):
    """Suspended workflows of one queue and name that wait for the same thing."""

    queue: QueueName
    name: TaskName
    waits_for: Annotated[Words, "`signal:NAME`, `child`, `sleep`, `answer` or `other`"]
    workflows: Annotated[Count, "how many; one that waits for several things counts for each"]


class WaitPage(NamedTuple):
    """Counts in the order of their queues."""

    waits: Annotated[list[WaitCount], ListOf(Record(WaitCount), limits.LIST_LIMIT_MAX)]
    after: Cursor
    complete: Annotated[Flag, "false below feature level 4, and shortly after the upgrade to it"]


@route("GET /v1/waits", "Count suspended workflows by what they wait for")
@message(0x69, Sort.READ, role=Role.PRODUCER, reply=WaitPage, scope=By.QUEUE, listing=True)
class ListWaits(NamedTuple):
    """What suspended workflows wait for. `waits_for` of SearchTasks lists those of one row."""

    queue: OfQueue = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False
