"""Defines the messages for bulk actions on tasks, stopping workers, and statistics by task name.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

from enum import StrEnum
from typing import Annotated, NamedTuple

from taskq import limits
from taskq.commands import ListLimit, MaybeQueue, Stale
from taskq.fields import Id, Int, JsonName, ListOf, Maybe, Record, Selection, Text
from taskq.messages.search import (
    Now,
    OfError,
    OfMessage,
    OfName,
    OfQueue,
    OfTag,
    OfText,
    OfWait,
    Seen,
    Since,
    Until,
)
from taskq.messages.steps import STEP_NAME_SIZE_MAX
from taskq.registry import By, Role, Sort, count_of, message, route
from taskq.results import (
    NEXT_PAGE,
    STATE,
    U63,
    Count,
    Cursor,
    Done,
    DurationMs,
    Flag,
    OfState,
    Repeated,
    Short,
    TaskId,
    TaskName,
    Total,
    WallMs,
    Word,
    Words,
    WorkerId,
)

# The feature level (version of the cluster's rules) that introduced these messages.
LEVEL = 3
# The maximum number of tasks that one log entry acts on. It is also the page size for a filter.
ACT_COUNT_MAX = 200


class Action(StrEnum):
    """What `ActOnTasks` does with each task."""

    CANCEL = "cancel"
    REDRIVE = "redrive"
    DELETE = "delete"
    RUN_NOW = "run_now"
    PURGE = "purge"


class InternalAction(StrEnum):
    """The further actions of `ActOnIds`, from feature level 7 on. Clients cannot request them."""

    # What the leader makes of `run_now` with ids. It also gives ready tasks the highest priority.
    RUN_NEXT = "run_next"
    # Makes dead letters of waiting tasks that must not run twice, after a restore or a recovery.
    END_AFTER_RESTORE = "end_after_restore"


class SkipReason(StrEnum):
    """The reason why an action skipped a task. Later versions may add reasons."""

    NOT_FOUND = "not_found"  # there is no such task, or the API key may not access its queue
    WRONG_STATE = "wrong_state"  # the action does not apply to a task in its state
    RUNNING = "running"  # a running task cannot be deleted
    CHANGED = "changed"  # the task was submitted or changed its state since the selection was made
    KEY_HELD = "key_held"  # another task holds its unique key
    NO_ARGUMENTS = "no_arguments"  # its arguments were not kept, so it cannot run again
    LEFT_TO_PARENT = "left_to_parent"  # it is a child, so its parent must be redriven instead
    UNDONE = "undone"  # the task or its parent has run its undos, or is a workflow that timed out
    HANDLED = "handled"  # it is a child whose error its workflow has caught


ActionName = Annotated[Word, "`cancel`, `redrive`, `delete`, `run_now` or `purge`"]
AsOf = Annotated[
    WallMs,
    JsonName("as_of"),
    "skip tasks that were submitted, or began to match, after this time; 0: now",
]


class SkippedTask(NamedTuple):
    """A task that an action skipped."""

    task_id: TaskId
    reason: Annotated[
        Word,
        "not_found, wrong_state, running, changed, key_held, no_arguments, left_to_parent, "
        "undone or handled; later versions may add reasons",
    ]
    message: Annotated[Words, "the reason as human-readable text"]


class Acted(NamedTuple):
    """The result of an action on one page of tasks."""

    done: Annotated[Count, "number of tasks that the action was carried out on"]
    skipped: Annotated[
        list[SkippedTask],
        ListOf(Record(SkippedTask), limits.BATCH_COUNT_MAX),
        "the selected tasks that were skipped",
    ]
    seen: Seen
    after: Cursor
    as_of_wall_ms: Annotated[AsOf, "the time to send in the request for the next page"]
    stopping: Annotated[Count, "tasks among `done` that still run, and were asked to stop"] = 0
    repeated: Repeated = False


@route("POST /v1/actions/purge", "End waiting tasks at once, also workflows", action="purge")
@route("POST /v1/actions/run-now", "Run waiting tasks now, or move them ahead", action="run_now")
@route("POST /v1/actions/delete", "Delete tasks", action="delete")
@route("POST /v1/actions/redrive", "Run tasks again", action="redrive")
@route("POST /v1/actions/cancel", "Cancel tasks", action="cancel")
@message(
    0x0A,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Acted,
    scope=By.QUEUE,
    since=LEVEL,
    field_count=15,
    weight=ACT_COUNT_MAX,
)
class ActOnTasks(NamedTuple):
    """Applies an action to the tasks in `task_ids`, or to one page of tasks that match a filter.

    With a filter, repeat the request with the reply's `after` and `as_of_wall_ms` until `after` is
    nil.

    `cancel` ends waiting tasks, and asks running tasks to stop.

    `redrive` makes dead tasks ready again. It also applies to cancelled and expired tasks whose
    arguments were kept. The tasks of one request return oldest first, and a unique key that
    replaces or debounces goes to the newest. A filter's pages begin with the newest 200 tasks. To
    keep the order of more, find them with SearchTasks, and send their ids oldest first.

    `delete` removes tasks that are not running. Waiting tasks are cancelled first. From feature
    level 7 on, a workflow's descendants are removed too, once they have ended.

    `run_now` makes scheduled and retrying tasks ready. From feature level 7 on, it gives the
    highest priority to the ready tasks in `task_ids`, unless their `lane_concurrency` is 1.

    `purge` cancels waiting tasks, like PurgeQueue. Workflows end immediately without running any
    code, unless they have compensation pending.

    To act only on the tasks that CountTasks has counted, pass the `time` from its reply as
    `as_of_wall_ms`. The request is then safe to retry, because `redrive` and `run_now` are never
    applied to the same task twice.
    """

    action: ActionName
    task_ids: Annotated[
        list[bytes], Selection(Id(), limits.BATCH_COUNT_MAX), "ids of tasks, instead of a filter"
    ] = []
    queue: OfQueue = None
    state: OfState = None
    name: OfName = None
    tag: OfTag = None
    since_wall_ms: Since = 0
    until_wall_ms: Until = 0
    error: OfError = None
    message: OfMessage = None
    text: OfText = None
    all_tasks: Annotated[Flag, "true: an empty filter selects all tasks; false: it is refused"] = (
        False
    )
    as_of_wall_ms: AsOf = 0
    after: Cursor = None
    if_state: Annotated[
        int | None,
        Maybe(STATE),
        "with `task_ids`: skip tasks that are not in this state, or entered it after `as_of`",
    ] = None
    waits_for: OfWait = None


@message(0x65, Sort.INTERNAL, since=LEVEL, weight=count_of("task_ids"))
class ActOnIds(NamedTuple):
    """Applies an action to the tasks that the leader has selected for `ActOnTasks`.

    The log contains the selected ids instead of the filter. The filter alone would not be enough,
    because the selection also depends on the caller's API key.

    - `action`: an `Action` or an `InternalAction`.
    - `versions`: each task's version when it was selected (`version_of` in `rules/actions.py`). An
      empty list accepts any version.
    - `by_state`: whether to skip tasks that entered their state after `as_of_wall_ms`.
    """

    action: ActionName
    task_ids: Annotated[list[bytes], ListOf(Id(), ACT_COUNT_MAX, 1)]
    versions: Annotated[list[int], ListOf(Int(0, U63), ACT_COUNT_MAX)] = []
    as_of_wall_ms: AsOf = 0
    by_state: Flag = False


# The maximum number of intents in a request. A node of 0.6.0 answers a longer list in a request
# that it does not know by closing the connection.
PREVIEW_COUNT_MAX = 64


class Intent(NamedTuple):
    """An action that an operator considers for one task."""

    task_id: TaskId
    action: ActionName
    step: Annotated[
        str | None,
        Maybe(Text(STEP_NAME_SIZE_MAX)),
        "makes a `redrive` a RedriveFrom with this step; nil: a plain redrive",
    ] = None
    keeps_keys: Annotated[Flag, "true: with `step`, it is a RedriveKeepingKeys"] = False


class Preview(NamedTuple):
    """What would become of an intent, and what else the action would affect."""

    reason: Annotated[Short, "as in SkippedTask; empty: the action would be accepted"]
    message: Annotated[Words, "the reason as human-readable text"] = ""
    is_workflow: Annotated[Flag, "true: the task is a workflow that has begun"] = False
    is_child: Annotated[Flag, "true: a workflow has submitted the task"] = False
    has_undos: Annotated[Flag, "true: the task has pending undos"] = False
    instead: Annotated[
        bytes | None, Maybe(Id()), "the dead ancestor to redrive instead of the task; nil: none"
    ] = None
    instead_name: Annotated[TaskName, "the name of that ancestor"] = ""


class Previews(NamedTuple):
    """The previews of some intents."""

    previews: Annotated[
        list[Preview],
        ListOf(Record(Preview), PREVIEW_COUNT_MAX),
        "one for each intent, in their order",
    ]
    wall_ms: Now


@message(
    0x79,
    Sort.READ,
    role=Role.PRODUCER,
    reply=Previews,
    scope=By.ANSWER,
    listing=True,
    since=7,
)
class PreviewActions(NamedTuple):
    """Returns whether actions on tasks would be accepted now, without carrying them out.

    Each intent is judged as if it were the only one.
    """

    intents: Annotated[list[Intent], ListOf(Record(Intent), PREVIEW_COUNT_MAX, 1), "the actions"]
    by_id: Annotated[Flag, "true: as for plain `task_ids`; false: as for a filter"] = False
    stale: Stale = False


@message(
    0x7A,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Done,
    scope=By.WORKER,
    since=7,
    weight=1,
)
class ReportShutdownTimeout(NamedTuple):
    """Reports how long a worker waits for its running tasks when it is stopped.

    The report is kept with the worker's registration. It is ignored if the worker is unknown.
    """

    worker_id: WorkerId
    timeout_ms: Annotated[DurationMs, "after this time, it releases its unfinished tasks"]


class Stopping(NamedTuple):
    """Confirms that a worker will receive no more tasks."""

    leased: Annotated[Count, "tasks that the worker still holds"]


@route("POST /v1/workers/{worker_id}/stop", "Make a worker finish its tasks and stop")
@message(
    0x0B, Sort.COMMAND, role=Role.ADMIN, reply=Stopping, scope=By.FEATURE, since=LEVEL, weight=1
)
class StopWorker(NamedTuple):
    """Asks a worker to finish its running tasks and exit.

    Until the worker deregisters, its claims are refused with `WORKER_STOPPING`, and the replies to
    its heartbeats have `stop` set. The request is safe to retry.
    """

    worker_id: Annotated[WorkerId, "id of the worker, as the list of workers shows it"]


class TaskNameView(NamedTuple):
    """Statistics for the tasks of one name.

    The counts by state cover the tasks that are currently stored. Runs are counted from
    `since_wall_ms`. Percentiles are estimated from the buckets in `durations`.
    """

    name: TaskName
    scheduled: Annotated[Count, "tasks that wait for their time"]
    ready: Annotated[Count, "tasks that wait for a worker"]
    leased: Annotated[Count, "tasks that are running"]
    retrying: Annotated[Count, "tasks that wait for the delay before a retry"]
    completed: Annotated[Count, "completed tasks that are still kept"]
    dead: Annotated[Count, "dead tasks that are still kept"]
    cancelled: Annotated[Count, "cancelled tasks that are still kept"]
    expired: Annotated[Count, "expired tasks that are still kept"]
    since_wall_ms: Annotated[WallMs, "when the counting of runs began"]
    completed_runs: Annotated[Count, "runs that completed; only these count for the run times"]
    failed_runs: Annotated[Count, "runs that failed or timed out"]
    mean_ms: Annotated[Total, "mean run time; 0 if no run has completed"]
    p50_ms: Annotated[Total, "median run time"]
    p95_ms: Annotated[Total, "95th percentile of the run times"]
    p99_ms: Annotated[Total, "99th percentile of the run times"]
    max_ms: Annotated[Total, "longest run time"]
    durations: Annotated[list[int], ListOf(Int(0, U63), 100), "counts of run times by bucket"]


NameCursor = Annotated[str | None, Maybe(Text(limits.TASK_NAME_SIZE_MAX)), NEXT_PAGE]


class TaskNamePage(NamedTuple):
    """A page of task names, in alphabetical order.

    The statistics are complete if `unlisted` is 0 and `counting` is false.
    """

    names: Annotated[list[TaskNameView], ListOf(Record(TaskNameView), limits.LIST_LIMIT_MAX)]
    after: NameCursor
    unlisted: Annotated[Count, "minimum number of tasks left out because there are too many names"]
    counting: Annotated[Flag, "true: tasks from before the upgrade are still being counted"]
    wall_ms: Now


@route("GET /v1/names", "List task names with their counts and run times")
@message(0x0C, Sort.READ, role=Role.PRODUCER, reply=TaskNamePage, scope=By.QUEUE, listing=True)
class ListTaskNames(NamedTuple):
    """Lists task names with their counts, failures and run times."""

    queue: MaybeQueue = None
    after: NameCursor = None
    limit: ListLimit = 100
    stale: Stale = False
