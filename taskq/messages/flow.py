"""Messages of flow control: tasks with terms, limits, lanes and blocks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

from taskq import limits
from taskq.commands import Delay, ListLimit, MaybeDuration, MaybeQueue, SubmitTask
from taskq.fields import Bytes, Int, ListOf, Maybe, Record, Text
from taskq.registry import Role, Sort, message
from taskq.results import (
    U63,
    BatchReply,
    Count,
    Done,
    DurationMs,
    Flag,
    Headers,
    OutcomeReply,
    QueueName,
    TaskId,
    TermMap,
    Token,
    WallMs,
)

LimitName = QueueName
TaskName = Annotated[str, Text(limits.TASK_NAME_SIZE_MAX)]
LaneName = Annotated[str, Text(limits.LANE_SIZE_MAX)]
Note = Annotated[str, Text(limits.NOTE_SIZE_MAX)]
# It holds two names, of up to four bytes a character.
LongCursor = Annotated[bytes | None, Maybe(Bytes(2 * limits.KIB))]


# --- tasks ---------------------------------------------------------------------------------------


class NewTask(NamedTuple):
    """A task of Enqueue: the fields of SubmitTask, and its terms."""

    id: Annotated[bytes | None, Maybe(Bytes(16, 16))]
    queue: QueueName
    name: TaskName = ""
    payload: Annotated[bytes, Bytes(limits.FRAME_SIZE_MAX)] = b""
    priority: Annotated[int, Int(0, limits.PRIORITY_MAX)] = limits.PRIORITY_DEFAULT
    delay_ms: Delay = 0
    run_at_wall_ms: Annotated[int | None, Maybe(Int(0, limits.WALL_MS_MAX))] = None
    ttl_ms: MaybeDuration = None
    timeout_ms: MaybeDuration = None
    max_retries: Annotated[int, Int(0, limits.RETRIES_MAX)] = limits.MAX_RETRIES_DEFAULT
    backoff_ms: Delay = limits.BACKOFF_MS_DEFAULT
    backoff_max_ms: Delay = limits.BACKOFF_MAX_MS_DEFAULT
    headers: Headers = {}  # noqa: RUF012  # never changed
    keep_result: Flag = True
    terms: TermMap = {}  # noqa: RUF012  # never changed


def terms_in(task: Sequence[Any]) -> dict[str, str]:
    """The terms of a `NewTask` that is a list, as it came: fields at its end may be missing."""
    terms: dict[str, str] = task[-1] if len(task) == len(NewTask._fields) else {}
    return terms


# A task as it goes on the wire: plain, or with terms.
Submit = SubmitTask | NewTask


class Enqueued(NamedTuple):
    """The task exists. With `joined` it is an earlier one that has the same unique key."""

    task_id: TaskId
    joined: Flag = False


@message(0x1C, Sort.COMMAND, role=Role.PRODUCER, reply=BatchReply, member=Enqueued, since=2)
class Enqueue(NamedTuple):
    """Submits tasks with terms, answered one by one in order. The same id again is answered alike.

    Terms are texts; numbers are written in digits. `lane`: a tenant. `lane_concurrency`: how many
    tasks of the lane may run. `limits`: names of limits, with commas. `unique`: a key that one task
    of the queue has at a time, and a completed one until `unique_for_ms` after its submit.
    `on_conflict`: `join`, `refuse` or `replace`. `debounce_ms`, `debounce_max_ms`: the task starts
    so long after the last, and at most so long after the first submit of its key. `notify`: a URL.
    `submitted_by` (feature level 3): the tokens of the run that submits, such as `7,9-12`; the
    submit does not join the task of that run.
    """

    tasks: Annotated[list[NewTask], ListOf(Record(NewTask), limits.BATCH_COUNT_MAX, 1)]
    atomic: Flag = False


@message(0x1D, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2)
class PauseRun(NamedTuple):
    """Closes a limit for `pause_ms`, and gives a task back as Nack does. The task waits as long,
    also if it does not count against that limit."""

    task_id: TaskId
    token: Token
    limit: LimitName
    pause_ms: Delay


@message(0x1E, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=2)
class RetryAfter(NamedTuple):
    """Ends a run as failed. If the task has a retry left, that comes after `delay_ms`."""

    task_id: TaskId
    token: Token
    error: Annotated[str, Text(limits.FRAME_SIZE_MAX)]
    delay_ms: Delay


@message(0x1F, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=3)
class NoteWait(NamedTuple):
    """The runs with these tokens wait for the end of a task, or do so no longer. Meanwhile the task
    passes reservations, and its Cause says whether it is in a deadlock. The note ends by itself
    with the run or the task."""

    task_id: TaskId
    tokens: Annotated[list[int], ListOf(Int(1, U63), limits.BATCH_COUNT_MAX, 1)]
    waits: Flag = True


# --- limits --------------------------------------------------------------------------------------


class LimitView(NamedTuple):
    """A limit, and how much of it is used."""

    name: LimitName
    rate: Count
    period_ms: DurationMs
    concurrency: Count
    running: Count
    started: Count
    waiting: Count
    holding: Annotated[str, Text(40)]
    until_wall_ms: WallMs
    note: Note


class LimitPage(NamedTuple):
    """Limits in the order of their names."""

    limits: Annotated[list[LimitView], ListOf(Record(LimitView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@message(0x36, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class PutLimit(NamedTuple):
    """Makes or changes a limit: at most `rate` runs start in any `period_ms`, and at most
    `concurrency` run at once. Runs under way go on, and count."""

    name: LimitName
    rate: Annotated[int, Int(0, limits.RATE_MAX)] = 0
    period_ms: Annotated[int, Int(1, limits.DURATION_MS_MAX)] = 1_000
    concurrency: Annotated[int, Int(0, limits.CONCURRENCY_MAX)] = 0


@message(0x37, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class DeleteLimit(NamedTuple):
    """Deletes a limit. Tasks that name it are no longer held back; new ones are refused."""

    name: LimitName


@message(0x38, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class CloseLimit(NamedTuple):
    """No task of this limit starts for `pause_ms` from now. 0 opens it."""

    name: LimitName
    pause_ms: Delay
    note: Note = ""


@message(0x39, Sort.READ, role=Role.PRODUCER, reply=LimitPage)
class ListLimits(NamedTuple):
    """Limits in the order of their names."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Flag = False


# --- lanes ---------------------------------------------------------------------------------------


class LaneView(NamedTuple):
    """A lane of a queue that has tasks, or a lane that only has a weight."""

    lane: LaneName
    queue: Annotated[str, Text(200)]
    weight: Count
    concurrency: Count
    running: Count
    waiting: Count
    holding: Annotated[str, Text(40)]


class LanePage(NamedTuple):
    """Lanes in the order of their queues and names."""

    lanes: Annotated[list[LaneView], ListOf(Record(LaneView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@message(0x3A, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class WeighLane(NamedTuple):
    """Gives the lanes of this name, in all queues, `weight` times the usual share of time."""

    lane: Annotated[str, Text(limits.LANE_SIZE_MAX, 1)]
    weight: Annotated[int, Int(1, limits.WEIGHT_MAX)] = 1


@message(0x3B, Sort.READ, role=Role.PRODUCER, reply=LanePage)
class ListLanes(NamedTuple):
    """Lanes that have tasks, of one queue (nil: of all, and lanes that only have a weight)."""

    queue: MaybeQueue = None
    after: LongCursor = None
    limit: ListLimit = 100
    stale: Flag = False


# --- blocks --------------------------------------------------------------------------------------


class BlockView(NamedTuple):
    """A kind of task that does not start."""

    name: TaskName
    lane: LaneName
    since_wall_ms: WallMs
    until_wall_ms: WallMs
    note: Note
    waiting: Count


class BlockPage(NamedTuple):
    """Blocks in the order of their names and lanes."""

    blocks: Annotated[list[BlockView], ListOf(Record(BlockView), limits.LIST_LIMIT_MAX)]
    after: LongCursor


@message(0x3C, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class BlockTasks(NamedTuple):
    """Tasks of a name, of a lane, or of both wait in all queues. Runs under way go on."""

    name: TaskName = ""
    lane: LaneName = ""
    until_wall_ms: WallMs = 0
    note: Note = ""


@message(0x3D, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=2)
class UnblockTasks(NamedTuple):
    """Lifts the block of exactly this name and lane. The tasks go on from their places."""

    name: TaskName = ""
    lane: LaneName = ""


@message(0x3E, Sort.READ, role=Role.PRODUCER, reply=BlockPage)
class ListBlocks(NamedTuple):
    """Blocks in the order of their names and lanes."""

    after: LongCursor = None
    limit: ListLimit = 100
    stale: Flag = False


def _of(shapes: str, **meanings: str) -> dict[str, str]:
    return {f"{one}.{name}": text for one in shapes.split() for name, text in meanings.items()}


MEANINGS = {
    "terms": "unique key, lane, limits and more: see Enqueue",
    "joined": "true: no task was made, an earlier one has the key",
    "pause_ms": "how long the limit stays closed",
    "note": "a few words for those who wonder why",
    "lane": "name of the lane",
    "weight": "its share of time, against 1 of other lanes",
    "holding": "the `code` of a Cause if its tasks cannot start now; else empty",
    "RetryAfter.delay_ms": "the delay before the retry, in place of the backoff",
    "NoteWait.tokens": "tokens of the runs that wait; several in a batch",
    "NoteWait.waits": "false: they have given up waiting",
    "PauseRun.limit": "name of the limit",
    "LimitPage.limits": "the limits of this page",
    "LanePage.lanes": "the lanes of this page",
    "BlockPage.blocks": "the blocks of this page",
    **_of("Enqueue", tasks="up to 1,000 tasks", atomic="true: all are taken, or it is refused"),
    **_of(
        "LimitView PutLimit DeleteLimit CloseLimit",
        name="name of the limit",
        rate="runs that may start in any period; 0: any number",
        period_ms="length of that period",
        concurrency="tasks that may run at once; 0: any number",
        running="its tasks that run",
        started="runs that started in the last period",
        waiting="its tasks that are ready",
        until_wall_ms="when it opens, or its rate allows the next start; else 0",
    ),
    **_of(
        "LaneView",
        queue="the queue; empty: the lane has no tasks",
        concurrency="the lowest `lane_concurrency` of its tasks; 0: none",
        running="its tasks that run",
        waiting="its tasks that are ready",
    ),
    **_of(
        "BlockView BlockTasks UnblockTasks",
        name="name of the tasks; empty: any",
        lane="their lane; empty: any, or none",
        since_wall_ms="when it was set",
        until_wall_ms="when it ends by itself; 0: never",
        waiting="ready tasks that it holds; older ones without terms count once a claim met them",
    ),
    **_of(
        "Cause",
        held_by="the lane, limit, block or task that holds it back",
        used="tasks of that lane or limit that run, or starts in its period",
        allowed="how many may",
        deadlock="true: a run waits for this task, which cannot end while the runs wait",
        period_ms="the period of that limit's rate",
    ),
}
