"""Messages about schedules, and their replies. Handlers: `taskq/machine/schedules`."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, NamedTuple

from taskq import limits
from taskq.commands import (
    Backoff,
    BackoffMax,
    KeepResult,
    ListLimit,
    MaybeQueue,
    NewId,
    Retries,
    Stale,
    Target,
    Ttl,
)
from taskq.fields import (
    Bytes,
    Duration,
    Int,
    ListOf,
    Maybe,
    Payload,
    Record,
    Text,
    Time,
)
from taskq.levels import LEVEL_MAX, RUNNING_CODE
from taskq.messages.terms import read_terms
from taskq.registry import By, Role, Sort, count_of, message, route
from taskq.results import (
    HEADERS,
    NAME,
    STATE,
    BatchReply,
    Count,
    Cursor,
    Done,
    DurationMs,
    Flag,
    Headers,
    MaybeDuration,
    Priority,
    QueueName,
    Short,
    TaskId,
    TaskName,
    TermMap,
    Timeout,
    Total,
    WallMs,
    Words,
    WorkerId,
)

# Every node has all schedules in memory, without their tasks: about 1 KiB each.
SCHEDULE_COUNT_MAX = 100_000
# Bytes of the tasks of all schedules together. No retention ever frees them.
SCHEDULES_SIZE_MAX = 256 * limits.MIB
# It is copied for each run, and a hundred runs may be one entry.
SCHEDULE_PAYLOAD_SIZE_MAX = 64 * limits.KIB
# Each due time takes a round of the log.
EVERY_MS_MIN = 100
# Much longer than a change of leader, so that none loses a due time.
GRACE_MS_DEFAULT = 10_000
# With less, due times would be missed because a disk was slow.
GRACE_MS_MIN = 1_000
# Due times in one question, or in one backfill: some milliseconds of the leader's time.
TIME_COUNT_MAX = 100
# Runs that a schedule remembers.
RECENT_COUNT = 10
# Modules that a declaration lists: several times those of a large project.
MODULE_COUNT_MAX = 10_000
# Longer than any path that Python can import on Windows.
MODULE_NAME_SIZE_MAX = 500
# Warnings in one answer. More would not be read.
WARNING_COUNT_MAX = 20
# Other apps in a worker's queues that one review looks at.
RIVAL_COUNT_MAX = 20

# Each task of a schedule has these headers: the schedule's name, and the due time (ISO 8601, UTC).
SCHEDULE_HEADER = "taskq-schedule"
DUE_HEADER = "taskq-due"

OVERLAPS = ("all", "skip", "queue", "cancel")
CATCH_UPS = ("last", "all", "none")

_WALL = Time(1, limits.WALL_MS_MAX)
_HEADERS = replace(HEADERS, count_max=HEADERS.count_max - 2)  # the cluster adds two
MaybeWall = Annotated[int | None, Maybe(_WALL)]
Every = Annotated[int | None, Maybe(Duration(EVERY_MS_MIN, limits.DURATION_MS_MAX))]
Grace = Annotated[int, Duration(GRACE_MS_MIN, limits.DURATION_MS_MAX)]
ScheduleNames = Annotated[list[str], ListOf(NAME, limits.BATCH_COUNT_MAX)]
Warnings = Annotated[list[str], ListOf(Text(limits.ERROR_SIZE_MAX), WARNING_COUNT_MAX)]
Modules = Annotated[list[str], ListOf(Text(MODULE_NAME_SIZE_MAX), MODULE_COUNT_MAX)]
ScheduleName = Annotated[str, NAME, "name of the schedule"]
Cron = Annotated[Short, "minute, hour, day, month, weekday, perhaps with seconds first; or empty"]
Start = Annotated[MaybeWall, "no due time before this; nil: from now on"]
End = Annotated[MaybeWall, "no due time after this; nil: no end"]
Jitter = Annotated[DurationMs, "each run is submitted up to this long after its due time"]
Overlap = Annotated[Short, "if the previous run has not ended: all, skip, queue or cancel"]
CatchUp = Annotated[Short, "which due times run if over `grace_ms` late: last, all or none"]
AppName = Annotated[str, Text(200, 1), "name of the app"]
AppVersion = Annotated[Short, "version of the app; empty: it has none"]
AppQueues = Annotated[list[str], ListOf(NAME, limits.CLAIM_QUEUE_COUNT_MAX), "its tasks' queues"]
Written = Annotated[WallMs, "when the app's source files were last changed"]
Force = Annotated[Flag, "true: apply the declaration even if the cluster has a newer one"]
Fingerprint = Annotated[bytes, Bytes(64), "hash of the code, equal within a release"]
Imported = Annotated[Modules, "imported modules with the app, its tasks or schedules"]
Unloaded = Annotated[Modules, "modules that exist but are not imported; *: any may"]
Declarer = Annotated[WorkerId, "the worker that runs this code; zeros: none"]
Age = Annotated[DurationMs, "if the declaration is late: the worker's uptime"]
AppTasks = Annotated[list[str], ListOf(Text(1_000), limits.BATCH_COUNT_MAX), '"queue name" of each']
Owners = Annotated[Modules, "for each schedule, the module that declares it"]
Probe = Annotated[Flag, "true: only ask whether the cluster knows the command"]


class ScheduleRun(NamedTuple):
    """A task that a schedule created."""

    task_id: TaskId
    due_wall_ms: Annotated[WallMs, "its due time, or when it was triggered"]
    state: Annotated[int | None, Maybe(STATE), "state of the task; nil: it is no longer kept"]


class ScheduleView(NamedTuple):
    """A schedule, without the payload of its task. It has no due times while paused or ended."""

    name: ScheduleName
    queue: Annotated[QueueName, "the queue of its tasks"]
    task: Annotated[Short, "name of the task that is submitted"]
    cron: Cron
    every_ms: Annotated[MaybeDuration, "time between due times; nil with `cron`"]
    timezone: Annotated[Short, "the IANA time zone in which `cron` is read"]
    start_wall_ms: Start
    end_wall_ms: End
    jitter_ms: Jitter
    overlap: Overlap
    catch_up: CatchUp
    grace_ms: Annotated[DurationMs, "a due time at most this late always runs"]
    app: Annotated[Short, "the app that declares it; empty: it was created at run time"]
    paused: Annotated[Flag, "true: claims skip the queue"]
    note: Annotated[Words, "the reason for the pause"]
    next_wall_ms: Annotated[list[int], ListOf(_WALL, TIME_COUNT_MAX), "the next due times"]
    late_ms: Annotated[Total, "how long the next run was overdue at the last log entry"]
    waits: Annotated[Words, "why the last due time has no task, as text; empty: it has one"]
    runs: Annotated[Count, "tasks that it has made"]
    skipped: Annotated[Count, "due times that `overlap`, a unique key or a refusal left out"]
    missed: Annotated[Count, "due times that `catch_up` left out"]
    recent: Annotated[list[ScheduleRun], ListOf(Record(ScheduleRun), RECENT_COUNT), "newest first"]
    warnings: Annotated[Warnings, "warnings about timings that are easily misread"] = []


class SchedulePage(NamedTuple):
    """A page of schedules."""

    schedules: Annotated[list[ScheduleView], ListOf(Record(ScheduleView), limits.LIST_LIMIT_MAX)]
    after: Cursor


class Triggered(NamedTuple):
    """The task of a run."""

    task_id: TaskId
    made: Annotated[Flag, "false: the task was there already"]


class Declared(NamedTuple):
    """What a declaration changed."""

    outdated: Annotated[Flag, "true: the cluster has other schedules, of newer code"]
    version: Annotated[Short, "the version of the app whose schedules the cluster has now"]
    changed: Annotated[ScheduleNames, "schedules that were created or changed"]
    dropped: Annotated[ScheduleNames, "schedules that were deleted"]
    taken: Annotated[ScheduleNames, "schedules that were left out, because the name is in use"]
    kept: Annotated[ScheduleNames, "undeclared schedules of the app that were kept"] = []
    warnings: Annotated[Warnings, "warnings about kept schedules and unclear timings"] = []
    repeat: Annotated[Flag, "true: resend it; it may apply once newer workers stop"] = False


@route("PUT /v1/schedules/{name}", "Create or change a schedule")
@message(0x44, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2, scope=By.FEATURE, weight=1)
class PutSchedule(NamedTuple):
    """Creates or changes a schedule, which submits a task at each due time. A repeat changes
    nothing, and a pause stays. Give either `cron` or `every_ms`."""

    name: ScheduleName
    queue: Target
    task: TaskName = ""
    cron: Cron = ""
    every_ms: Annotated[Every, "time between due times, from `start_wall_ms` or from now"] = None
    timezone: Annotated[str, Text(64, 1), "the IANA time zone in which `cron` is read"] = "UTC"
    start_wall_ms: Start = None
    end_wall_ms: End = None
    jitter_ms: Jitter = 0
    overlap: Overlap = "all"
    catch_up: CatchUp = "last"
    grace_ms: Annotated[Grace, "a due time at most this late always runs"] = GRACE_MS_DEFAULT
    payload: Annotated[bytes, Payload(SCHEDULE_PAYLOAD_SIZE_MAX), "data for the worker"] = b""
    priority: Priority = limits.PRIORITY_DEFAULT
    ttl_ms: Ttl = None
    timeout_ms: Timeout = None
    max_retries: Retries = limits.MAX_RETRIES_DEFAULT
    backoff_ms: Backoff = limits.BACKOFF_MS_DEFAULT
    backoff_max_ms: BackoffMax = limits.BACKOFF_MAX_MS_DEFAULT
    headers: Annotated[Headers, _HEADERS] = {}
    keep_result: KeepResult = True
    terms: TermMap = {}


def check_schedule(command: PutSchedule, level: int = LEVEL_MAX) -> None:
    """Raises ValueError if fields do not go together. `cron` itself is for `due_times.py`."""
    if bool(command.cron) == (command.every_ms is not None):
        raise ValueError("cron, every: give exactly one of them")
    for field, words in (("overlap", OVERLAPS), ("catch_up", CATCH_UPS)):
        if (word := getattr(command, field)) not in words:
            raise ValueError(f"{field}: must be one of {', '.join(words)}, not {word!r}")
    if not command.name.strip("."):
        raise ValueError("name: must not consist only of dots, because it is used in URLs")
    if (command.start_wall_ms or 0) > (command.end_wall_ms or limits.WALL_MS_MAX):
        raise ValueError("end: must not be before start")
    if command.queue == limits.WEBHOOK_QUEUE:
        raise ValueError(f"queue: {command.queue} is reserved for webhook deliveries")
    read_terms(command.terms, level)


@route("DELETE /v1/schedules/{name}", "Delete a schedule")
@message(0x45, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2, scope=By.FEATURE, weight=1)
class DeleteSchedule(NamedTuple):
    """Deletes a schedule. Tasks that it made stay."""

    name: ScheduleName


@route("POST /v1/schedules/{name}/pause", "Pause a schedule")
@message(0x46, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2, scope=By.FEATURE, weight=1)
class PauseSchedule(NamedTuple):
    """A schedule has no due times until it is resumed."""

    name: ScheduleName
    note: Annotated[str, Text(500), "the reason for the pause"] = ""


@route("POST /v1/schedules/{name}/resume", "Resume a schedule")
@message(0x47, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2, scope=By.FEATURE, weight=1)
class ResumeSchedule(NamedTuple):
    """A paused schedule goes on with its first due time after now."""

    name: ScheduleName


@route("POST /v1/schedules/{name}/trigger", "Submit its task now")
@message(
    0x48, Sort.COMMAND, role=Role.PRODUCER, reply=Triggered, since=2, scope=By.FEATURE, weight=1
)
class TriggerSchedule(NamedTuple):
    """Submits a schedule's task now, also during a pause and whatever `overlap` says. `id`: as in
    `SubmitTask`."""

    name: ScheduleName
    id: NewId = None


@route("POST /v1/schedules/{name}/backfill", "Run past due times")
@message(
    0x49,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=BatchReply,
    member=Triggered,
    since=2,
    scope=By.FEATURE,
    weight=count_of("due_wall_ms"),
)
class BackfillSchedule(NamedTuple):
    """Submits a schedule's task for due times that have passed; `GetSchedule` lists them. A due
    time whose task is still kept gets no second one. One in the future is `WRONG_STATE`."""

    due_wall_ms: Annotated[list[int], ListOf(_WALL, TIME_COUNT_MAX, 1), "up to 100 due times"]
    name: ScheduleName


@route("PUT /v1/apps/{app:any}/schedules", "Set an app's schedules")
@message(
    0x4A,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Declared,
    since=2,
    scope=By.FEATURE,
    weight=limits.BATCH_COUNT_MAX,
)
class DeclareSchedules(NamedTuple):
    """All schedules in the code of an app. Those that it had before and lacks now are deleted.

    It counts unless the cluster has those of newer code: `version` decides (numbers in it compare
    as numbers), then `written_wall_ms`. `queues` are those of the app's tasks: an app that shares
    none with the known app of its name is refused as another program. With `force` neither is
    checked, and schedules of other apps are taken over. From feature level 3 on, versions compare
    as in `DeclareRelease`, which workers send instead.
    """

    app: AppName
    schedules: Annotated[list[PutSchedule], ListOf(Record(PutSchedule), limits.BATCH_COUNT_MAX)]
    version: AppVersion = ""
    written_wall_ms: Written = 0
    queues: AppQueues = []
    force: Force = False


@route("PUT /v1/apps/{app:any}/release", "Declare a release's schedules")
@message(
    0x4D,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Declared,
    since=3,
    scope=By.FEATURE,
    weight=limits.BATCH_COUNT_MAX,
)
class DeclareRelease(NamedTuple):
    """The schedules that one process found in one release of an app's code.

    The highest `version` counts (PEP 440, `git describe`). If versions do not decide, a new
    `fingerprint` replaces the known ones. A schedule that the release lacks is deleted, unless its
    module is `unloaded`, or its app shares few `tasks` with this one. With `force` the app has
    exactly these schedules, and those of other apps are taken over.
    """

    app: AppName
    schedules: Annotated[list[PutSchedule], ListOf(Record(PutSchedule), limits.BATCH_COUNT_MAX)]
    version: AppVersion = ""
    written_wall_ms: Written = 0
    queues: AppQueues = []
    force: Force = False
    fingerprint: Fingerprint = b""
    tasks: AppTasks = []
    modules: Owners = []
    imported: Imported = []
    unloaded: Unloaded = []
    worker_id: Declarer = bytes(16)
    age_ms: Age = 0
    probe: Probe = False


def probe_of(command: DeclareRelease) -> DeclareRelease:
    """What is sent first, to learn whether the cluster knows the command. A node of version 0.2.0
    closes the connection if a message that it does not know has a long list."""
    return DeclareRelease(command.app, [], probe=True)


def older_form(command: DeclareRelease) -> DeclareSchedules:
    """What is sent instead to a cluster below feature level 3."""
    return DeclareSchedules._make(command[: len(DeclareSchedules._fields)])


@message(
    0x71,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Declared,
    since=RUNNING_CODE,
    scope=By.FEATURE,
    weight=lambda command: 1 if command.probe or command.stopping else limits.BATCH_COUNT_MAX,
)
class DeclareWorker(NamedTuple):
    """A `DeclareRelease` that also describes the worker that sends it.

    The declaration stands until the worker begins to stop or is taken for dead. An app has the
    schedules of the latest release for which a declaration stands. Send it again whenever
    `ReviewWorker` asks for that.
    """

    app: AppName
    schedules: Annotated[list[PutSchedule], ListOf(Record(PutSchedule), limits.BATCH_COUNT_MAX)]
    version: AppVersion = ""
    written_wall_ms: Written = 0
    queues: AppQueues = []
    force: Force = False
    fingerprint: Fingerprint = b""
    tasks: AppTasks = []
    modules: Owners = []
    imported: Imported = []
    unloaded: Unloaded = []
    worker_id: Declarer = bytes(16)
    age_ms: Age = 0
    probe: Probe = False
    served: Annotated[
        list[str], ListOf(NAME, limits.CLAIM_QUEUE_COUNT_MAX), "the queues that the worker serves"
    ] = []
    is_local: Annotated[Flag, "true: it replaces the previous worker of `taskq up`"] = False
    stopping: Annotated[Flag, "true: only withdraw the worker's declaration, for good"] = False


class Rival(NamedTuple):
    """Another app whose workers have some of the same tasks, and serve the same queue."""

    app: AppName
    queue: QueueName


class Review(NamedTuple):
    """What a worker should know about the other workers."""

    wanted: Annotated[Flag, "true: send DeclareWorker again; the app's workers changed"] = False
    rivals: Annotated[
        list[Rival], ListOf(Record(Rival), RIVAL_COUNT_MAX), "apps that take the worker's tasks"
    ] = []


@message(0x72, Sort.READ, role=Role.WORKER, reply=Review, scope=By.WORKER, listing=True)
class ReviewWorker(NamedTuple):
    """Compares a worker's declaration with those of the other running workers. Workers ask every
    few seconds. It is refused below feature level 5."""

    app: AppName
    worker_id: WorkerId
    stale: Stale = False


@route("GET /v1/schedules", "List schedules by name")
@message(0x4B, Sort.READ, role=Role.PRODUCER, reply=SchedulePage, scope=By.FEATURE, listing=True)
class ListSchedules(NamedTuple):
    """Schedules in the order of their names, at most 100, each with its next three due times."""

    queue: MaybeQueue = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Stale = False


@route("GET /v1/schedules/{name}", "Show a schedule and its due times")
@message(0x4C, Sort.READ, role=Role.PRODUCER, reply=ScheduleView, scope=By.FEATURE, listing=True)
class GetSchedule(NamedTuple):
    """A schedule with its next due times, or with earlier ones for a backfill."""

    name: ScheduleName
    time_count: Annotated[int, Int(0, TIME_COUNT_MAX), "how many due times to return"] = 3
    since_wall_ms: Annotated[MaybeWall, "due times from this time on; nil: the next ones"] = None
    stale: Stale = False


class Firing(NamedTuple):
    """One step of a schedule. It counts only if `revision` and `due_wall_ms` are still the
    schedule's. `run_wall_ms`: the due time that gets a task (0: none). `following_wall_ms` is the
    next due time (0: none), the first after `since_wall_ms`, when the zone was `offset_ms` ahead of
    UTC. With a `problem` the leader could not compute it."""

    name: ScheduleName
    revision: Count
    due_wall_ms: WallMs
    run_wall_ms: WallMs = 0
    since_wall_ms: WallMs = 0
    offset_ms: Annotated[int, Duration(-86_400_000, 86_400_000)] = 0
    following_wall_ms: WallMs = 0
    jitter_ms: Jitter = 0
    missed: Count = 0
    problem: Words = ""


@message(0x64, Sort.INTERNAL, since=2, weight=count_of("firings"))
class Fire(NamedTuple):
    """Moves schedules on, as the leader computed it. The same again changes nothing."""

    firings: Annotated[list[Firing], ListOf(Record(Firing), limits.BATCH_COUNT_MAX, 1)]
