"""Declares the core requests of the protocol, for sessions, tasks, queues and the cluster.

Each message is a `NamedTuple`, which is immutable, cheap to create, and directly serializable. Its
fields are sent as an array, in the order of their declaration. Trailing fields with defaults may be
omitted. In the descriptions of fields, "nil" is msgpack's name for None.

`@message` declares a message's code, its reply, and who may send it. `@route` declares a REST
endpoint (see `registry.py`). Codes are never reused. The handlers of commands and queries are in
`taskq/machine`, and the server handles session messages itself.

These arguments of `@message` are less obvious:

- `weight`: an estimate of a command's work. Acting on one task has a weight of 1.
- `since`: the feature level that the message requires.
- `scope`: how the message is authorized if the API key is restricted to certain queues.
- `member`: the class of each successful answer in a `BatchReply`.
- `field_count`: the message's original number of fields, if more were added later.
"""

from typing import Annotated, NamedTuple

from taskq import limits
from taskq.fields import (
    Duration,
    Id,
    Int,
    JsonName,
    ListOf,
    MapOf,
    Maybe,
    Payload,
    Record,
    Text,
    Time,
)
from taskq.levels import LEVEL_LIMIT
from taskq.registry import By, Role, Sort, Way, count_of, message, route
from taskq.results import (
    NAME,
    U63,
    BackupBegun,
    BackupChunk,
    BatchReply,
    CancelReply,
    Claimed,
    ClusterStatus,
    Count,
    Cursor,
    Deregistered,
    Done,
    DurationMs,
    Explained,
    Extended,
    FailurePage,
    Flag,
    FoundTasks,
    Headers,
    HeartbeatReply,
    HelloReply,
    History,
    MaybeData,
    MaybeDuration,
    MemberChange,
    OfState,
    OutcomeReply,
    PingReply,
    Priority,
    Purged,
    QueueName,
    QueuePage,
    Registered,
    Short,
    Stats,
    Submitted,
    TaskDetails,
    TaskId,
    TaskName,
    TaskPage,
    TaskView,
    Timeout,
    Token,
    Tokens,
    Transferred,
    UnknownTasks,
    Upgraded,
    WallMs,
    WorkerId,
    WorkerPage,
)

PROTOCOL_VERSION = 1

TaskIds = Annotated[list[bytes], ListOf(Id(), limits.BATCH_COUNT_MAX, 1), "ids of the tasks"]
Lease = Annotated[int | None, Maybe(Duration(limits.LEASE_MS_MIN, limits.LEASE_MS_MAX))]
Wait = Annotated[int, Duration(0, limits.WAIT_MS_MAX)]
Number = Annotated[int, Int(1, U63)]
Error = Annotated[str, Text(limits.FRAME_SIZE_MAX), "error text; at most 64 KiB are kept"]
ListLimit = Annotated[int, Int(1, limits.LIST_LIMIT_MAX), "maximum number of entries"]
MaybeQueue = Annotated[str | None, Maybe(NAME), "only those of this queue; nil: of all queues"]
MaybeName = Annotated[str | None, Maybe(Text(limits.TASK_NAME_SIZE_MAX))]
Stale = Annotated[Flag, "true: any node answers from its own state, which may lag behind"]
Unanswered = Annotated[Number, "lowest claim number whose answer the worker has not seen"]

# The fields of a new task.
RepeatId = Annotated[bytes | None, Maybe(Id(repeatable=True))]
NewId = Annotated[RepeatId, JsonName("task_id"), "a UUIDv7 for the task; nil: the node makes one"]
Target = Annotated[QueueName, "name of the queue; a submit creates it if it is missing"]
NewPayload = Annotated[bytes, Payload(limits.FRAME_SIZE_MAX), "data for the worker"]
Delay = Annotated[DurationMs, "delay before the task may start, in cluster time"]
RunAt = Annotated[
    int | None,
    Maybe(Time(0, limits.WALL_MS_MAX)),
    JsonName("run_at"),
    "earliest start time; nil: now",
]
Ttl = Annotated[MaybeDuration, "expires after waiting this long from its due time; nil: never"]
Retries = Annotated[int, Int(0, limits.RETRIES_MAX), "retries after the first run"]
Backoff = Annotated[DurationMs, "delay before the first retry; doubles with each further one"]
BackoffMax = Annotated[DurationMs, "longest delay before a retry"]
KeepResult = Annotated[Flag, "false: the result is dropped at completion"]


# --- sessions ------------------------------------------------------------------------------------

# A client marks a connection as expendable by starting `Hello.client` with this prefix. A node at
# its connection limit may close such a connection to admit a new one.
SPARE_PREFIX = "(spare) "


@message(0x01, Sort.SESSION, reply=HelloReply)
class Hello(NamedTuple):
    """The first frame of every connection."""

    versions: Annotated[list[int], ListOf(Int(1, 255), 16, 1), "protocol versions of the client"]
    client: Annotated[Short, "name and version of the client, for logs"] = ""
    key: Annotated[str | None, Maybe(Text(500)), "the API key; nil for none"] = None


@message(0x02, Sort.SESSION, reply=PingReply, scope=By.ANSWER)
class Ping(NamedTuple):
    """Keeps the connection open. Send it after being idle for a third of the idle timeout."""


@message(0x03, Sort.SESSION, reply=Done, scope=By.ANSWER)
class Withdraw(NamedTuple):
    """Cancels a waiting request on this connection.

    The cancelled request is refused with DEADLINE_EXCEEDED, unless its reply is already on the way.
    """

    request_id: Annotated[Number, "id of a request with `wait_ms`"]


# --- tasks ---------------------------------------------------------------------------------------


@route("POST /v1/queues/{queue}/tasks", "Submit a task, or up to 1000 as `tasks`", Way.SUBMIT)
@message(0x10, Sort.COMMAND, role=Role.PRODUCER, reply=Submitted, scope=By.QUEUE, weight=1)
class SubmitTask(NamedTuple):
    """Adds a task to a queue.

    Repeating the request with the same `id` returns the same reply, and creates no second task.
    Without an `id`, every request creates a task.

    Give at most one of `delay_ms` and `run_at_wall_ms`. `ttl_ms` counts only while the task is not
    running. The delay before retry n is `backoff_ms` * 2^(n-1), at most `backoff_max_ms`, +-20 %.
    """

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


@message(
    0x11,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=BatchReply,
    member=Submitted,
    scope=By.QUEUE,
    weight=count_of("tasks"),
)
class SubmitTasks(NamedTuple):
    """Submits several tasks. The reply has one answer for each task, in the same order."""

    tasks: Annotated[list[SubmitTask], ListOf(Record(SubmitTask), limits.BATCH_COUNT_MAX, 1)]


@route("POST /v1/queues/{queue}/claims", "Take the next tasks of a queue under a lease", Way.CLAIM)
@message(
    0x12,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Claimed,
    scope=By.QUEUES,
    weight=lambda command: min(command.max_tasks, limits.CLAIM_COUNT_MAX),
)
class ClaimTask(NamedTuple):
    """Takes the next ready tasks of the queues under a lease.

    If a reply is lost, the worker repeats the claim with the same `claim_number`. It then gets the
    same tasks, except for any whose leases have ended. The cluster remembers a claim for this
    purpose until the worker sends a `lowest_unanswered` above the claim's number.
    """

    worker_id: WorkerId
    claim_number: Annotated[Number, "grows by one with each new claim of this worker"]
    lowest_unanswered: Unanswered
    queues: Annotated[list[str], ListOf(NAME, limits.CLAIM_QUEUE_COUNT_MAX, 1), "tried in order"]
    max_tasks: Annotated[Number, "maximum number of tasks to claim"] = 1
    wait_ms: Annotated[Wait, "how long to wait for a task to become ready"] = 0
    lease_ms: Annotated[Lease, "length of the lease; nil: that of the queue"] = None


@route(
    "POST /v1/claims/{claim}/complete", "Complete a run", Way.LEASE, ok=True, error="", retry=True
)
@route("POST /v1/claims/{claim}/fail", "Fail a run", Way.LEASE, ok=False, result=None)
@message(0x13, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, scope=By.TASK, weight=1)
class TaskResult(NamedTuple):
    """Ends a run as completed or failed."""

    task_id: TaskId
    token: Token
    ok: Annotated[Flag, "true: completed; false: failed"]
    result: Annotated[MaybeData, "result of a completed task; nil: none"] = None
    error: Error = ""
    retry: Annotated[Flag, "false: a failure makes the task dead without another try"] = True


@route("POST /v1/outcomes", "End many runs")
@message(
    0x14,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=BatchReply,
    member=OutcomeReply,
    scope=By.TASK,
    weight=count_of("outcomes"),
)
class TaskResults(NamedTuple):
    """Ends several runs. The reply has one answer for each run, in the same order."""

    outcomes: Annotated[list[TaskResult], ListOf(Record(TaskResult), limits.BATCH_COUNT_MAX, 1)]


@message(0x15, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, scope=By.TASK, weight=1)
class Ack(NamedTuple):
    """Completes a task without a result."""

    task_id: TaskId
    token: Token


@route("POST /v1/claims/{claim}/release", "Release a task", Way.LEASE)
@message(0x16, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, scope=By.TASK, weight=1)
class Nack(NamedTuple):
    """Releases a claimed task. The task keeps its place in the queue, and does not use up a retry.

    A worker sets `unknown_task` if it has no function for the task. The first such release delays
    the task by `delay_ms`, or by 1 s if that is 0. Each further one doubles the delay, up to 64 s.
    The tenth makes the task dead, with the reason `UNKNOWN_TASK`.

    Without `unknown_task`, a task with the term `at_most_once` becomes dead; see `RunAgain`.
    """

    task_id: TaskId
    token: Token
    delay_ms: Annotated[DurationMs, "how long the task waits first (cluster time)"] = 0
    unknown_task: Annotated[Flag, "true: the worker knows no task of this name"] = False


@message(0x78, Sort.COMMAND, role=Role.WORKER, reply=OutcomeReply, since=6, scope=By.TASK, weight=1)
class RunAgain(NamedTuple):
    """Releases a claimed task as `Nack` does, but also lets a task with `at_most_once` run again.

    Send it only if the run never began, or if the task's function has asked for another run.
    """

    task_id: TaskId
    token: Token
    delay_ms: Annotated[DurationMs, "how long the task waits first (cluster time)"] = 0


@route("POST /v1/claims/{claim}/extend", "Extend a lease", Way.LEASE)
@message(0x17, Sort.COMMAND, role=Role.WORKER, reply=Extended, scope=By.TASK, weight=1)
class ExtendLease(NamedTuple):
    """Extends a lease under the same token, but never past the task's timeout."""

    task_id: TaskId
    token: Token
    lease_ms: Annotated[Lease, "new length of the lease, from now; nil: as in the claim"] = None


@route("POST /v1/workers/{worker_id}/heartbeat", "Extend the leases of a worker")
@message(
    0x18,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=HeartbeatReply,
    scope=By.WORKER,
    # Extending a lease only changes memory, so eight leases count as the work of one task.
    weight=lambda command: 1 + len(command.tokens) // 8,
)
class Heartbeat(NamedTuple):
    """Reports that the worker is alive, and extends exactly the leases of `tokens`."""

    worker_id: WorkerId
    tokens: Annotated[Tokens, "the tokens that the worker holds"]
    lowest_unanswered: Unanswered = 1
    cpu_permille: Annotated[int, Int(0, 1_000_000), "CPU in use; 1000 is one core"] = 0
    memory_size: Annotated[Count, "memory in use by the worker, in bytes"] = 0


@route("PUT /v1/workers/{worker_id}", "Register a worker")
@message(0x19, Sort.COMMAND, role=Role.WORKER, reply=Registered, scope=By.WORKER, weight=1)
class RegisterWorker(NamedTuple):
    """Registers a worker."""

    worker_id: WorkerId
    name: Annotated[str, Text(limits.WORKER_NAME_SIZE_MAX), "display name of the worker"] = ""
    concurrency: Annotated[int, Int(1, 100_000), "how many tasks the worker runs at once"] = 1
    heartbeat_interval_ms: Annotated[
        int, Duration(100, 3_600_000), "time between two heartbeats"
    ] = limits.HEARTBEAT_INTERVAL_MS_DEFAULT


@route("DELETE /v1/workers/{worker_id}", "Deregister a worker")
@message(
    0x1A,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Deregistered,
    scope=By.WORKER,
    weight=limits.ADVANCE_LIMIT,
)
class DeregisterWorker(NamedTuple):
    """Removes a worker, and releases its tasks as `Nack` does.

    The worker's waiting claims get empty replies. It must not send another claim afterwards.
    """

    worker_id: WorkerId


@message(0x76, Sort.COMMAND, role=Role.WORKER, reply=Done, scope=By.WORKER, since=6, weight=1)
class ReportDeploy(NamedTuple):
    """Reports the part that a worker of `taskq up` has in a deploy, and replaces its last report.

    The report is kept with the worker's registration. It is ignored if the worker is unknown.
    """

    worker_id: WorkerId
    node_id: Annotated[
        str, Text(200), "the node on the worker's machine; empty: one machine runs all nodes"
    ] = ""
    retired: Annotated[Flag, "true: it only finishes its tasks, because it is replaced"] = False
    deploy_error: Annotated[
        str, Text(limits.DEPLOY_ERROR_SIZE_MAX), "why its replacement did not start; empty: none"
    ] = ""


@route("POST /v1/tasks/{task_id}/cancel", "Cancel a task")
@message(0x1B, Sort.COMMAND, role=Role.PRODUCER, reply=CancelReply, scope=By.TASK, weight=1)
class CancelTask(NamedTuple):
    """Cancels a waiting task at once, or asks a running one to stop."""

    task_id: TaskId
    force: Annotated[Flag, "true: a running task loses its token and is cancelled at once"] = False


# --- queries -------------------------------------------------------------------------------------


@route("GET /v1/tasks/{task_id}", "Show a task, or wait for its end")
@message(0x20, Sort.READ, role=Role.PRODUCER, reply=TaskView, scope=By.TASK)
class QueryStatus(NamedTuple):
    """Returns the status of a task, optionally after waiting for the task to end."""

    task_id: TaskId
    wait_ms: Annotated[Wait, "how long to wait for the task to end"] = 0
    with_result: Annotated[Flag, "true: include the result, if one is kept"] = True
    stale: Stale = False


@route("GET /v1/stats", "Show the counts of the whole cluster")
@message(0x21, Sort.READ, role=Role.PRODUCER, reply=Stats, scope=By.ANSWER)
class GetStats(NamedTuple):
    """Returns statistics for the whole cluster."""

    stale: Stale = False


@route("GET /v1/tasks", "List tasks by id")
@message(
    0x22, Sort.READ, role=Role.PRODUCER, reply=TaskPage, field_count=5, scope=By.QUEUE, listing=True
)
class ListTasks(NamedTuple):
    """Lists tasks in the order of their ids.

    The cost depends on the number of tasks found, rather than on the number stored.
    """

    queue: MaybeQueue = None
    state: OfState = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False
    name: Annotated[MaybeName, "only tasks of this name"] = None
    newest: Annotated[Flag, "true: greatest ids first; for UUIDv7 these are the newest"] = False


@route("GET /v1/workers", "List workers")
@message(0x23, Sort.READ, role=Role.PRODUCER, reply=WorkerPage, scope=By.ANSWER, listing=True)
class ListWorkers(NamedTuple):
    """Lists workers in the order of their ids."""

    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False


@route("GET /v1/causes/tasks", "Show why tasks wait")
@message(
    0x24, Sort.READ, role=Role.PRODUCER, reply=Explained, scope=By.ANSWER, listing=True, since=2
)
class ExplainTasks(NamedTuple):
    """Returns why each task is waiting. It is cheap enough to poll for a page of tasks."""

    task_ids: Annotated[list[bytes], ListOf(Id(), limits.EXPLAIN_COUNT_MAX, 1), "up to 100 tasks"]
    stale: Stale = False


@route("GET /v1/causes/queues", "Show why queues wait")
@message(
    0x25, Sort.READ, role=Role.PRODUCER, reply=Explained, scope=By.ANSWER, listing=True, since=2
)
class ExplainQueues(NamedTuple):
    """Returns why the next task of each queue is waiting."""

    queues: Annotated[list[str], ListOf(NAME, limits.EXPLAIN_COUNT_MAX, 1), "up to 100 queues"]
    stale: Stale = False


@message(0x77, Sort.READ, role=Role.PRODUCER, reply=UnknownTasks, scope=By.ANSWER, listing=True)
class ListUnknownTasks(NamedTuple):
    """Counts the tasks that wait because the workers that claimed them do not know them.

    The query examines the 1,000 tasks that were returned last, and the 1,000 delayed tasks that are
    due first. It leaves out those whose function a worker of a later deploy provides.
    """

    stale: Stale = False


# The most payload bytes that `DescribeTask` returns. The other half of the reply's frame is left
# for the task's headers and its history of runs.
DESCRIBED_SIZE_MAX = limits.FRAME_SIZE_MAX // 2


@route("GET /v1/tasks/{task_id}/details", "Show why a task waits")
@message(0x26, Sort.READ, role=Role.PRODUCER, reply=TaskDetails, scope=By.TASK)
class DescribeTask(NamedTuple):
    """Returns a task's status, the reason why it is waiting, and the beginning of its payload.

    It costs more than `QueryStatus`, and does not return the result.
    """

    task_id: TaskId
    payload_size_max: Annotated[int, Int(0, DESCRIBED_SIZE_MAX), "maximum bytes to return"] = 0
    stale: Stale = False


@route("GET /v1/ids", "Find tasks whose ids lie between two")
@message(0x27, Sort.READ, role=Role.PRODUCER, reply=FoundTasks, scope=By.ANSWER, listing=True)
class FindTasks(NamedTuple):
    """Returns the task ids in an inclusive range. Clients use it to resolve a shortened id."""

    first: Annotated[TaskId, "the lowest id"]
    last: Annotated[TaskId, "the highest id"]
    stale: Stale = False


# --- queues --------------------------------------------------------------------------------------


@route("GET /v1/queues", "List queues by name")
@message(0x30, Sort.READ, role=Role.PRODUCER, reply=QueuePage, scope=By.ANSWER, listing=True)
class ListQueues(NamedTuple):
    """Lists queues in the order of their names."""

    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False


Ageing = Annotated[DurationMs, "waiting time that raises priority by one; 0: no ageing"]
OwnLease = Annotated[Lease, "length of leases of this queue; nil: that of the broker"]
Cap = Annotated[int | None, Maybe(Int(0, 1_000_000_000))]


@message(0x31, Sort.COMMAND, role=Role.ADMIN, reply=Done, scope=By.QUEUE, weight=1)
class CreateQueue(NamedTuple):
    """Creates a queue.

    If the queue exists with the same settings, the request succeeds. If its settings differ, the
    request is refused with `ALREADY_EXISTS`.
    """

    queue: QueueName
    ageing_ms: Ageing = 0
    lease_ms: OwnLease = None


@route("PUT /v1/queues/{queue}", "Create a queue, or change its caps")
@message(0x57, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=4, scope=By.QUEUE, weight=1)
class PutQueue(NamedTuple):
    """Creates a queue, or changes its caps on waiting tasks.

    A submit that would exceed a cap is refused with `QUEUE_FULL`. An attempt to change `ageing_ms`
    or `lease_ms` of an existing queue is refused with `ALREADY_EXISTS`.
    """

    queue: QueueName
    ageing_ms: Ageing = 0
    lease_ms: OwnLease = None
    max_waiting: Annotated[Cap, "cap on waiting tasks; 0: no cap; nil: unchanged"] = None
    lane_max_waiting: Annotated[Cap, "like `max_waiting`, but for each lane (tenant)"] = None


def plainest(command: PutQueue) -> CreateQueue | PutQueue:
    """Converts a command without caps to `CreateQueue`, which also compares default settings."""
    if command.max_waiting is None and command.lane_max_waiting is None:
        return CreateQueue(command.queue, command.ageing_ms, command.lease_ms)
    return command


@route("POST /v1/queues/{queue}/pause", "Pause a queue")
@message(0x32, Sort.COMMAND, role=Role.ADMIN, reply=Done, scope=By.QUEUE, weight=1)
class PauseQueue(NamedTuple):
    """Pauses a queue, so that workers cannot claim its tasks. Running tasks continue."""

    queue: QueueName


@route("POST /v1/queues/{queue}/resume", "Resume a queue")
@message(0x33, Sort.COMMAND, role=Role.ADMIN, reply=Done, scope=By.QUEUE, weight=1)
class ResumeQueue(NamedTuple):
    """Resumes a paused queue, so that workers can claim its tasks again."""

    queue: QueueName


@route("POST /v1/queues/{queue}/purge", "Cancel the waiting tasks of a queue")
@message(
    0x34,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Purged,
    scope=By.QUEUE,
    weight=lambda command: command.limit,
)
class PurgeQueue(NamedTuple):
    """Cancels the waiting and scheduled tasks of a queue. Running tasks are not affected.

    Repeat the request as long as `more` is true in the reply.
    """

    queue: QueueName
    limit: Annotated[int, Int(1, limits.BATCH_COUNT_MAX), "maximum number to cancel"] = (
        limits.BATCH_COUNT_MAX
    )


@route("DELETE /v1/queues/{queue}", "Delete an empty queue")
@message(0x35, Sort.COMMAND, role=Role.ADMIN, reply=Done, scope=By.QUEUE, weight=1)
class DeleteQueue(NamedTuple):
    """Deletes an empty queue.

    The request is refused with `WRONG_STATE` if the queue has waiting, running or dead tasks. Other
    ended tasks are kept until their retention period is over. A later submit creates the queue
    again, with default settings.
    """

    queue: QueueName


# --- dead letters --------------------------------------------------------------------------------


@route("GET /v1/dead", "List dead tasks, the oldest first")
@message(0x40, Sort.READ, role=Role.PRODUCER, reply=TaskPage, scope=By.QUEUE, listing=True)
class ListDead(NamedTuple):
    """Lists dead tasks in the order in which they died."""

    queue: MaybeQueue = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False


@route("POST /v1/tasks/{task_id}/redrive", "Run a dead task again", Way.ONE_OF_MANY)
@route("POST /v1/dead/redrive", "Run dead tasks again")
@message(
    0x41,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=BatchReply,
    member=Done,
    scope=By.TASK,
    weight=count_of("task_ids"),
)
class RedriveDead(NamedTuple):
    """Makes dead tasks ready again. They keep their ids and history, and their counters reset.

    From feature level 7 on, a child is refused if its workflow has handled its failure, or has run
    its undos. ActOnTasks with its id redrives it anyway.
    """

    task_ids: TaskIds


@route("DELETE /v1/tasks/{task_id}", "Delete a dead task", Way.ONE_OF_MANY)
@route("POST /v1/dead/delete", "Delete dead tasks")
@message(
    0x42,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=BatchReply,
    member=Done,
    scope=By.TASK,
    weight=count_of("task_ids"),
)
class DeleteDead(NamedTuple):
    """Deletes dead tasks. From feature level 7 on, a workflow's descendants are deleted too."""

    task_ids: TaskIds


# --- cluster administration ----------------------------------------------------------------------


@route("GET /v1/cluster", "Show members and leader")
@message(0x50, Sort.CLUSTER, role=Role.PRODUCER, reply=ClusterStatus, scope=By.ANSWER)
class GetCluster(NamedTuple):
    """Returns the cluster's members, its leader, and the replication progress of each member.

    By default the leader answers, because it has the most information. With `stale`, the connected
    node answers, even if there is no leader.
    """

    stale: Stale = False


@route("GET /v1/history", "Show the last hours of queues")
@message(0x54, Sort.CLUSTER, role=Role.PRODUCER, reply=History, scope=By.ANSWER, listing=True)
class GetHistory(NamedTuple):
    """Returns the activity of queues during the last hours, in steps of one minute.

    Each node records its own history. The leader answers unless `stale` is set. Only the 200
    busiest queues of each minute are recorded, and the others show zeros for that minute.
    """

    queues: Annotated[list[str], ListOf(NAME, limits.HISTORY_QUEUE_COUNT_MAX), "empty: all"] = []
    since_wall_ms: Annotated[WallMs, "only steps that ended after this time; 0: all"] = 0
    stale: Stale = False


@route("POST /v1/cluster/transfer", "Transfer leadership")
@message(0x51, Sort.CLUSTER, role=Role.ADMIN, reply=Transferred, scope=By.DENY)
class TransferLeadership(NamedTuple):
    """Transfers leadership to a voting member, by default the fittest one.

    The reply is sent once another node leads. No data is lost, and no request fails.
    """

    target: Annotated[Short, "node id of the member that is to lead; empty: any"] = ""


@route("PUT /v1/cluster/members/{node_id}", "Add a member")
@message(0x52, Sort.CLUSTER, role=Role.ADMIN, reply=MemberChange, scope=By.DENY)
class AddMember(NamedTuple):
    """Adds a node to the cluster.

    The node first receives the log, and gets its vote when it has caught up. The reply reports the
    progress immediately, so repeat the request until the change is done. Only one membership change
    can be in progress.
    """

    node_id: Annotated[str, Text(64, 1), "id of the new member"]
    address: Annotated[str, Text(300, 1), "`host:port` of its Raft port"]


@route("DELETE /v1/cluster/members/{node_id}", "Remove a member")
@message(0x53, Sort.CLUSTER, role=Role.ADMIN, reply=MemberChange, field_count=1, scope=By.DENY)
class RemoveMember(NamedTuple):
    """Removes a member, or cancels its addition.

    The request is refused if the remaining members would have no majority. A leader transfers its
    leadership before it is removed. The reply reports the progress immediately, so repeat the
    request until the change is done.
    """

    node_id: Annotated[str, Text(64, 1), "id of the member"]
    grace_ms: Annotated[
        int,
        Duration(0, 60_000),
        "how long the removed node still forwards requests",
    ] = 0


@message(0x58, Sort.CLUSTER, role=Role.ADMIN, reply=BackupBegun, scope=By.DENY)
class BeginBackup(NamedTuple):
    """Opens a snapshot of the state on the connected node's disk, to be read with `ReadBackup`.

    The node continues to serve requests. The snapshot is closed when the connection closes.

    The node first waits until the log entry `least_index` is on its disk. To include everything
    that was acknowledged so far, call `GetStats` first, and pass its `applied_index`.
    """

    least_index: Annotated[Count, "log entry that the backup must include; 0: any"] = 0


@message(0x59, Sort.CLUSTER, role=Role.ADMIN, reply=BackupChunk, scope=By.DENY)
class ReadBackup(NamedTuple):
    """Returns the next piece of a backup. Wait for each piece before requesting the next."""

    backup: Annotated[Count, "number of a backup that this connection has opened"]


@message(0x5A, Sort.CLUSTER, role=Role.ADMIN, reply=Done, scope=By.DENY)
class EndBackup(NamedTuple):
    """Closes a backup, whether or not it was read to its end."""

    backup: Annotated[Count, "number of a backup that this connection has opened"]


@route("POST /v1/cluster/upgrade", "Raise the feature level")
@message(0x5C, Sort.CLUSTER, role=Role.ADMIN, reply=Upgraded, scope=By.DENY)
class UpgradeCluster(NamedTuple):
    """Raises the cluster's feature level, which enables the behaviour of a newer version.

    This cannot be undone. Afterwards, a node stops if its version does not support the new level.
    The request is refused while a member is unreachable or does not support the level. Repeating
    the request is harmless.
    """

    level: Annotated[int, Int(0, LEVEL_LIMIT), "the new level; 0: the highest possible"] = 0


@route("GET /v1/failures", "List failures by their cause")
@message(0x43, Sort.READ, role=Role.PRODUCER, reply=FailurePage, scope=By.QUEUE, listing=True)
class ListFailures(NamedTuple):
    """Lists failed tasks, grouped by their error.

    Tasks that will be retried come first. Dead tasks follow, the most recent first.
    """

    queue: MaybeQueue = None
    since_wall_ms: Annotated[WallMs, "only what failed since then; 0: all"] = 0
    after: Cursor = None
    stale: Stale = False


# --- log entries that no client sends ------------------------------------------------------------


@message(0x60, Sort.INTERNAL, weight=lambda command: command.limit)
class Advance(NamedTuple):
    """Processes up to `limit` due deadlines of workers, leases, schedules and TTLs."""

    limit: Annotated[int, Int(1, 100_000)] = limits.ADVANCE_LIMIT


@message(0x61, Sort.INTERNAL, weight=1)
class Configure(NamedTuple):
    """Replicates the leader's settings, because the state machine may depend only on the log."""

    settings: Annotated[dict[str, int], MapOf(Text(60), Int(0, U63), 100)]


@message(0x62, Sort.INTERNAL, weight=lambda command: command.limit)
class Retain(NamedTuple):
    """Deletes ended tasks after their retention period, and ids after the deduplication window."""

    limit: Annotated[int, Int(1, 100_000)] = limits.ADVANCE_LIMIT


@message(0x63, Sort.INTERNAL, weight=1)
class SkipTokens(NamedTuple):
    """Advances the counter of lease tokens by `skipped`.

    Restoring a backup, or recovering from a single surviving node, can lose the latest log entries.
    Skipping ahead ensures that the tokens which those entries issued are never issued again.
    """

    skipped: Annotated[int, Int(1, 1 << 40)]


@message(
    0x68,
    Sort.INTERNAL,
    weight=limits.ENTRY_WEIGHT,  # This fills a log entry, so no other command shares the entry.
)
class RaiseLevel(NamedTuple):
    """Raises the cluster's feature level, once every member supports the new level.

    The log entry itself is marked with the new level. A node that does not support the level
    therefore stops before applying the entry.
    """

    level: Annotated[int, Int(1, LEVEL_LIMIT)]


# --- pushed by the node --------------------------------------------------------------------------


@message(0x70, Sort.PUSH)
class CancelRequested(NamedTuple):
    """Asks a worker to stop one of its running tasks."""

    task_id: TaskId
    token: Token
