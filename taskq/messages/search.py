"""Defines the messages that search and count tasks, and the filter that they share.

A *failure group* consists of the tasks that failed with the same error type and a similar message.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

from typing import Annotated, NamedTuple

from taskq import limits
from taskq.commands import ListLimit, MaybeName, MaybeQueue, Stale
from taskq.fields import Id, Int, JsonName, ListOf, Maybe, Record, Text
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
    TermMap,
    WallMs,
    Words,
)

# The maximum characters in the filter fields `text`, `error` and `message`.
TEXT_SIZE_MAX = 500
# The maximum bytes of a payload that a search result includes.
ROW_PAYLOAD_SIZE_MAX = 8 * limits.KIB
# The maximum number of tasks in a `ListArguments`. An older node can refuse a list of this length
# without closing the connection.
ARGUMENTS_COUNT_MAX = 32
# A text search examines only this many bytes at the start of each payload.
SEARCHED_SIZE_MAX = 256 * limits.KIB

_FilterText = Annotated[str | None, Maybe(Text(TEXT_SIZE_MAX))]

# The types of the fields of `Filter`. They have names because each message that takes a filter
# declares the same fields again.
OfQueue = MaybeQueue
OfName = Annotated[MaybeName, "only tasks of this name; nil: any"]
OfTag = Annotated[
    str | None, Maybe(TAG), "only tasks with this tag, where `*:value` matches any label; nil: any"
]
Since = Annotated[WallMs, "only tasks submitted at this time or later; 0: any"]
Until = Annotated[WallMs, "only tasks submitted before this time; 0: any"]
OfError = Annotated[
    _FilterText, "only dead and retrying tasks whose failure group has this `error`"
]
OfMessage = Annotated[
    _FilterText, "only dead and retrying tasks whose failure group has this `message`"
]
OfText = Annotated[
    _FilterText, "only tasks with this text in tags, arguments or errors, ignoring case"
]
WAIT_PATTERN = "(?:signal:[^/]{1,490}|child|sleep|answer|other)"
OfWait = Annotated[
    str | None,
    Maybe(Text(TEXT_SIZE_MAX, 1, WAIT_PATTERN)),
    "only suspended workflows that wait for `signal:NAME`, `child`, `sleep`, `answer` or `other`",
]

Seen = Annotated[Count, "number of tasks examined for this page"]
Estimate = Annotated[MaybeCount, "estimated number of tasks to examine in all pages; nil: unknown"]
Partial = Annotated[Count, "tasks left out whose payload is too large to be searched completely"]
Now = Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]


class Filter(NamedTuple):
    """A set of conditions. A task matches if it meets all of them."""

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


def filter_of(request: object) -> Filter:
    """Extracts the filter fields from a request."""
    return Filter(*[getattr(request, name) for name in Filter._fields])


class TaskRow(NamedTuple):
    """A task in a search result. The time of an event that has not happened is 0."""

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
    max_retries: Annotated[Count, "retries allowed after the first run, before the task is dead"]
    worker: Annotated[Short, "id of the current or last worker, in hex; empty: none"]
    cancel_requested: Annotated[Flag, "true: the running task was asked to stop"]
    reason: Annotated[Words, "why a task is retrying, dead, cancelled or expired; else empty"]
    payload: Annotated[MaybeData, "start of the payload; nil: not requested, hidden, or not kept"]
    payload_hidden: Annotated[Flag, "true: it has the header `taskq-hide-args`"]
    suspended: Suspended = False
    stopped: Annotated[Flag, "true: taskq has stopped this workflow; its status says why"] = False


class SearchPage(NamedTuple):
    """A page of matching tasks, newest first. More pages may follow even if this page is empty."""

    tasks: Annotated[list[TaskRow], ListOf(Record(TaskRow), limits.LIST_LIMIT_MAX)]
    after: Cursor
    seen: Seen
    total: Estimate
    partly_searched: Partial
    wall_ms: Now


class CountPage(NamedTuple):
    """A partial count. To get the total, add up the pages until `after` is nil."""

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
    """Returns the tasks that match a filter, newest first.

    Each request examines a limited number of tasks. Repeat it with the reply's `after` until that
    is nil.
    """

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
        int, Int(0, ROW_PAYLOAD_SIZE_MAX), "maximum bytes of each payload to return"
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
    """Counts the tasks that match a filter.

    Each request examines a limited number of tasks. Repeat it with the reply's `after` until that
    is nil, and add up the counts.
    """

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
    """The number of suspended workflows with the same queue, name and reason for waiting."""

    queue: QueueName
    name: TaskName
    waits_for: Annotated[Words, "`signal:NAME`, `child`, `sleep`, `answer` or `other`"]
    workflows: Annotated[Count, "number of workflows; a workflow can count in several rows"]


class WaitPage(NamedTuple):
    """A page of counts, ordered by queue."""

    waits: Annotated[list[WaitCount], ListOf(Record(WaitCount), limits.LIST_LIMIT_MAX)]
    after: Cursor
    complete: Annotated[Flag, "false while older workflows are indexed after an upgrade"]


@route("GET /v1/waits", "Count suspended workflows by what they wait for")
@message(0x69, Sort.READ, role=Role.PRODUCER, reply=WaitPage, scope=By.QUEUE, listing=True)
class ListWaits(NamedTuple):
    """Counts suspended workflows by what they wait for.

    To list the workflows behind one row, pass the row's `waits_for` to SearchTasks.
    """

    queue: OfQueue = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False


class TaskArguments(NamedTuple):
    """What a task was submitted with, beyond the fields that a listing has."""

    task_id: TaskId
    payload: Annotated[MaybeData, "start of the payload; nil: not requested, hidden, or not kept"]
    payload_hidden: Annotated[Flag, "true: only workers may see the payload"]
    terms: TermMap


class ArgumentList(NamedTuple):
    """The arguments of the tasks that exist, in the order of the request."""

    tasks: Annotated[list[TaskArguments], ListOf(Record(TaskArguments), ARGUMENTS_COUNT_MAX)]


@message(
    0x6A,
    Sort.READ,
    role=Role.PRODUCER,
    reply=ArgumentList,
    scope=By.ANSWER,
    listing=True,
    since=7,
)
class ListArguments(NamedTuple):
    """Returns the payloads and terms of listed tasks, as DescribeTask does for one task."""

    task_ids: Annotated[list[bytes], ListOf(Id(), ARGUMENTS_COUNT_MAX, 1), "up to 32 tasks"]
    payload_size_max: Annotated[
        int, Int(0, ROW_PAYLOAD_SIZE_MAX), "maximum bytes of each payload to return"
    ] = limits.KIB
    stale: Stale = False
