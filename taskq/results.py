"""What requests are answered with, as `NamedTuple`s whose fields go on the wire in order.

Times: `_wall_ms` is Unix time in milliseconds, `_ms` alone a duration. Ids are 16 bytes.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import Annotated, Any, NamedTuple

from taskq.fields import Answer, Bool, Bytes, Int, ListOf, MapOf, Maybe, Record, Text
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
    QUEUE_NAME_PATTERN,
    TERM_COUNT_MAX,
    TERM_SIZE_MAX,
    WALL_MS_MAX,
    WORKER_QUEUES_SHOWN,
    WORKER_TASKS_SHOWN,
)

U32 = (1 << 32) - 1
U63 = (1 << 63) - 1

Count = Annotated[int, Int(0, U63)]
MaybeCount = Annotated[int | None, Maybe(Int(0, U63))]
Token = Annotated[int, Int(0, U63)]
TaskId = Annotated[bytes, Bytes(16, 16)]
QueueName = Annotated[str, Text(200, 1, QUEUE_NAME_PATTERN)]
WallMs = Annotated[int, Int(0, WALL_MS_MAX)]
Difference = Annotated[int, Int(-WALL_MS_MAX, WALL_MS_MAX)]  # between two wall times
DurationMs = Annotated[int, Int(0, DURATION_MS_MAX)]
Headers = Annotated[
    dict[str, str], MapOf(Text(HEADER_SIZE_MAX, 1), Text(HEADER_SIZE_MAX), HEADER_COUNT_MAX)
]
TermMap = Annotated[dict[str, str], MapOf(Text(40, 1), Text(TERM_SIZE_MAX), TERM_COUNT_MAX)]
Words = Annotated[str, Text(ERROR_SIZE_MAX)]
Flag = Annotated[bool, Bool()]
Data = Annotated[bytes, Bytes(FRAME_SIZE_MAX)]
Cursor = Annotated[bytes | None, Maybe(Bytes(1024))]
Minutes = Annotated[list[int], ListOf(Int(0, U63), HISTORY_COUNT_MAX)]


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

State = Annotated[int, Int(1, 8)]


class Done(NamedTuple):
    """Carried out; nothing more to say."""


class HelloReply(NamedTuple):
    """The session is open. Members are `[node id, "host:port"]`, the addresses being those for
    clients; `leader` is a node id, or empty while nobody leads."""

    protocol_version: Annotated[int, Int(1, 255)]
    cluster_id: Annotated[str, Text(64)]
    node_id: Annotated[str, Text(200)]
    leader: Annotated[str, Text(200)]
    term: Count
    members: Annotated[list[list[str]], ListOf(ListOf(Text(300), 2, 2), 100)]
    server_version: Annotated[str, Text(100)]
    idle_timeout_ms: DurationMs
    frame_size_max: Count
    payload_size_max: Count
    result_size_max: Count
    max_batch_claim: Count
    requests_in_flight_max: Count


class PingReply(NamedTuple):
    """The node is there; `leader` is the node id it takes for leader, or empty. `role` and `queues`
    (a pattern of names) say what the key of Hello may do; empty if the node asks for none."""

    leader: Annotated[str, Text(200)]
    term: Count
    role: Annotated[str, Text(40)] = ""
    queues: Annotated[str, Text(200)] = ""


class Submitted(NamedTuple):
    """The task exists; the same for the first submit of an id and for every repeat."""

    task_id: TaskId


class BatchReply(NamedTuple):
    """One answer for each member of the batch, in order: `[true, reply]` or `[false, refusal]`."""

    answers: Annotated[list[list[Any]], ListOf(Answer(), BATCH_COUNT_MAX)]


class ClaimedTask(NamedTuple):
    """A task under lease. All later acts name (task_id, token)."""

    task_id: TaskId
    token: Token
    queue: QueueName
    name: Annotated[str, Text(200)]
    payload: Data
    headers: Headers
    priority: Annotated[int, Int(0, 255)]
    attempt: Count
    lease_ms: DurationMs
    timeout_ms: Annotated[int | None, Maybe(Int(1, DURATION_MS_MAX))]
    submitted_wall_ms: WallMs


class Claimed(NamedTuple):
    """Tasks claimed, at most `max_tasks` (the asked number, clamped to the broker's limit)."""

    tasks: Annotated[list[ClaimedTask], ListOf(Record(ClaimedTask), 1000)]
    max_tasks: Count


class OutcomeReply(NamedTuple):
    """The outcome was accepted; `state` is the state of the task that followed from it."""

    state: State


class Extended(NamedTuple):
    """The lease now ends `lease_ms` from the moment the command was carried out."""

    lease_ms: DurationMs
    cancel_requested: Flag


class HeartbeatReply(NamedTuple):
    """`invalid`: tokens that are no longer valid. `cancel`: tokens whose cancellation is wanted."""

    invalid: Annotated[list[int], ListOf(Int(0, U63), HEARTBEAT_TOKEN_COUNT_MAX)]
    cancel: Annotated[list[int], ListOf(Int(0, U63), HEARTBEAT_TOKEN_COUNT_MAX)]


class Registered(NamedTuple):
    """The worker is known. It is dead after `dead_after_ms` without contact."""

    lease_ms: DurationMs
    heartbeat_interval_ms: DurationMs
    dead_after_ms: DurationMs


class Deregistered(NamedTuple):
    """The worker is forgotten; `released` tasks went back to their places."""

    released: Count


class CancelReply(NamedTuple):
    """State after the command; `requested` is true while a running task has yet to stop."""

    state: State
    requested: Flag


class Attempt(NamedTuple):
    """One run of a task. `outcome`: completed, failed, timeout, lease_expired, worker_dead, ..."""

    number: Count
    worker: Annotated[str, Text(200)]
    started_wall_ms: WallMs
    ended_wall_ms: WallMs
    outcome: Annotated[str, Text(40)]
    error: Words


class TaskView(NamedTuple):
    """All that is known of a task. Wall times are 0 where the moment has not come.

    `worker` is the id of the current or last worker as hex. `reason` says why a task is dead or
    cancelled. `result` is filled only where asked for. `size` is that of the payload.
    """

    task_id: TaskId
    state: State
    queue: QueueName
    name: Annotated[str, Text(200)]
    priority: Annotated[int, Int(0, 255)]
    headers: Headers
    size: Count
    submitted_wall_ms: WallMs
    due_wall_ms: WallMs
    started_wall_ms: WallMs
    ended_wall_ms: WallMs
    attempt: Count
    retries: Count
    max_retries: Count
    lease_expiries: Count
    worker: Annotated[str, Text(200)]
    token: Token
    cancel_requested: Flag
    reason: Words
    has_result: Flag
    result: Annotated[bytes | None, Maybe(Bytes(FRAME_SIZE_MAX))]
    attempts: Annotated[list[Attempt], ListOf(Record(Attempt), 100)]


class WaitCode(StrEnum):
    """Why a task is not done yet, for programs. Codes are on the wire and never reused; a later
    version may add some."""

    NONE = ""  # it waits for nothing: it has ended, or there is no such task
    SCHEDULED = "scheduled"  # its time has not come
    RETRYING = "retrying"  # it failed, and waits for the delay before the next run
    RELEASED = "released"  # its worker gave it back, and wants it to wait
    UNKNOWN_NAME = "unknown_name"  # the workers that got it know no task of its name
    PAUSED = "paused"  # its queue is paused
    NO_WORKER = "no_worker"  # no worker serves its queue
    QUEUED = "queued"  # others are before it, or no worker has asked yet
    RUNNING = "running"  # a worker has it
    DISK_FULL = "disk_full"  # as `queued`; large results are refused, so workers stay busy
    NO_LEADER = "no_leader"  # nobody leads: nothing is handed out
    BLOCKED = "blocked"  # its name or lane is blocked
    LANE_FULL = "lane_full"  # as many tasks of its lane run as may
    LIMIT_FULL = "limit_full"  # as many tasks of one of its limits run as may
    RATE_USED = "rate_used"  # as many have started in that limit's period as may
    LIMIT_CLOSED = "limit_closed"  # that limit was closed for a time
    KEY_HELD = "key_held"  # an earlier task with its unique key has not ended
    RESERVED = (
        "reserved"  # the last room in its lane or limit is kept for a task that was overtaken
    )


class Cause(NamedTuple):
    """Why a task waits, or the next task of a queue. `code` is one of `WaitCode`; the fields that
    do not belong to it hold their defaults.

    `ready`, `workers` and `busy` are about the queue: its ready tasks, the workers that serve it,
    and how many of them have no room (nil: too many to look at). `ahead`: ready tasks that are
    claimed before this one, at least so many if `more_ahead`. `unheard`: there are workers that
    have not said yet which queues they serve, as after a change of the leader.
    """

    code: Annotated[str, Text(40)]
    queue: Annotated[str, Text(200)] = ""
    since_wall_ms: WallMs = 0
    until_wall_ms: WallMs = 0
    ready: Count = 0
    ahead: MaybeCount = None
    more_ahead: Flag = False
    workers: Count = 0
    busy: MaybeCount = None
    unheard: Flag = False
    worker: Annotated[str, Text(200)] = ""
    worker_name: Annotated[str, Text(200)] = ""
    unknown_releases: Count = 0
    error: Words = ""
    held_by: Words = ""
    used: Count = 0
    allowed: Count = 0
    period_ms: DurationMs = 0
    note: Words = ""
    deadlock: Flag = False


class Explained(NamedTuple):
    """Why tasks or queues wait, in the order of the question. `wall_ms` is now, for the cluster."""

    causes: Annotated[list[Cause], ListOf(Record(Cause), 100)]
    wall_ms: WallMs


class TaskDetails(NamedTuple):
    """A task, and why it waits: one record each. `payload` is the beginning of its payload, nil if
    none was asked for, if the task has ended (dead ones keep theirs), or if `payload_hidden`: the
    task has the header `taskq-hide-args`."""

    tasks: Annotated[list[TaskView], ListOf(Record(TaskView), 1, 1)]
    causes: Annotated[list[Cause], ListOf(Record(Cause), 1, 1)]
    wall_ms: WallMs
    payload: Annotated[bytes | None, Maybe(Bytes(FRAME_SIZE_MAX))] = None
    payload_hidden: Flag = False
    terms: TermMap = {}  # noqa: RUF012  # never changed


class FoundTasks(NamedTuple):
    """Ids as they were asked for, in order; `more`: there may be others."""

    task_ids: Annotated[list[bytes], ListOf(Bytes(16, 16), 10)]
    more: Flag


class TaskPage(NamedTuple):
    """A page of a listing; `after` starts the next one, nil at the end."""

    tasks: Annotated[list[TaskView], ListOf(Record(TaskView), 1000)]
    after: Cursor


class FailureGroup(NamedTuple):
    """Tasks of one name that failed alike: with the same `error` (type of the exception) and the
    same `message` (of its last line; numbers, ids and addresses are `#`). `dead` of them failed for
    good, `retrying` are tried again. `task_id` is the one that failed last."""

    name: Annotated[str, Text(200)]
    error: Words
    message: Words
    dead: Count
    retrying: Count
    first_wall_ms: WallMs
    last_wall_ms: WallMs
    task_id: TaskId


class FailurePage(NamedTuple):
    """The groups of some failures; `after` goes on with others, nil at the end. The same group may
    be on several pages: add them up. `seen`: tasks that were looked at for this page."""

    groups: Annotated[list[FailureGroup], ListOf(Record(FailureGroup), FAILURE_SCAN_MAX)]
    after: Cursor
    seen: Count


class QueueView(NamedTuple):
    """A queue, its settings and its counts of waiting and running tasks."""

    name: QueueName
    paused: Flag
    ageing_ms: DurationMs
    lease_ms: DurationMs
    ready_high: Count
    ready_normal: Count
    ready_low: Count
    scheduled: Count
    retrying: Count
    leased: Count
    dead: Count


class QueuePage(NamedTuple):
    """Queues in the order of their names."""

    queues: Annotated[list[QueueView], ListOf(Record(QueueView), 1000)]
    after: Cursor


class WorkerTask(NamedTuple):
    """A task that a worker holds."""

    task_id: TaskId
    name: Annotated[str, Text(200)]
    queue: QueueName
    started_wall_ms: WallMs


class WorkerView(NamedTuple):
    """A worker; `seen_ms` is how long ago (cluster time) it was last in contact. `queues` are the
    first of the `queue_count` that it serves, none until the leader has heard it claim; `tasks` the
    first of the `leased` ones."""

    worker_id: TaskId
    name: Annotated[str, Text(200)]
    concurrency: Count
    seen_ms: DurationMs
    leased: Count
    cpu_permille: Count
    memory_size: Count
    registered_wall_ms: WallMs
    queues: Annotated[list[str], ListOf(Text(200), WORKER_QUEUES_SHOWN)] = []  # noqa: RUF012
    queue_count: Count = 0
    tasks: Annotated[list[WorkerTask], ListOf(Record(WorkerTask), WORKER_TASKS_SHOWN)] = []  # noqa: RUF012


class WorkerPage(NamedTuple):
    """Workers in the order of their ids."""

    workers: Annotated[list[WorkerView], ListOf(Record(WorkerView), 1000)]
    after: Cursor


class Purged(NamedTuple):
    """So many tasks were `cancelled`; `more` says that the limit stopped it: send again."""

    cancelled: Count
    more: Flag


class MemberRole(StrEnum):
    """What a member does just now, as the node that is asked knows it."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    NON_VOTING = "non-voting"  # it lost its log, and has no vote until it has caught up
    LEARNER = "learner"  # it is being added, and has no vote yet
    REMOVED = "removed"  # it was removed from the cluster
    UNREACHABLE = "unreachable"
    FOUNDING = "founding"  # belongs to no cluster yet


class MemberView(NamedTuple):
    """A member of the cluster. What the answering node does not know is nil: a follower knows
    little of the others. `role` is one of `MemberRole`; `state` says more, for people, and
    `condition` the same for programs: empty, or one of `Condition`. `level_min` and `level_max` are
    the feature levels that its `version` runs. `build` is "compiled" or "pure"."""

    node_id: Annotated[str, Text(200)]
    address: Annotated[str, Text(300)]
    role: Annotated[str, Text(40)]
    match_index: MaybeCount
    applied_index: MaybeCount
    lag: MaybeCount
    heard_ms_ago: MaybeCount
    free_bytes: MaybeCount
    log_bytes: MaybeCount
    state: Words
    version: Annotated[str, Text(100)] = ""
    level_min: MaybeCount = None
    level_max: MaybeCount = None
    condition: Annotated[str, Text(40)] = ""
    build: Annotated[str, Text(40)] = ""


class ClockState(StrEnum):
    """How the cluster's wall time and its members' clocks stand to each other, for programs. Codes
    are on the wire and never reused; a later version may add some."""

    STEADY = ""  # nothing that is known
    JUMPED = "jumped"  # the clocks are far ahead: tasks for a date wait until they have run evenly
    AHEAD = "ahead"  # the wall time is ahead of the clocks, and level 1 does not let it go back


class ClusterStatus(NamedTuple):
    """The cluster as `node_id` knows it. `leader` is empty where it knows of none; `cluster_id` is
    empty while the cluster is being founded. `level` is its feature level, `level_possible` the
    highest that all members can run, 0 where the answering node has not heard from one of them.
    `clock` is empty or one of `ClockState`, known to the leader alone. The last two say when the
    cluster's wall time was last set by more than an outage of a minute, and by how much."""

    node_id: Annotated[str, Text(200)]
    leader: Annotated[str, Text(200)]
    term: Count
    commit_index: Count
    applied_index: Count
    cluster_id: Annotated[str, Text(64)]
    elapsed_ms: Count
    members: Annotated[list[MemberView], ListOf(Record(MemberView), 100)]
    level: Count = 0
    level_possible: Count = 0
    clock: Annotated[str, Text(40)] = ""
    clock_ahead_ms: Difference = 0
    wall_set_wall_ms: WallMs = 0
    wall_set_by_ms: Difference = 0


class HistorySeries(NamedTuple):
    """A queue in each of the minutes of a `History` (empty: all queues together). `waiting`,
    `running` and `oldest_secs` (how long the oldest ready task had waited) at its end; `submitted`,
    `completed` and `failed` (runs) during it."""

    queue: Annotated[str, Text(200)]
    waiting: Minutes
    running: Minutes
    oldest_secs: Minutes
    submitted: Minutes
    completed: Minutes
    failed: Minutes


class History(NamedTuple):
    """What went on, as the answering node recorded it: numbers for each `step_ms` that ended at one
    of `times`. Times may be missing: the node was down, or caught up with others."""

    step_ms: DurationMs
    times: Annotated[list[int], ListOf(Int(0, WALL_MS_MAX), HISTORY_COUNT_MAX)]
    series: Annotated[list[HistorySeries], ListOf(Record(HistorySeries), HISTORY_QUEUE_COUNT_MAX)]


class Upgraded(NamedTuple):
    """The cluster's feature level is `level`; it was `before`, maybe the same."""

    before: Count
    level: Count


class ChangeStage(StrEnum):
    """How far a change of the members is."""

    CONNECTING = "connecting"  # the new node was not reached yet
    CATCHING_UP = "catching up"  # the new node is getting the log, and has no vote yet
    CHANGING = "changing"  # the entry is in the log, and not committed and applied yet
    DONE = "done"


class MemberChange(NamedTuple):
    """How far the adding or removing of `node_id` is: `stage` is one of `ChangeStage`. `lag`: the
    entries that a node which catches up still lacks. `members`: those that are in force, as
    `[node id, "host:port" of the Raft port]`."""

    node_id: Annotated[str, Text(200)]
    stage: Annotated[str, Text(40)]
    lag: MaybeCount
    members: Annotated[list[list[str]], ListOf(ListOf(Text(300), 2, 2), 100)]


class Transferred(NamedTuple):
    """Another node leads: `leader`, in `term`."""

    leader: Annotated[str, Text(200)]
    term: Count


class BackupBegun(NamedTuple):
    """A state is open to be read under the number `backup`: that after entry `at_index` of cluster
    `cluster_id`, whose terms (and the one before it) are `terms`. `digest` is that of all that the
    entries wrote; `record_format` the version of the records; `size` about how many bytes follow.
    """

    backup: Count
    cluster_id: Annotated[str, Text(64)]
    node_id: Annotated[str, Text(200)]
    server_version: Annotated[str, Text(100)]
    at_index: Count
    terms: Annotated[list[int], ListOf(Int(0, U63), 2, 2)]
    digest: Annotated[int, Int(0, U32)]
    record_format: Count
    member_count: Count
    size: Count


class BackupChunk(NamedTuple):
    """A piece of the state: pairs of keys and values. Pieces make a chunk, up to the first whose
    `more` is false; `crc` is the CRC-32 of that chunk. An empty chunk is the end."""

    data: Data
    more: Flag
    crc: Annotated[int, Int(0, U32)]


class Stats(NamedTuple):
    """Counts over the whole cluster.

    `states` maps the name of each state to the number of tasks in it; `totals` maps cumulative
    counts (submitted, completed, failed, removed, ...). submitted = sum(states) + removed, always.
    `durations` are the counts of run times by bucket (`limits.DURATION_BUCKETS_MS`, then the rest).
    """

    states: Annotated[dict[str, int], MapOf(Text(40), Int(0, U63), 100)]
    totals: Annotated[dict[str, int], MapOf(Text(40), Int(0, U63), 100)]
    durations: Annotated[list[int], ListOf(Int(0, U63), 100)]
    duration_sum_ms: Count
    waiting_size: Count
    finished_size: Count
    dead_size: Count
    queues: Count
    workers: Count
    elapsed_ms: Count
    wall_ms: WallMs
    node_id: Annotated[str, Text(200)]
    leader: Annotated[str, Text(200)]
    term: Count
    applied_index: Count
