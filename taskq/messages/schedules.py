"""Messages about schedules, and their replies. Handlers: `taskq/machine/schedules`."""

from __future__ import annotations

from typing import Annotated, NamedTuple

from taskq import limits
from taskq.commands import Delay, ListLimit, MaybeDuration, MaybeQueue, WorkerId
from taskq.fields import Bytes, Int, ListOf, MapOf, Maybe, Record, Text
from taskq.levels import LEVEL_MAX
from taskq.registry import Role, Sort, message
from taskq.results import (
    BatchReply,
    Count,
    Cursor,
    Done,
    Flag,
    QueueName,
    TaskId,
    TermMap,
    WallMs,
    Words,
)
from taskq.terms import read_terms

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

# Each task of a schedule has these headers: the schedule's name, and the due time (ISO 8601, UTC).
SCHEDULE_HEADER = "taskq-schedule"
DUE_HEADER = "taskq-due"

OVERLAPS = ("all", "skip", "queue", "cancel")
CATCH_UPS = ("last", "all", "none")

_NAME = Text(200, 1, limits.QUEUE_NAME_PATTERN)
_WALL = Int(1, limits.WALL_MS_MAX)
ScheduleName = Annotated[str, _NAME]
ScheduleNames = Annotated[list[str], ListOf(_NAME, limits.BATCH_COUNT_MAX)]
MaybeWall = Annotated[int | None, Maybe(_WALL)]
Short = Annotated[str, Text(200)]
Warnings = Annotated[list[str], ListOf(Text(limits.ERROR_SIZE_MAX), WARNING_COUNT_MAX)]
Modules = Annotated[list[str], ListOf(Text(MODULE_NAME_SIZE_MAX), MODULE_COUNT_MAX)]


class ScheduleRun(NamedTuple):
    """A task that a schedule made. `state` is nil if the task is no longer kept."""

    task_id: TaskId
    due_wall_ms: WallMs
    state: Annotated[int | None, Maybe(Int(1, 8))]


class ScheduleView(NamedTuple):
    """A schedule, without the payload of its task."""

    name: ScheduleName
    queue: QueueName
    task: Short
    cron: Short
    every_ms: MaybeDuration
    timezone: Short
    start_wall_ms: MaybeWall
    end_wall_ms: MaybeWall
    jitter_ms: Delay
    overlap: Short
    catch_up: Short
    grace_ms: Delay
    app: Short
    paused: Flag
    note: Words
    next_wall_ms: Annotated[list[int], ListOf(_WALL, TIME_COUNT_MAX)]
    late_ms: Count
    waits: Words
    runs: Count
    skipped: Count
    missed: Count
    recent: Annotated[list[ScheduleRun], ListOf(Record(ScheduleRun), RECENT_COUNT)]
    warnings: Warnings = []  # noqa: RUF012  # never changed


class SchedulePage(NamedTuple):
    """Schedules, and the cursor of the next page; nil after the last."""

    schedules: Annotated[list[ScheduleView], ListOf(Record(ScheduleView), limits.LIST_LIMIT_MAX)]
    after: Cursor


class Triggered(NamedTuple):
    """The task of a run. `made` is false if it was there already."""

    task_id: TaskId
    made: Flag


class Declared(NamedTuple):
    """What a declaration did. `outdated`: nothing, because the cluster has other schedules, of
    newer code. `taken`: names that belong to another app or module, or were made at run time."""

    outdated: Flag
    version: Short
    changed: ScheduleNames
    dropped: ScheduleNames
    taken: ScheduleNames
    kept: ScheduleNames = []  # noqa: RUF012  # never changed
    warnings: Warnings = []  # noqa: RUF012  # never changed
    repeat: Flag = False


@message(0x44, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2)
class PutSchedule(NamedTuple):
    """Makes or changes a schedule, which submits the task named `task` at each due time. The same
    again changes nothing. A pause stays. Give either `cron` or `every_ms`."""

    name: ScheduleName
    queue: QueueName
    task: Annotated[str, Text(limits.TASK_NAME_SIZE_MAX)] = ""
    cron: Short = ""
    every_ms: Annotated[int | None, Maybe(Int(EVERY_MS_MIN, limits.DURATION_MS_MAX))] = None
    timezone: Annotated[str, Text(64, 1)] = "UTC"
    start_wall_ms: MaybeWall = None
    end_wall_ms: MaybeWall = None
    jitter_ms: Delay = 0
    overlap: Short = "all"
    catch_up: Short = "last"
    grace_ms: Annotated[int, Int(GRACE_MS_MIN, limits.DURATION_MS_MAX)] = GRACE_MS_DEFAULT
    payload: Annotated[bytes, Bytes(SCHEDULE_PAYLOAD_SIZE_MAX)] = b""
    priority: Annotated[int, Int(0, limits.PRIORITY_MAX)] = limits.PRIORITY_DEFAULT
    ttl_ms: MaybeDuration = None
    timeout_ms: MaybeDuration = None
    max_retries: Annotated[int, Int(0, limits.RETRIES_MAX)] = limits.MAX_RETRIES_DEFAULT
    backoff_ms: Delay = limits.BACKOFF_MS_DEFAULT
    backoff_max_ms: Delay = limits.BACKOFF_MAX_MS_DEFAULT
    headers: Annotated[
        dict[str, str],
        MapOf(
            Text(limits.HEADER_SIZE_MAX, 1),
            Text(limits.HEADER_SIZE_MAX),
            limits.HEADER_COUNT_MAX - 2,
        ),
    ] = {}  # noqa: RUF012  # never changed
    keep_result: Flag = True
    terms: TermMap = {}  # noqa: RUF012  # never changed


def check_schedule(command: PutSchedule, level: int = LEVEL_MAX) -> None:
    """Raises ValueError if fields do not go together. `cron` itself is for `due_times.py`."""
    if bool(command.cron) == (command.every_ms is not None):
        raise ValueError("cron, every: give exactly one of them")
    for field, words in (("overlap", OVERLAPS), ("catch_up", CATCH_UPS)):
        if (word := getattr(command, field)) not in words:
            raise ValueError(f"{field}: one of {', '.join(words)}, not {word!r}")
    if not command.name.strip("."):
        raise ValueError("name: more than dots, because it is a part of URLs")
    if (command.start_wall_ms or 0) > (command.end_wall_ms or limits.WALL_MS_MAX):
        raise ValueError("end: must not be before start")
    if command.queue == limits.WEBHOOK_QUEUE:
        raise ValueError(f"queue: only the cluster fills {command.queue}")
    read_terms(command.terms, level)


@message(0x45, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2)
class DeleteSchedule(NamedTuple):
    """Deletes a schedule. Tasks that it made stay."""

    name: ScheduleName


@message(0x46, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2)
class PauseSchedule(NamedTuple):
    """A schedule has no due times until it is resumed. `note` says why."""

    name: ScheduleName
    note: Annotated[str, Text(500)] = ""


@message(0x47, Sort.COMMAND, role=Role.PRODUCER, reply=Done, since=2)
class ResumeSchedule(NamedTuple):
    """A paused schedule goes on with its first due time after now."""

    name: ScheduleName


@message(0x48, Sort.COMMAND, role=Role.PRODUCER, reply=Triggered, since=2)
class TriggerSchedule(NamedTuple):
    """Submits a schedule's task now, also during a pause and whatever `overlap` says. `id`: as in
    `SubmitTask`."""

    name: ScheduleName
    id: Annotated[bytes | None, Maybe(Bytes(16, 16))] = None


@message(0x49, Sort.COMMAND, role=Role.PRODUCER, reply=BatchReply, member=Triggered, since=2)
class BackfillSchedule(NamedTuple):
    """Submits a schedule's task for due times that have passed; `GetSchedule` lists them. A due
    time whose task is still kept gets no second one. One in the future is `WRONG_STATE`."""

    due_wall_ms: Annotated[list[int], ListOf(_WALL, TIME_COUNT_MAX, 1)]
    name: ScheduleName


@message(0x4A, Sort.COMMAND, role=Role.WORKER, reply=Declared, since=2)
class DeclareSchedules(NamedTuple):
    """All schedules in the code of an app. Those that it had before and lacks now are deleted.

    It counts unless the cluster has those of newer code: `version` decides (numbers in it compare
    as numbers), then `written_wall_ms`. `queues` are those of the app's tasks: an app that shares
    none with the known app of its name is refused as another program. With `force` neither is
    checked, and schedules of other apps are taken over. From feature level 3 on, versions compare
    as in `DeclareRelease`, which workers send instead.
    """

    app: Annotated[str, Text(200, 1)]
    schedules: Annotated[list[PutSchedule], ListOf(Record(PutSchedule), limits.BATCH_COUNT_MAX)]
    version: Short = ""
    written_wall_ms: WallMs = 0
    queues: Annotated[list[str], ListOf(_NAME, limits.CLAIM_QUEUE_COUNT_MAX)] = []  # noqa: RUF012
    force: Flag = False


@message(0x4D, Sort.COMMAND, role=Role.WORKER, reply=Declared, since=3)
class DeclareRelease(NamedTuple):
    """The schedules that one process found in one release of an app's code.

    The highest `version` counts (PEP 440, `git describe`). If versions do not decide, a new
    `fingerprint` replaces the known ones. A schedule that the release lacks is deleted, unless its
    module is `unloaded`, or its app shares few `tasks` with this one. With `force` the app has
    exactly these schedules, and those of other apps are taken over.
    """

    app: Annotated[str, Text(200, 1)]
    schedules: Annotated[list[PutSchedule], ListOf(Record(PutSchedule), limits.BATCH_COUNT_MAX)]
    version: Short = ""
    written_wall_ms: WallMs = 0
    queues: Annotated[list[str], ListOf(_NAME, limits.CLAIM_QUEUE_COUNT_MAX)] = []  # noqa: RUF012
    force: Flag = False
    fingerprint: Annotated[bytes, Bytes(64)] = b""
    tasks: Annotated[list[str], ListOf(Text(1_000), limits.BATCH_COUNT_MAX)] = []  # noqa: RUF012
    modules: Modules = []  # noqa: RUF012  # never changed
    imported: Modules = []  # noqa: RUF012  # never changed
    unloaded: Modules = []  # noqa: RUF012  # never changed
    worker_id: WorkerId = bytes(16)
    age_ms: Delay = 0
    probe: Flag = False


def probe_of(command: DeclareRelease) -> DeclareRelease:
    """What is sent first, to learn whether the cluster knows the command. A node of version 0.2.0
    closes the connection if a message that it does not know has a long list."""
    return DeclareRelease(command.app, [], probe=True)


def older_form(command: DeclareRelease) -> DeclareSchedules:
    """What is sent instead to a cluster below feature level 3."""
    return DeclareSchedules._make(command[: len(DeclareSchedules._fields)])


@message(0x4B, Sort.READ, role=Role.PRODUCER, reply=SchedulePage)
class ListSchedules(NamedTuple):
    """Schedules in the order of their names, each with its next three due times. Filtered by queue
    (nil: all). A page has at most 100."""

    queue: MaybeQueue = None
    after: Cursor = None
    limit: ListLimit = 100
    stale: Flag = False


@message(0x4C, Sort.READ, role=Role.PRODUCER, reply=ScheduleView)
class GetSchedule(NamedTuple):
    """A schedule with its next `time_count` due times. With `since_wall_ms` it has those from then
    on instead, for a backfill."""

    name: ScheduleName
    time_count: Annotated[int, Int(0, TIME_COUNT_MAX)] = 3
    since_wall_ms: MaybeWall = None
    stale: Flag = False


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
    offset_ms: Annotated[int, Int(-86_400_000, 86_400_000)] = 0
    following_wall_ms: WallMs = 0
    jitter_ms: Delay = 0
    missed: Count = 0
    problem: Words = ""


@message(0x64, Sort.INTERNAL, since=2)
class Fire(NamedTuple):
    """Moves schedules on, as the leader computed it. The same again changes nothing."""

    firings: Annotated[list[Firing], ListOf(Record(Firing), limits.BATCH_COUNT_MAX, 1)]


MEANINGS = {
    **{
        f"{shape.__name__}.name": "name of the schedule"
        for shape in (
            *(ScheduleView, PutSchedule, DeleteSchedule, PauseSchedule, ResumeSchedule),
            *(TriggerSchedule, BackfillSchedule, GetSchedule),
        )
    },
    "app": "the app in whose code the schedule stands; empty: it was made at run time",
    "catch_up": "which due times run if they passed more than `grace_ms` ago: last, all or none",
    "cron": "minute, hour, day, month, weekday, perhaps with seconds in front; or empty",
    "end_wall_ms": "no due time after this; nil: no end",
    "every_ms": "time between due times, from `start_wall_ms` or else from the put; or nil",
    "grace_ms": "a due time that is at most this late always runs",
    "jitter_ms": "each run is submitted up to this long after its due time",
    "late_ms": "how long the next run was overdue at the last log entry",
    "missed": "due times that `catch_up` left out",
    "next_wall_ms": "the next due times; none during a pause and after the end",
    "overlap": "if the run before has not ended: all (submit), skip, queue (wait) or cancel (it)",
    "recent": "the last 10 runs, the newest first",
    "schedules": "the schedules",
    "start_wall_ms": "no due time before this; nil: from now on",
    "time_count": "how many due times are wanted",
    "timezone": "the IANA time zone in which `cron` is read",
    "written_wall_ms": "when the app's source files were last changed",
    "BackfillSchedule.due_wall_ms": "up to 100 due times",
    **{
        f"{shape.__name__}.{field}": meaning
        for shape in (DeclareSchedules, DeclareRelease)
        for field, meaning in (
            ("app", "name of the app"),
            ("force", "true: it counts, whatever the cluster has"),
            ("queues", "the queues of the app's tasks"),
            ("version", "version of the app; empty: it has none"),
        )
    },
    "DeclareRelease.age_ms": "0, or for a declaration that is late: how long the worker has run",
    "DeclareRelease.fingerprint": "a hash of the code, the same in all processes of the release",
    "DeclareRelease.imported": "the imported modules that define the app, its tasks or schedules",
    "DeclareRelease.modules": "for each schedule, the module that declares it",
    "DeclareRelease.probe": "true: changes nothing. Asks whether the cluster knows the command",
    "DeclareRelease.tasks": "for each task of the app, its queue, a space and its name",
    "DeclareRelease.unloaded": "modules and packages that exist but are not imported; *: any may",
    "DeclareRelease.worker_id": "the worker that runs this code; zeros: the sender is no worker",
    "Declared.changed": "schedules that were made or changed",
    "Declared.dropped": "schedules that were deleted",
    "Declared.kept": "schedules of the app's name that the declaration lacks, and that stay",
    "Declared.repeat": "true: it may count later, when the workers of the newer code have ended",
    "Declared.warnings": "for people: why schedules were kept, and timings that may be misread",
    "Declared.outdated": "true: the cluster has other schedules, of newer code",
    "Declared.taken": "schedules that were left out, because the name is in use",
    "Declared.version": "the version of the app whose schedules the cluster has now",
    "GetSchedule.since_wall_ms": "due times from this time on; nil: the next ones",
    "ListSchedules.queue": "only schedules of this queue; nil: of all",
    "PauseSchedule.note": "why, for people",
    "PutSchedule.task": "name of the task that is submitted",
    "PutSchedule.terms": "the task's unique key, lane and limits, as in `Enqueue`",
    "ScheduleRun.due_wall_ms": "its due time, or when it was triggered",
    "ScheduleView.note": "why it is paused",
    "ScheduleView.paused": "true: it has no due times until it is resumed",
    "ScheduleView.runs": "tasks that it has made",
    "ScheduleView.skipped": "due times that `overlap`, a unique key or a refusal left out",
    "ScheduleView.task": "name of the task that is submitted",
    "ScheduleView.waits": "why the last due time has no task, for people; empty: it has one",
    "ScheduleView.warnings": "for people: what its timing means, if that is easily misread",
    "Triggered.made": "false: the task was there already",
}
