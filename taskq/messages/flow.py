"""Defines the messages of flow control, which decides when tasks may start.

`terms.py` defines the options with which a task selects its lane, limits and unique key. While a
limit is *closed*, none of its tasks can start. A `Cause` is the part of a task's status that says
why the task is waiting.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

from taskq import limits
from taskq.commands import (
    Backoff,
    BackoffMax,
    Delay,
    Error,
    KeepResult,
    ListLimit,
    MaybeQueue,
    NewId,
    NewPayload,
    Retries,
    RunAt,
    Stale,
    SubmitTask,
    Target,
    Ttl,
)
from taskq.fields import (
    Duration,
    Int,
    ListOf,
    Maybe,
    Position,
    Record,
    Text,
)
from taskq.registry import By, Role, Sort, Way, count_of, message, route
from taskq.results import (
    NAME,
    NEXT_PAGE,
    U63,
    BatchReply,
    Count,
    Done,
    DurationMs,
    Flag,
    Headers,
    OutcomeReply,
    Priority,
    Short,
    TaskId,
    TaskName,
    TermMap,
    Timeout,
    Token,
    WallMs,
    Word,
    WorkerId,
)

LimitName = Annotated[str, NAME, "name of the limit"]
LaneName = Annotated[str, Text(limits.LANE_SIZE_MAX), "name of the lane"]
Note = Annotated[str, Text(limits.NOTE_SIZE_MAX), "the reason, as free text"]
Holding = Annotated[Word, "why its tasks cannot start, as the `code` of a Cause; empty if they can"]
Pause = Annotated[DurationMs, "how long the limit stays closed"]
BlockedName = Annotated[TaskName, "name of the tasks; empty: any"]
BlockedLane = Annotated[LaneName, "lane of the tasks; empty: all tasks, with or without a lane"]
# A page cursor that is large enough for two names, at up to four bytes per character.
LongCursor = Annotated[bytes | None, Maybe(Position(2 * limits.KIB)), NEXT_PAGE]


# --- tasks ---------------------------------------------------------------------------------------


class NewTask(NamedTuple):
    """A task to submit with Enqueue. It has the fields of SubmitTask, followed by `terms`."""

    id: NewId
    queue: Target
    name: TaskName = ""
    payload: NewPayload = b""
    priority: Priority = limits.PRIORITY_DEFAULT
    delay_ms: Delay = 0
    run_at_wall_ms: RunAt = None
    ttl_ms: Ttl = None
    timeout_ms: Timeout = None
    max_retries: Retries = limits.MAX_RETRIES_DEFAULT
    backoff_ms: Backoff = limits.BACKOFF_MS_DEFAULT
    backoff_max_ms: BackoffMax = limits.BACKOFF_MAX_MS_DEFAULT
    headers: Headers = {}
    keep_result: KeepResult = True
    terms: TermMap = {}


def terms_in(task: Sequence[Any]) -> dict[str, str]:
    """Returns the terms of a `NewTask` in its wire form, a list that may omit trailing fields."""
    if len(task) != len(NewTask._fields):
        return {}  # `terms` is the last field, so it was omitted.
    terms: dict[str, str] = task[-1]
    return terms


# A task to submit, either without or with terms.
Submit = SubmitTask | NewTask


def ordered_lane(task: object) -> str:
    """Returns a new task's lane if that lane runs strictly in order, or else an empty string.

    A lane is strictly ordered if it has one slot, which each task keeps until it ends. The tasks of
    such a lane must also reach the cluster in order.
    """
    if not isinstance(task, NewTask):
        return ""
    if task.terms.get("until_end") == "1" and task.terms.get("lane_concurrency") == "1":
        return task.terms.get("lane", "")
    return ""


class Enqueued(NamedTuple):
    """Confirms that a task was accepted."""

    task_id: TaskId
    joined: Annotated[Flag, "true: this is an earlier task with the same unique key"] = False


@message(
    0x1C,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=BatchReply,
    member=Enqueued,
    since=2,
    scope=By.QUEUE,
    weight=count_of("tasks"),
)
class Enqueue(NamedTuple):
    """Submits tasks with terms, and returns one result for each task, in order.

    Submitting the same id again returns the same result.

    Terms are strings. Numbers are written in digits, and lists are separated by commas. "Options of
    a task" in `docs/reference/api/` describes the terms. Three further terms control the submission
    itself.

    `submitted_by` lists the tokens of the submitting run, such as `7,9-12`. The new task is never
    treated as a duplicate of that run's own task.

    `fingerprint` is a hash of the request, in 32 hex digits. The task's id is then derived from
    `id` and the queue. A retry with another fingerprint is refused with `ALREADY_EXISTS`.

    `past_caps`, if set to 1, exempts the task from the caps on waiting tasks in its queue and lane.
    The API key must have permission to claim tasks. Also, the queue must hold fewer than
    `queue_depth_threshold` / 2 tasks. From feature level 7 on, the task is also exempt from
    `queue_depth_threshold` and `delayed_max`, unless the batch is atomic.
    """

    tasks: Annotated[list[NewTask], ListOf(Record(NewTask), limits.BATCH_COUNT_MAX, 1)]
    atomic: Annotated[Flag, "true: all tasks are accepted, or none"] = False


@route("POST /v1/claims/{claim}/pause", "Release a task and close a limit", Way.LEASE)
@message(
    0x1D, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2, scope=By.FEATURE, weight=1
)
class PauseRun(NamedTuple):
    """Closes a limit for `pause_ms`, and releases a running task as Nack does.

    The task also waits for `pause_ms`, even if it does not use that limit. It then runs again, even
    if it has the term `at_most_once`.
    """

    task_id: TaskId
    token: Token
    limit: LimitName
    pause_ms: Pause


@route("POST /v1/claims/{claim}/retry", "Fail a run and set the retry delay", Way.LEASE)
@message(0x1E, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2, scope=By.TASK, weight=1)
class RetryAfter(NamedTuple):
    """Fails a run. If the task has a retry left, it is retried after `delay_ms`."""

    task_id: TaskId
    token: Token
    error: Error
    delay_ms: Annotated[DurationMs, "the delay before the retry, in place of the backoff"]


@message(
    0x1F,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=Done,
    since=3,
    scope=By.FEATURE,
    weight=count_of("tokens"),
)
class NoteWait(NamedTuple):
    """Reports that runs have started or stopped waiting for a task to end.

    An awaited task may use capacity that is reserved for other tasks. If the task is part of a
    deadlock, its Cause says so. The wait is forgotten when the run or the awaited task ends.
    """

    task_id: TaskId
    tokens: Annotated[list[int], ListOf(Int(1, U63), limits.BATCH_COUNT_MAX, 1), "the waiting runs"]
    waits: Annotated[Flag, "false: they no longer wait"] = True


@message(
    0x7C,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Done,
    since=4,
    scope=By.WORKER,
    weight=count_of("tokens"),
)
class ReturnTasks(NamedTuple):
    """Gives back tasks that a worker has claimed but never started.

    Unlike Nack, this also refunds the claims to all rate limits, and lets tasks with the term
    `at_most_once` run. Tokens that the worker does not hold are ignored.
    """

    worker_id: WorkerId
    tokens: Annotated[list[int], ListOf(Int(1, U63), limits.BATCH_COUNT_MAX), "the tasks' tokens"]


# --- limits --------------------------------------------------------------------------------------


class LimitView(NamedTuple):
    """A limit, and how much of it is used."""

    name: LimitName
    rate: Annotated[Count, "runs that may start in any period; 0: any number"]
    period_ms: Annotated[DurationMs, "length of that period"]
    concurrency: Annotated[Count, "tasks that may run at once; 0: any number"]
    running: Annotated[Count, "its tasks that run, or keep a slot (`until_end`)"]
    started: Annotated[Count, "runs that started in the last period"]
    waiting: Annotated[Count, "its tasks that are ready"]
    holding: Holding
    until_wall_ms: Annotated[WallMs, "when it opens, or its rate allows the next start; else 0"]
    note: Note


class LimitPage(NamedTuple):
    """A page of limits, ordered by name."""

    limits: Annotated[list[LimitView], ListOf(Record(LimitView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@route("PUT /v1/limits/{name}", "Create or change a limit")
@message(0x36, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class PutLimit(NamedTuple):
    """Creates or changes a limit.

    At most `rate` runs start in any `period_ms`, and at most `concurrency` run at the same time.
    Runs in progress continue, and count towards the limit.
    """

    name: LimitName
    rate: Annotated[int, Int(0, limits.RATE_MAX), "starts per period; 0: no limit"] = 0
    period_ms: Annotated[int, Duration(1, limits.DURATION_MS_MAX), "length of that period"] = 1_000
    concurrency: Annotated[int, Int(0, limits.CONCURRENCY_MAX), "tasks at once; 0: no limit"] = 0


@route("DELETE /v1/limits/{name}", "Delete a limit")
@message(0x37, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class DeleteLimit(NamedTuple):
    """Deletes a limit.

    The limit no longer holds back existing tasks. New tasks that name it are refused.
    """

    name: LimitName


@route("POST /v1/limits/{name}/close", "Close a limit for a time")
@route("POST /v1/limits/{name}/open", "Open a limit", pause_ms=0, note="")
@message(0x38, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class CloseLimit(NamedTuple):
    """Prevents a limit's tasks from starting for `pause_ms`. A pause of 0 reopens the limit."""

    name: LimitName
    pause_ms: Pause
    note: Note = ""


@route("GET /v1/limits", "List limits and how much of them is used")
@message(0x39, Sort.READ, role=Role.PRODUCER, reply=LimitPage, scope=By.FEATURE, listing=True)
class ListLimits(NamedTuple):
    """Lists limits, ordered by name."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False


# --- lanes ---------------------------------------------------------------------------------------


class LaneView(NamedTuple):
    """The state of a lane. A lane is listed if it has tasks, or if a weight was set for it."""

    lane: LaneName
    queue: Annotated[Short, "the queue; empty: the lane has no tasks"]
    weight: Annotated[Count, "its share of the workers' time; the default is 1"]
    concurrency: Annotated[Count, "the lowest `lane_concurrency` of its tasks; 0: none"]
    running: Annotated[Count, "its tasks that run, or keep a slot (`until_end`)"]
    waiting: Annotated[Count, "its tasks that are ready"]
    holding: Holding
    rate: Annotated[Count, "starts per period under the slowest `lane_rate` in use; 0: none"] = 0
    period_ms: Annotated[DurationMs, "length of that period"] = 0
    started: Annotated[Count, "runs with that rate that started in the last period"] = 0


class LanePage(NamedTuple):
    """A page of lanes, ordered by queue and name."""

    lanes: Annotated[list[LaneView], ListOf(Record(LaneView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@route("PUT /v1/lanes/{lane:any}", "Set the weight of a lane")
@message(0x3A, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.DENY, weight=1)
class WeighLane(NamedTuple):
    """Gives a lane `weight` times the usual share of the workers' time, in all queues."""

    lane: Annotated[str, Text(limits.LANE_SIZE_MAX, 1), "name of the lane"]
    weight: Annotated[int, Int(1, limits.WEIGHT_MAX), "its share of the workers' time"] = 1


@route("GET /v1/lanes", "List lanes")
@message(0x3B, Sort.READ, role=Role.PRODUCER, reply=LanePage, scope=By.FEATURE, listing=True)
class ListLanes(NamedTuple):
    """Lists the lanes that have tasks in a queue.

    If `queue` is nil, this covers all queues, and includes empty lanes for which a weight was set.
    """

    queue: MaybeQueue = None
    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False


# --- blocks --------------------------------------------------------------------------------------


class BlockView(NamedTuple):
    """A block, which prevents matching tasks from starting."""

    name: BlockedName
    lane: BlockedLane
    since_wall_ms: Annotated[WallMs, "when it was set"]
    until_wall_ms: Annotated[WallMs, "when it ends by itself; 0: never"]
    note: Note
    waiting: Annotated[
        Count,
        "ready tasks that are blocked; older tasks without terms count once a claim reaches them",
    ]


class BlockPage(NamedTuple):
    """A page of blocks, ordered by task name and lane."""

    blocks: Annotated[list[BlockView], ListOf(Record(BlockView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@route("POST /v1/blocks", "Block tasks of a name, of a lane, or of both")
@message(
    0x3C,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Done,
    since=2,
    scope=By.DENY,
    # The command counts as a whole log entry's work, because a lane may span thousands of queues.
    weight=limits.ENTRY_WEIGHT,
)
class BlockTasks(NamedTuple):
    """Prevents the tasks that match `name` and `lane` from starting, in all queues.

    Runs in progress continue.
    """

    name: BlockedName = ""
    lane: BlockedLane = ""
    until_wall_ms: Annotated[WallMs, "when it ends by itself; 0: never"] = 0
    note: Note = ""


@route("DELETE /v1/blocks", "Lift a block")
@message(
    0x3D,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Done,
    since=2,
    scope=By.DENY,
    weight=limits.ENTRY_WEIGHT,
)
class UnblockTasks(NamedTuple):
    """Removes the block with exactly this name and lane. Its tasks keep their queue positions."""

    name: BlockedName = ""
    lane: BlockedLane = ""


@route("GET /v1/blocks", "List blocks")
@message(0x3E, Sort.READ, role=Role.PRODUCER, reply=BlockPage, scope=By.FEATURE, listing=True)
class ListBlocks(NamedTuple):
    """Lists blocks, ordered by task name and lane."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False
