"""Messages of flow control: tasks with terms, limits, lanes and blocks."""

from __future__ import annotations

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
Holding = Annotated[Word, "the `code` of a Cause if its tasks cannot start now; else empty"]
Pause = Annotated[DurationMs, "how long the limit stays closed"]
BlockedName = Annotated[TaskName, "name of the tasks; empty: any"]
BlockedLane = Annotated[LaneName, "their lane; empty: any, or none"]
# It holds two names, of up to four bytes a character.
LongCursor = Annotated[bytes | None, Maybe(Position(2 * limits.KIB)), NEXT_PAGE]


# --- tasks ---------------------------------------------------------------------------------------


class NewTask(NamedTuple):
    """A task of Enqueue: the fields of SubmitTask, and its terms."""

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
    """The terms of a `NewTask` that is a list, as it came: fields at its end may be missing."""
    terms: dict[str, str] = task[-1] if len(task) == len(NewTask._fields) else {}
    return terms


# A task as it goes on the wire: plain, or with terms.
Submit = SubmitTask | NewTask


def ordered_lane(task: object) -> str:
    """The lane of a submit if its tasks run strictly in order, and so must arrive in order."""
    if isinstance(task, NewTask) and task.terms.get("until_end") == "1":
        return task.terms.get("lane", "") if task.terms.get("lane_concurrency") == "1" else ""
    return ""


class Enqueued(NamedTuple):
    """The task exists."""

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
    """Submits tasks with terms, answered one by one in order. The same id again is answered alike.

    Terms are strings: numbers are written in digits, and lists with commas. "Options of a task" in
    `docs/reference.md` has their names and meanings. One more, `submitted_by` (feature level 3),
    has the tokens of the run that submits, such as `7,9-12`; the submit does not join its task.
    With `fingerprint` (feature level 3; 32 hex digits) the task gets an id that is derived from
    `id` and its queue, and a repeat with another fingerprint is `ALREADY_EXISTS`.
    With `past_caps` set to 1 (feature level 4) no cap of its queue or lane refuses the task,
    if the key may also claim tasks and the queue has less than half of `queue_depth_threshold`.
    """

    tasks: Annotated[list[NewTask], ListOf(Record(NewTask), limits.BATCH_COUNT_MAX, 1)]
    atomic: Annotated[Flag, "true: all tasks are accepted, or none"] = False


@route("POST /v1/claims/{claim}/pause", "Release a task and close a limit", Way.LEASE)
@message(
    0x1D, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2, scope=By.FEATURE, weight=1
)
class PauseRun(NamedTuple):
    """Closes a limit for `pause_ms`, and gives a task back as Nack does. The task waits as long,
    also if it does not count against that limit."""

    task_id: TaskId
    token: Token
    limit: LimitName
    pause_ms: Pause


@route("POST /v1/claims/{claim}/retry", "Fail a run and set the retry delay", Way.LEASE)
@message(0x1E, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2, scope=By.TASK, weight=1)
class RetryAfter(NamedTuple):
    """Ends a run as failed. If the task has a retry left, that comes after `delay_ms`."""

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
    """The runs with these tokens wait for the end of a task, or do so no longer. Meanwhile the task
    passes reservations, and its Cause says whether it is in a deadlock. The note ends by itself
    with the run or the task."""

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
    """Gives back tasks that a worker has claimed and never started. Unlike after Nack, their claims
    no longer count against any rate. Tokens that the worker does not hold are ignored."""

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
    """Limits in the order of their names."""

    limits: Annotated[list[LimitView], ListOf(Record(LimitView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@route("PUT /v1/limits/{name}", "Create or change a limit")
@message(0x36, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class PutLimit(NamedTuple):
    """Makes or changes a limit: at most `rate` runs start in any `period_ms`, and at most
    `concurrency` run at once. Runs under way go on, and count."""

    name: LimitName
    rate: Annotated[int, Int(0, limits.RATE_MAX), "starts per period; 0: no limit"] = 0
    period_ms: Annotated[int, Duration(1, limits.DURATION_MS_MAX), "length of that period"] = 1_000
    concurrency: Annotated[int, Int(0, limits.CONCURRENCY_MAX), "tasks at once; 0: no limit"] = 0


@route("DELETE /v1/limits/{name}", "Delete a limit")
@message(0x37, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class DeleteLimit(NamedTuple):
    """Deletes a limit. Tasks that name it are no longer held back; new ones are refused."""

    name: LimitName


@route("POST /v1/limits/{name}/close", "Close a limit for a time")
@route("POST /v1/limits/{name}/open", "Open a limit", pause_ms=0, note="")
@message(0x38, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.FEATURE, weight=1)
class CloseLimit(NamedTuple):
    """No task of this limit starts for `pause_ms` from now. 0 opens it."""

    name: LimitName
    pause_ms: Pause
    note: Note = ""


@route("GET /v1/limits", "List limits and how much of them is used")
@message(0x39, Sort.READ, role=Role.PRODUCER, reply=LimitPage, scope=By.FEATURE, listing=True)
class ListLimits(NamedTuple):
    """Limits in the order of their names."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False


# --- lanes ---------------------------------------------------------------------------------------


class LaneView(NamedTuple):
    """A lane of a queue that has tasks, or a lane that only has a weight."""

    lane: LaneName
    queue: Annotated[Short, "the queue; empty: the lane has no tasks"]
    weight: Annotated[Count, "its share of the workers' time; the default is 1"]
    concurrency: Annotated[Count, "the lowest `lane_concurrency` of its tasks; 0: none"]
    running: Annotated[Count, "its tasks that run, or keep a slot (`until_end`)"]
    waiting: Annotated[Count, "its tasks that are ready"]
    holding: Holding
    rate: Annotated[Count, "starts per period of its tasks' slowest `lane_rate`; 0: none"] = 0
    period_ms: Annotated[DurationMs, "length of that period"] = 0
    started: Annotated[Count, "runs with that rate that started in the last period"] = 0


class LanePage(NamedTuple):
    """Lanes in the order of their queues and names."""

    lanes: Annotated[list[LaneView], ListOf(Record(LaneView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@route("PUT /v1/lanes/{lane:any}", "Set the weight of a lane")
@message(0x3A, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2, scope=By.DENY, weight=1)
class WeighLane(NamedTuple):
    """Gives the lanes of this name, in all queues, `weight` times the usual share of time."""

    lane: Annotated[str, Text(limits.LANE_SIZE_MAX, 1), "name of the lane"]
    weight: Annotated[int, Int(1, limits.WEIGHT_MAX), "its share of the workers' time"] = 1


@route("GET /v1/lanes", "List lanes")
@message(0x3B, Sort.READ, role=Role.PRODUCER, reply=LanePage, scope=By.FEATURE, listing=True)
class ListLanes(NamedTuple):
    """Lanes that have tasks, of one queue (nil: of all, and lanes that only have a weight)."""

    queue: MaybeQueue = None
    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False


# --- blocks --------------------------------------------------------------------------------------


class BlockView(NamedTuple):
    """A kind of task that does not start."""

    name: BlockedName
    lane: BlockedLane
    since_wall_ms: Annotated[WallMs, "when it was set"]
    until_wall_ms: Annotated[WallMs, "when it ends by itself; 0: never"]
    note: Note
    waiting: Annotated[Count, "ready tasks held; older ones without terms count after a claim"]


class BlockPage(NamedTuple):
    """Blocks in the order of their names and lanes."""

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
    weight=limits.ENTRY_WEIGHT,  # a lane may have lines in thousands of queues
)
class BlockTasks(NamedTuple):
    """Tasks of a name, of a lane, or of both wait in all queues. Runs under way go on."""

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
    """Lifts the block of exactly this name and lane. The tasks go on from their places."""

    name: BlockedName = ""
    lane: BlockedLane = ""


@route("GET /v1/blocks", "List blocks")
@message(0x3E, Sort.READ, role=Role.PRODUCER, reply=BlockPage, scope=By.FEATURE, listing=True)
class ListBlocks(NamedTuple):
    """Blocks in the order of their names and lanes."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Stale = False
