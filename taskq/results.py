"""Declares the replies to the requests in `commands.py`, and the field types that both share.

Each reply is a `NamedTuple`, whose fields are sent as an array in the order of their declaration. A
field's annotation gives its valid values and its description (see `fields.py`). In the
descriptions, "nil" is msgpack's name for None. A reply that only one command uses may instead be
declared next to that command.
"""

from enum import IntEnum, StrEnum
from typing import Annotated, Any, NamedTuple

from taskq.fields import (
    Answer,
    Bool,
    Bytes,
    Content,
    Duration,
    Id,
    Int,
    JsonName,
    ListOf,
    MapOf,
    Maybe,
    NodeAddress,
    Position,
    PriorityNumber,
    Real,
    Record,
    StateFilter,
    StateNumber,
    TermTexts,
    Text,
    Time,
)
from taskq.limits import (
    BATCH_COUNT_MAX,
    DURATION_MS_MAX,
    ERROR_SIZE_MAX,
    FAILURE_SCAN_MAX,
    FRAME_SIZE_MAX,
    HEADER_COUNT_MAX,
    HEADER_SIZE_MAX,
    HEARTBEAT_TOKEN_COUNT_MAX,
    HISTORY_COUNT_MAX,
    HISTORY_QUEUE_COUNT_MAX,
    PRIORITY_MAX,
    QUEUE_NAME_PATTERN,
    TASK_NAME_SIZE_MAX,
    TERM_COUNT_MAX,
    TERM_SIZE_MAX,
    WALL_MS_MAX,
    WORKER_QUEUES_SHOWN,
    WORKER_TASKS_SHOWN,
)

U32 = (1 << 32) - 1
U63 = (1 << 63) - 1

NAME = Text(200, 1, QUEUE_NAME_PATTERN)
HEADERS = MapOf(Text(HEADER_SIZE_MAX, 1), Text(HEADER_SIZE_MAX), HEADER_COUNT_MAX)

Count = Annotated[int, Int(0, U63)]
MaybeCount = Annotated[int | None, Maybe(Int(0, U63))]
Flag = Annotated[bool, Bool()]
Word = Annotated[str, Text(40)]  # a keyword, such as "leader"
Short = Annotated[str, Text(200)]  # a short text, such as a name
Words = Annotated[str, Text(ERROR_SIZE_MAX)]  # a long text, such as an error message
Data = Annotated[bytes, Content(FRAME_SIZE_MAX)]
MaybeData = Annotated[bytes | None, Maybe(Content(FRAME_SIZE_MAX))]
WallMs = Annotated[int, Time(0, WALL_MS_MAX)]
DurationMs = Annotated[int, Duration(0, DURATION_MS_MAX)]
MaybeDuration = Annotated[int | None, Maybe(Duration(1, DURATION_MS_MAX))]
Total = Annotated[int, Duration(0, U63)]  # a sum of durations, which may exceed `DURATION_MS_MAX`
Difference = Annotated[int, Duration(-WALL_MS_MAX, WALL_MS_MAX)]  # between two wall times
Minutes = Annotated[list[int], ListOf(Int(0, U63), HISTORY_COUNT_MAX)]  # one value per minute
Tokens = Annotated[list[int], ListOf(Int(0, U63), HEARTBEAT_TOKEN_COUNT_MAX)]
# Up to 100 nodes, each as a pair `[node id, "host:port"]`.
Members = Annotated[list[list[str]], ListOf(NodeAddress(Text(300), 2, 2), 100)]
Counts = Annotated[dict[str, int], MapOf(Text(40), Int(0, U63), 100)]

# The following types include a description. A field can override it with its own.
TaskId = Annotated[bytes, Id(), "id of the task"]
WorkerId = Annotated[bytes, Id(), "random id, new with each start of the worker's process"]
Token = Annotated[int, Int(0, U63), "the token that the claim returned"]
QueueName = Annotated[str, NAME, "name of the queue"]
TaskName = Annotated[str, Text(TASK_NAME_SIZE_MAX), "name of the task; it selects the function"]
Priority = Annotated[
    int, PriorityNumber(0, PRIORITY_MAX), "higher goes first; high is 255, normal 150, low 50"
]
Headers = Annotated[dict[str, str], HEADERS, "strings for the worker, such as `traceparent`"]
Timeout = Annotated[MaybeDuration, "longest time of one run (cluster time); nil: no limit"]
TermMap = Annotated[
    dict[str, str],
    TermTexts(Text(40, 1), Text(TERM_SIZE_MAX), TERM_COUNT_MAX),
    "unique key, lane, limits and more: see `Enqueue`",
]
_AMOUNT = Maybe(Real(0, U63))
UnreadSignals = Annotated[Count, "signals that the task had not read when it ended or died"]
ProgressDone = Annotated[float | None, _AMOUNT, "amount of work done; nil: not reported"]
ProgressOf = Annotated[float | None, _AMOUNT, "how much there is to do in all; nil: unknown"]
NEXT_PAGE = "cursor: `after` of the previous page; nil in the first request and in the last reply"
Cursor = Annotated[bytes | None, Maybe(Position(1024)), NEXT_PAGE]
NodeId = Annotated[Short, "id of the node that answers"]
Leader = Annotated[Short, "node id of the leader; empty: none is known"]
RaftTerm = Annotated[Count, "Raft term of the leader; grows with each election"]
ClusterId = Annotated[str, Text(64), "the same for all nodes of a cluster"]
AppliedIndex = Annotated[Count, "index of the last log entry that the node has applied"]


class TaskState(IntEnum):
    """The states of a task; each task is in exactly one."""

    SCHEDULED = 1
    READY = 2
    LEASED = 3
    RETRYING = 4
    COMPLETED = 5
    DEAD = 6
    CANCELLED = 7
    EXPIRED = 8


FINAL_STATES = frozenset(
    {TaskState.COMPLETED, TaskState.DEAD, TaskState.CANCELLED, TaskState.EXPIRED}
)

STATE = StateNumber(1, len(TaskState))
State = Annotated[int, STATE, "state of the task"]
# A filter value that selects suspended workflows. Their actual state is SCHEDULED.
ONLY_SUSPENDED = len(TaskState) + 1
OfState = Annotated[
    int | None,
    Maybe(StateFilter(1, ONLY_SUSPENDED)),
    f"only tasks in this state; {ONLY_SUSPENDED} (`suspended`): only suspended workflows; nil: any",
]


class Done(NamedTuple):
    """The command was carried out."""


class HelloReply(NamedTuple):
    """Confirms that the session is open, and describes the cluster and its limits."""

    protocol_version: Annotated[int, Int(1, 255), "the version spoken on this connection"]
    cluster_id: ClusterId
    node_id: NodeId
    leader: Leader
    term: RaftTerm
    members: Annotated[Members, '`[node id, "host:port"]` of each node\'s port for clients']
    server_version: Annotated[str, Text(100), "version of the node's software"]
    idle_timeout_ms: Annotated[DurationMs, "the node closes a connection that is silent this long"]
    frame_size_max: Annotated[Count, "largest payload of a frame, in bytes"]
    payload_size_max: Annotated[Count, "largest payload of a task, in bytes"]
    result_size_max: Annotated[Count, "largest result, in bytes"]
    max_batch_claim: Annotated[Count, "maximum number of tasks that one claim returns"]
    requests_in_flight_max: Annotated[Count, "limit on unanswered requests per connection"]


class PingReply(NamedTuple):
    """Confirms that the node is reachable, and gives the permissions of the session's API key."""

    leader: Leader
    term: RaftTerm
    role: Annotated[Word, "the key's role: viewer, producer, worker or admin; empty: no key"] = ""
    queues: Annotated[Short, "pattern of the queues that the key covers; empty: no key"] = ""


class Submitted(NamedTuple):
    """Confirms that the task exists. A repeated submit of the same id gets the same reply."""

    task_id: TaskId


class BatchReply(NamedTuple):
    """One answer for each member of the batch, in order: `[true, reply]` or `[false, refusal]`."""

    answers: Annotated[list[list[Any]], ListOf(Answer(), BATCH_COUNT_MAX), "in request order"]


class ClaimedTask(NamedTuple):
    """A task under lease. Later commands about the run give its `task_id` and `token`."""

    task_id: TaskId
    token: Token
    queue: QueueName
    name: TaskName
    payload: Annotated[Data, "data for the worker; the broker does not read it"]
    headers: Headers
    priority: Priority
    attempt: Annotated[Count, "number of runs begun, this one included"]
    lease_ms: Annotated[DurationMs, "length of the lease"]
    timeout_ms: Timeout
    submitted_wall_ms: Annotated[WallMs, "when the task was submitted"]
    retries_left: Annotated[MaybeCount, "retries that may follow this run; nil: not known"] = None
    has_unique: Annotated[
        bool | None, Maybe(Bool()), "true: it has a unique key; nil: not known"
    ] = None
    lost_runs: Annotated[
        MaybeCount, "lost leases, plus the latest timeouts that no worker reported; nil: not known"
    ] = None
    keep_result: Annotated[
        bool | None, Maybe(Bool()), "false: the result is dropped, so omit it; nil: not known"
    ] = None
    at_most_once: Annotated[Flag, "true: a lost lease or a plain release makes it dead"] = False


class Claimed(NamedTuple):
    """The tasks that were claimed."""

    tasks: Annotated[list[ClaimedTask], ListOf(Record(ClaimedTask), 1000)]
    max_tasks: Annotated[Count, "the number asked for, clamped to the broker's limit"]


class OutcomeReply(NamedTuple):
    """The outcome was accepted; `state` is the task's state afterwards."""

    state: State
    unread_signals: UnreadSignals = 0


class Extended(NamedTuple):
    """The lease now ends `lease_ms` from the moment the command was carried out."""

    lease_ms: Annotated[DurationMs, "length of the lease"]
    cancel_requested: Annotated[Flag, "true: the running task was asked to stop"]


class HeartbeatReply(NamedTuple):
    """The tokens of tasks that the worker should stop."""

    invalid: Annotated[Tokens, "tokens that are no longer valid: stop working on these tasks"]
    cancel: Annotated[Tokens, "tokens of tasks that were asked to stop"]
    stop: Annotated[Flag, "true: an operator asks the worker to finish its tasks and exit"] = False


class Registered(NamedTuple):
    """The worker is registered."""

    lease_ms: Annotated[DurationMs, "length of a lease if neither claim nor queue sets it"]
    heartbeat_interval_ms: Annotated[DurationMs, "time between two heartbeats of the worker"]
    dead_after_ms: Annotated[DurationMs, "the worker is dead after this long without contact"]


class Deregistered(NamedTuple):
    """The worker was removed."""

    released: Annotated[Count, "how many tasks were returned to their queues"]


class CancelReply(NamedTuple):
    """The task's state after the command."""

    state: State
    requested: Annotated[Flag, "true: it is still running, and was asked to stop"]


Release = Annotated[Short, "version of the worker's app, or a hash of its code; empty: unknown"]


class Attempt(NamedTuple):
    """One run of a task."""

    number: Annotated[Count, "number of the run, from 1"]
    worker: Annotated[Short, "id of the worker as 32 hex digits; empty for none"]
    started_wall_ms: Annotated[WallMs, "when the run started"]
    ended_wall_ms: Annotated[WallMs, "when it ended; 0: it has not"]
    outcome: Annotated[
        Word,
        "running, completed, failed, timeout, lease_expired, worker_dead, unknown_task, cancelled,"
        " released",
    ]
    error: Annotated[Words, "error message; at most 64 KiB are kept"]
    worker_name: Annotated[Short, "display name of the worker; empty: unknown"] = ""
    release: Release = ""


Suspended = Annotated[Flag, "true: it is a scheduled workflow that waits for a result"]
# A workflow can *shield* work from cancellation. A cancellation then waits until that work is done.
CancelNote = Annotated[
    Words, "describes the shielded work that defers a workflow's cancellation; empty in listings"
]


class TaskView(NamedTuple):
    """The status of a task. A timestamp is 0 if its event has not happened yet."""

    task_id: TaskId
    state: State
    queue: QueueName
    name: TaskName
    priority: Priority
    headers: Headers
    size: Annotated[Count, "bytes of the payload"]
    submitted_wall_ms: Annotated[WallMs, "when the task was submitted"]
    due_wall_ms: Annotated[WallMs, "when a scheduled or retrying task becomes ready"]
    started_wall_ms: Annotated[WallMs, "when the run started"]
    ended_wall_ms: Annotated[WallMs, "when it ended; 0: it has not"]
    attempt: Annotated[Count, "number of runs begun, this one included"]
    retries: Annotated[Count, "failed runs so far"]
    max_retries: Annotated[Count, "maximum number of retries after the first run"]
    lease_expiries: Annotated[Count, "leases that expired and workers that died with this task"]
    worker: Annotated[Short, "id of the current or last worker, in hex; empty: none"]
    token: Token
    cancel_requested: Annotated[Flag, "true: the running task was asked to stop"]
    reason: Annotated[Words, "why a task is dead, cancelled or expired; else empty"]
    has_result: Annotated[Flag, "true: a result is kept"]
    result: Annotated[MaybeData, "result of the task; nil: it has none, or it was not requested"]
    attempts: Annotated[list[Attempt], ListOf(Record(Attempt), 100), "the last runs, oldest first"]
    suspended: Suspended = False
    progress: ProgressDone = None
    progress_of: ProgressOf = None
    unread_signals: UnreadSignals = 0
    cancel_note: CancelNote = ""
    undos: Annotated[
        list[str],
        ListOf(Text(ERROR_SIZE_MAX), 10),
        "names of the tasks that a workflow has declared as undos and that are pending, or were"
        " dropped by force; at most 10, and empty in listings",
    ] = []
    redrive_from: Annotated[
        Words, "the step to redrive it from, if a plain redrive is of no use; empty in listings"
    ] = ""


class WaitCode(StrEnum):
    """The machine-readable reason why a task has not finished yet.

    The values are sent on the wire, and never reused. A later version may add values.
    """

    NONE = ""  # The task has ended, or does not exist.
    SCHEDULED = "scheduled"  # The task is not due yet.
    RETRYING = "retrying"  # The task has failed, and waits for its retry.
    RELEASED = "released"  # A worker returned the task with a delay.
    UNKNOWN_NAME = "unknown_name"  # The workers that claimed the task do not know its name.
    PAUSED = "paused"  # The queue is paused.
    NO_WORKER = "no_worker"  # No worker serves the queue.
    QUEUED = "queued"  # Other tasks come first, or no worker has asked for a task yet.
    RUNNING = "running"  # A worker holds the task.
    DISK_FULL = "disk_full"  # The task is queued, and workers cannot store their large results.
    NO_LEADER = "no_leader"  # The cluster has no leader, so no task can be claimed.
    BLOCKED = "blocked"  # The task's name or lane is blocked.
    LANE_FULL = "lane_full"  # The lane has reached its maximum concurrency.
    LANE_RATE_USED = "lane_rate_used"  # The lane has used up its rate for this period.
    LANE_ORDER = "lane_order"  # An earlier task of the lane must start first.
    LIMIT_FULL = "limit_full"  # One of the task's limits has reached its maximum concurrency.
    RATE_USED = "rate_used"  # One of the task's limits has used up its rate for this period.
    LIMIT_CLOSED = "limit_closed"  # One of the task's limits is temporarily closed.
    KEY_HELD = "key_held"  # An earlier task with the same unique key has not ended.
    STEPS_FULL = "steps_full"  # The workflows in progress store too much for another to start.
    SUSPENDED = "suspended"  # A workflow waits for child tasks, a signal or a timer.
    RESERVED = "reserved"  # The free capacity is reserved for another task, to prevent starvation.


# The maximum number of ids in `Cause.tasks_ahead`.
TASKS_AHEAD_MAX = 3
# The maximum number of ids in `Cause.cycle`.
CYCLE_COUNT_MAX = 8
CycleIds = Annotated[list[str], ListOf(Text(36), CYCLE_COUNT_MAX)]


class Cause(NamedTuple):
    """The reason why a task is waiting. For a queue, it describes the queue's next task.

    Fields that do not apply to the `code` have their default values.
    """

    code: Annotated[Word, "one of `WaitCode`"]
    queue: Annotated[Short, "the queue that the cause is about"] = ""
    since_wall_ms: Annotated[WallMs, "start of the run; for a queue, submit of its next task"] = 0
    until_wall_ms: Annotated[WallMs, "when the task becomes ready"] = 0
    ready: Annotated[Count, "ready tasks of the queue"] = 0
    ahead: Annotated[MaybeCount, "ready tasks that are claimed before it; nil: unknown"] = None
    more_ahead: Annotated[Flag, "true: there are more than `ahead` before it"] = False
    workers: Annotated[Count, "how many workers serve the queue"] = 0
    busy: Annotated[MaybeCount, "how many of those workers have no free slot; nil: unknown"] = None
    unheard: Annotated[Flag, "true: the queues of some workers are not known yet"] = False
    worker: Annotated[Short, "id of the worker as 32 hex digits; empty for none"] = ""
    worker_name: Annotated[Short, "display name of that worker"] = ""
    # How often a worker has returned the task because it had no function with that name.
    unknown_releases: Annotated[Count, "releases by workers that do not know its name"] = 0
    error: Annotated[Words, "the error that caused the retry, or why children do not fit"] = ""
    held_by: Annotated[Words, "the lane, limit, block, task or full queue that holds it back"] = ""
    # Depending on `code`, this counts one of the following:
    # - the running tasks of a lane or limit;
    # - the tasks of a lane or limit that have started in the current rate period;
    # - the unfinished child tasks of a workflow.
    used: Annotated[Count, "runs of that lane or limit, starts in its period, or open children"] = 0
    allowed: Annotated[Count, "the maximum for `used`"] = 0
    period_ms: Annotated[DurationMs, "the period of that lane's or limit's rate"] = 0
    note: Annotated[Words, "the reason for a block or closed limit; what a workflow waits for"] = ""
    deadlock: Annotated[Flag, "true: a run that waits for this task also holds it back"] = False
    # A task with the option `until_end` occupies its lane or limit even between its runs.
    tasks_ahead: Annotated[
        list[str],
        ListOf(Text(36), TASKS_AHEAD_MAX),
        "ids of some tasks with `until_end` that it waits for",
    ] = []
    cancel_note: Annotated[Words, "describes the work that defers a workflow's cancellation"] = ""
    cycle: Annotated[
        CycleIds, "ids of some workflows and tasks that wait for each other, this task first"
    ] = []


class Explained(NamedTuple):
    """Why tasks or queues wait, in the order of the request."""

    causes: Annotated[list[Cause], ListOf(Record(Cause), 100)]
    wall_ms: Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]


# The maximum number of returned tasks, and of delayed tasks, that `ListUnknownTasks` examines.
UNKNOWN_SEEN_MAX = 1_000


class UnknownName(NamedTuple):
    """The waiting tasks of one queue and name that workers do not know."""

    queue: QueueName
    name: TaskName
    tasks: Annotated[Count, "how many such tasks were found"]
    due: Annotated[Count, "how many of them are not scheduled, but ready or just claimed"] = 0
    stopped: Annotated[
        bytes | None,
        Maybe(Id()),
        "if they are workflows whose steps do not fit the workers' code, the id of one",
    ] = None


class UnknownTasks(NamedTuple):
    """The tasks that workers do not know, in the order of their queues and names."""

    names: Annotated[list[UnknownName], ListOf(Record(UnknownName), UNKNOWN_SEEN_MAX)]
    complete: Annotated[Flag, "false: there may be more such tasks"]


class TaskDetails(NamedTuple):
    """A task's status, and the reason why it is waiting. `tasks` and `causes` have one item each.

    `payload` is nil if it was not requested, is hidden, or is no longer stored. An ended task keeps
    its payload only if it is dead or has the option `keep_args`.
    """

    tasks: Annotated[list[TaskView], ListOf(Record(TaskView), 1, 1), "the task"]
    causes: Annotated[list[Cause], ListOf(Record(Cause), 1, 1), "why it waits"]
    wall_ms: Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]
    payload: Annotated[MaybeData, "the beginning of the payload"] = None
    payload_hidden: Annotated[Flag, "true: it has the header `taskq-hide-args`"] = False
    terms: TermMap = {}
    parent: Annotated[bytes | None, Maybe(Id()), "id of the task's parent; nil: none"] = None
    has_steps: Annotated[Flag, "true: it has steps or signals"] = False
    has_output: Annotated[Flag, "true: it has written output"] = False
    has_log: Annotated[Flag, "true: lines of its log are kept"] = False


class FoundTasks(NamedTuple):
    """The ids that were found."""

    task_ids: Annotated[list[bytes], ListOf(Id(), 10), "the ids, in order"]
    more: Annotated[Flag, "true: there may be others"]


class TaskPage(NamedTuple):
    """A page of tasks."""

    tasks: Annotated[list[TaskView], ListOf(Record(TaskView), 1000)]
    after: Cursor


# The maximum number of workers, and of releases, that a `FailureGroup` lists.
FAILURE_WORKERS_SHOWN = 10
_Names = Annotated[list[str], ListOf(Text(200), FAILURE_WORKERS_SHOWN)]


class MessageCount(NamedTuple):
    """One of the error messages in a group of failures."""

    message: Annotated[Words, "the message as it was written, without the type and the place"]
    tasks: Annotated[Count, "how many of the group's tasks have it"]


class FailureGroup(NamedTuple):
    """A group of tasks with the same name that failed in the same way.

    Tasks are grouped by `error` and `place`, or by `error` and `message` if the place is unknown.
    To select these tasks, use `name`, `error` and `message` as a filter.
    """

    name: TaskName
    error: Annotated[Words, "type of the exception; empty if the error names none"]
    message: Annotated[Words, "last line, with `#` for numbers and ids; `* (PLACE)` if they differ"]
    dead: Annotated[Count, "how many are dead"]
    retrying: Annotated[Count, "how many will be retried"]
    first_wall_ms: Annotated[WallMs, "when the first of them failed"]
    last_wall_ms: Annotated[WallMs, "when the last of them failed"]
    task_id: Annotated[TaskId, "id of the task that failed last"]
    place: Annotated[Words, "file, line and function that raised it; empty: unknown"] = ""
    example: Annotated[Words, "the error of `task_id`, in one line"] = ""
    began_wall_ms: Annotated[WallMs, "time of the earliest stored attempt with this error"] = 0
    workers: Annotated[_Names, "names of up to 10 workers that ran their last attempts"] = []
    releases: Annotated[_Names, "up to 10 releases of those workers"] = []
    messages: Annotated[
        list[MessageCount],
        ListOf(Record(MessageCount), FAILURE_SCAN_MAX),
        "the different messages, the most frequent first",
    ] = []


class FailurePage(NamedTuple):
    """A page of failures. If a group appears on several pages, add up its counts."""

    groups: Annotated[list[FailureGroup], ListOf(Record(FailureGroup), FAILURE_SCAN_MAX)]
    after: Cursor
    seen: Annotated[Count, "number of tasks examined for this page"]


# The maximum number of messages in `QueueView.refusals`.
REFUSALS_SHOWN = 5


class QueueView(NamedTuple):
    """A queue, its settings and its counts of waiting and running tasks."""

    name: QueueName
    paused: Annotated[Flag, "true: claims skip the queue"]
    ageing_ms: Annotated[DurationMs, "waiting time that raises priority by one; 0: no ageing"]
    lease_ms: Annotated[DurationMs, "length of the queue's leases"]
    ready_high: Annotated[Count, "ready tasks of priority 200..255"]
    ready_normal: Annotated[Count, "ready tasks of priority 100..199"]
    ready_low: Annotated[Count, "ready tasks of priority 0..99"]
    scheduled: Annotated[Count, "tasks that wait for their time"]
    retrying: Annotated[Count, "tasks that wait for the delay before a retry"]
    leased: Annotated[Count, "tasks that are running"]
    dead: Annotated[Count, "dead tasks of the queue that are still kept"]
    suspended: Annotated[Count, "workflows among `scheduled` that wait for a result"] = 0
    max_waiting: Annotated[Count, "cap on waiting tasks; 0: no cap"] = 0
    lane_max_waiting: Annotated[Count, "like `max_waiting`, but for each lane (tenant)"] = 0
    oldest_ready_ms: Annotated[
        int | None,
        Maybe(Duration(0, U63)),
        "how long its oldest ready task has been ready; 0: it has none; nil: unknown",
    ] = None
    refusals: Annotated[
        list[str],
        ListOf(Text(ERROR_SIZE_MAX), REFUSALS_SHOWN),
        "why submits of all or some tasks are refused for lack of room; empty: they are not",
    ] = []


class QueuePage(NamedTuple):
    """Queues in the order of their names."""

    queues: Annotated[list[QueueView], ListOf(Record(QueueView), 1000)]
    after: Cursor


class WorkerTask(NamedTuple):
    """A task that a worker holds."""

    task_id: TaskId
    name: TaskName
    queue: QueueName
    started_wall_ms: Annotated[WallMs, "when the run started"]


class WorkerView(NamedTuple):
    """The status of a worker.

    `queues` is empty until the leader has received a claim from the worker. `tasks` lists the first
    three tasks that the worker holds.
    """

    worker_id: WorkerId
    name: Annotated[Short, "display name of the worker"]
    concurrency: Annotated[Count, "how many tasks the worker runs at once"]
    seen_ms: Annotated[DurationMs, "how long ago the worker was last in contact (cluster time)"]
    leased: Annotated[Count, "tasks that the worker holds"]
    cpu_permille: Annotated[Count, "CPU in use by the worker, 1000 for one core"]
    memory_size: Annotated[Count, "memory in use by the worker, in bytes"]
    registered_wall_ms: Annotated[WallMs, "when the worker registered"]
    queues: Annotated[list[str], ListOf(Text(200), WORKER_QUEUES_SHOWN), "its first 10 queues"] = []
    queue_count: Annotated[Count, "how many queues the worker serves"] = 0
    tasks: Annotated[list[WorkerTask], ListOf(Record(WorkerTask), WORKER_TASKS_SHOWN)] = []
    stopping: Annotated[Flag, "true: it was asked to stop, and gets no more tasks"] = False
    release: Release = ""
    retired: Annotated[Flag, "true: `taskq up` replaces it, and it only finishes its tasks"] = False
    deploy_error: Annotated[Words, "why `taskq up` could not replace it; empty: no failure"] = ""
    shutdown_timeout_ms: Annotated[
        int | None,
        Maybe(Duration(0, DURATION_MS_MAX)),
        "how long it waits for its tasks when it is stopped; nil: not reported",
    ] = None


class WorkerPage(NamedTuple):
    """Workers in the order of their ids."""

    workers: Annotated[list[WorkerView], ListOf(Record(WorkerView), 1000)]
    after: Cursor


# If a reply is lost and the request is repeated, the second reply does not count the work of the
# first attempt. The client or gateway then sets this flag. A node always sends false.
Repeated = Annotated[Flag, "true: the request was retried, so the counts may be too low"]


class Purged(NamedTuple):
    """The result of purging a queue."""

    cancelled: Annotated[Count, "how many tasks were cancelled"]
    more: Annotated[Flag, "true: the limit was reached; send the request again"]
    repeated: Repeated = False


class MemberRole(StrEnum):
    """The current role of a member, as far as the answering node knows."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    NON_VOTING = "non-voting"  # it lost its log, and has no vote until it has caught up
    LEARNER = "learner"  # it is being added, and has no vote yet
    REMOVED = "removed"  # it was removed from the cluster
    UNREACHABLE = "unreachable"
    FOUNDING = "founding"  # belongs to no cluster yet


class MemberView(NamedTuple):
    """The status of a cluster member.

    A field is nil if the answering node does not know its value. Followers know little about other
    members.
    """

    node_id: Annotated[Short, "id of the member"]
    address: Annotated[str, Text(300), '"host:port" for clients; empty: unknown']
    role: Annotated[Word, "leader, follower, candidate, non-voting or another `MemberRole`"]
    match_index: Annotated[MaybeCount, "last log entry known to match the leader's"]
    applied_index: Annotated[MaybeCount, "last log entry that the member has applied"]
    lag: Annotated[MaybeCount, "log entries that the member has yet to receive"]
    heard_ms_ago: Annotated[int | None, Maybe(Duration(0, U63)), "time since the last contact"]
    free_bytes: Annotated[MaybeCount, "free space for the member's data folder"]
    log_bytes: Annotated[MaybeCount, "bytes of the member's log"]
    state: Annotated[Words, "human-readable details; empty: nothing to report"]
    version: Annotated[str, Text(100), "version of taskq on the member; empty: unknown"] = ""
    level_min: Annotated[MaybeCount, "lowest feature level that it can run"] = None
    level_max: Annotated[MaybeCount, "highest feature level that it can run"] = None
    condition: Annotated[Word, "its problem as a code, one of `Condition`; empty: none"] = ""
    build: Annotated[Word, "compiled or pure; empty: unknown"] = ""
    behind_ms: Annotated[
        int | None, Maybe(Duration(0, U63)), "age of the oldest entry that it has yet to apply"
    ] = None


class ClockState(StrEnum):
    """How the cluster's wall time relates to the system clocks of its members.

    The values are sent on the wire, and never reused. A later version may add values.
    """

    # No problem is known.
    STEADY = ""
    # The clocks have jumped far ahead. Tasks scheduled for a date wait until the clocks are stable.
    JUMPED = "jumped"


class ClusterStatus(NamedTuple):
    """The cluster as `node_id` knows it, with the members in the order of their ids."""

    node_id: NodeId
    leader: Leader
    term: RaftTerm
    commit_index: Annotated[Count, "last log entry that the answering node knows to be committed"]
    applied_index: AppliedIndex
    cluster_id: Annotated[ClusterId, "the same for all nodes; empty while the cluster is founded"]
    elapsed_ms: Annotated[Total, "cluster time: advances while there is a leader; not Unix time"]
    members: Annotated[list[MemberView], ListOf(Record(MemberView), 100)]
    level: Annotated[Count, "the cluster's feature level"] = 0
    level_possible: Annotated[Count, "highest level that all members can run; 0: unknown"] = 0
    clock: Annotated[Word, "empty, or one of `ClockState`; only the leader knows it"] = ""
    clock_ahead_ms: Annotated[Difference, "how far the members' clocks are ahead of wall time"] = 0
    wall_set_wall_ms: Annotated[WallMs, "when wall time last jumped by over a minute; 0: never"] = 0
    wall_set_by_ms: Annotated[Difference, "size of that jump; negative: backwards"] = 0


class HistorySeries(NamedTuple):
    """The activity of one queue, with one value for each time step of a `History`.

    `waiting`, `running` and `oldest_secs` are measured at the end of each step.
    """

    queue: Annotated[Short, "the queue; empty: all together"]
    waiting: Annotated[Minutes, "tasks that waited for a worker or for their time"]
    running: Annotated[Minutes, "tasks that ran"]
    oldest_secs: Annotated[Minutes, JsonName("oldest"), "the oldest ready task's wait in seconds"]
    submitted: Annotated[Minutes, "tasks submitted during the step"]
    completed: Annotated[Minutes, "tasks completed during the step"]
    failed: Annotated[Minutes, "runs that failed during the step"]


class History(NamedTuple):
    """The activity that the answering node recorded, with one series for each requested queue.

    Time steps may be missing if the node was down or catching up.
    """

    step_ms: Annotated[DurationMs, "length of a step: a minute"]
    times: Annotated[list[int], ListOf(Time(0, WALL_MS_MAX), HISTORY_COUNT_MAX), "end of each step"]
    series: Annotated[list[HistorySeries], ListOf(Record(HistorySeries), HISTORY_QUEUE_COUNT_MAX)]


class Upgraded(NamedTuple):
    """The cluster's feature level after the request."""

    before: Annotated[Count, "the previous feature level, which may be the same"]
    level: Annotated[Count, "the cluster's feature level"]


class ChangeStage(StrEnum):
    """The stage that a membership change has reached."""

    CONNECTING = "connecting"  # the new node was not reached yet
    CATCHING_UP = "catching up"  # the new node is getting the log, and has no vote yet
    CHANGING = "changing"  # the entry is in the log, and not committed and applied yet
    DONE = "done"


class MemberChange(NamedTuple):
    """The progress of adding or removing a member."""

    node_id: Annotated[Short, "the node that is added or removed"]
    stage: Annotated[Word, "`connecting`, `catching up`, `changing` or `done`"]
    lag: Annotated[MaybeCount, "log entries that a new node has yet to receive"]
    members: Annotated[Members, '`[node id, "host:port"]` of each current member\'s Raft port']
    # `raft.peers` is the list of nodes in each member's own configuration.
    configured: Annotated[
        list[str], ListOf(Text(200), 100), "members whose `raft.peers` lists all members"
    ] = []


class Transferred(NamedTuple):
    """Confirms that another node has become the leader."""

    leader: Leader
    term: RaftTerm


class BackupBegun(NamedTuple):
    """Describes an open backup, which contains the state after the log entry `at_index`."""

    backup: Annotated[Count, "number of a backup that this connection has opened"]
    cluster_id: ClusterId
    node_id: NodeId
    server_version: Annotated[str, Text(100), "version of the node's software"]
    at_index: Annotated[Count, "index of the last log entry in the backup"]
    terms: Annotated[list[int], ListOf(Int(0, U63), 2, 2), "Raft terms of the last two log entries"]
    digest: Annotated[int, Int(0, U32), "checksum of all writes; equal for equal states"]
    record_format: Annotated[Count, "version of the records in the state"]
    member_count: Annotated[Count, "how many members the cluster has"]
    size: Annotated[Count, "approximate number of bytes that follow"]


class BackupChunk(NamedTuple):
    """One piece of a backup.

    A backup is a sequence of chunks, and each chunk is sent in one or more pieces. `more` is false
    in the last piece of a chunk. An empty chunk marks the end of the backup.
    """

    data: Annotated[bytes, Bytes(FRAME_SIZE_MAX), "packed pairs of keys and values"]
    more: Annotated[Flag, "true: the chunk continues in the next piece"]
    crc: Annotated[int, Int(0, U32), "CRC-32 of the whole chunk"]


class Stats(NamedTuple):
    """Statistics for the whole cluster.

    `states` has the current number of tasks in each state. `totals` has cumulative counts, such as
    submitted, completed, failed and removed. The number submitted always equals the sum of `states`
    plus the number removed.

    `durations` is a histogram of run times. It has one count for each bound in
    `limits.DURATION_BUCKETS_MS`, and a final count for longer runs.
    """

    states: Annotated[Counts, "name of each state in lower case -> number of tasks in it"]
    totals: Annotated[Counts, "name of a cumulative count -> its value since the cluster was made"]
    durations: Annotated[list[int], ListOf(Int(0, U63), 100), "counts of run times by bucket"]
    duration_sum_ms: Annotated[Total, "sum of all run times"]
    waiting_size: Annotated[Count, "bytes of waiting tasks"]
    finished_size: Annotated[Count, "bytes of completed, cancelled and expired tasks kept"]
    dead_size: Annotated[Count, "bytes of dead tasks kept"]
    queues: Annotated[Count, "number of queues"]
    workers: Annotated[Count, "number of workers"]
    elapsed_ms: Annotated[Total, "cluster time: advances while there is a leader; not Unix time"]
    wall_ms: Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]
    node_id: NodeId
    leader: Leader
    term: RaftTerm
    applied_index: AppliedIndex
    suspended: Annotated[Count, "workflows among the scheduled tasks that wait for a result"] = 0
    step_size: Annotated[Count, "bytes of workflows that have begun and not ended"] = 0
    kept_since_wall_ms: Annotated[WallMs, "all tasks that ended later are kept; 0: unknown"] = 0
