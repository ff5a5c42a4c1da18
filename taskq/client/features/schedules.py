"""Implements `client.schedules` and `app.schedules`.

A schedule makes the cluster submit a task repeatedly, by a cron expression or at an interval. A due
time is a moment at which the schedule should submit its task.

The async classes have the implementation. `Schedule` and `Schedules` are blocking wrappers.
"""

import builtins
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Unpack
from uuid import UUID

from taskq.client.by_name import completed_request
from taskq.client.calls.batch import batch_answers
from taskq.client.calls.moment import wall_ms
from taskq.client.core import (
    ClientPart,
    Core,
    blocking,
    finish,
    thread_core,
)
from taskq.client.features.schedule_options import (
    ScheduleOptions,
    WithoutArguments,
    put_command,
    spec_of,
)
from taskq.client.handle import AsyncTaskHandle
from taskq.client.identifier import new_task_id
from taskq.client.submission import TaskSpec
from taskq.client.views import status_of
from taskq.commands import ExplainTasks
from taskq.cron.due_times import zone_of
from taskq.errors import NotFound, TaskqError
from taskq.limits import WALL_MS_MAX
from taskq.messages.schedules import (
    TIME_COUNT_MAX,
    BackfillSchedule,
    DeleteSchedule,
    GetSchedule,
    ListSchedules,
    PauseSchedule,
    ResumeSchedule,
    ScheduleView,
    TriggerSchedule,
)
from taskq.results import TaskState

# The default limit of a backfill. More due times than this usually mean that a date is wrong.
BACKFILL_COUNT = 1_000


@dataclass(frozen=True, slots=True)
class ScheduledRun:
    """A task that a schedule has submitted. `state` is None if the task is no longer stored."""

    id: UUID
    due: datetime
    state: TaskState | None


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """The settings and history of a schedule. Durations are in seconds, and dates in its time zone.

    - `app`: the app whose code defines the schedule, or None if it was created at run time.
    - `next`: the next due times.
    - `late`: how many seconds the first time in `next` is overdue.
    - `waits`: why no task was submitted for the last due time. It is empty if a task was submitted.
    - `runs`: the number of tasks that the schedule has submitted.
    - `skipped`: the number of due times that got no task, because the previous task had not ended
      (see `overlap` in `Schedules.put`) or because the submit was refused.
    - `missed`: the number of due times that got no task, because they were overdue by more than
      `grace` (see `catch_up` in `Schedules.put`).
    - `recent`: the last ten tasks, newest first.
    - `warnings`: explanations of timing options that are easy to misunderstand.
    """

    name: str
    queue: str
    task: str
    cron: str | None
    every: float | None
    timezone: str
    start: datetime | None
    end: datetime | None
    jitter: float
    overlap: str
    catch_up: str
    grace: float
    app: str | None
    paused: bool
    note: str
    next: list[datetime]
    late: float
    waits: str
    runs: int
    skipped: int
    missed: int
    recent: list[ScheduledRun]
    warnings: list[str] = field(default_factory=list)


class AsyncSchedule(ClientPart):
    """A schedule, for asyncio code."""

    def __init__(self, client: Core, name: str) -> None:
        super().__init__(client)
        self.name = name

    def __repr__(self) -> str:
        return f"<AsyncSchedule {self.name}>"

    async def status(self, count: int = 3) -> ScheduleStatus:
        """Returns the schedule's settings, last runs and next `count` due times (at most 100)."""
        return schedule_status(await self._client.call(GetSchedule(self.name, count)))

    async def next(self, count: int = 1) -> list[datetime]:
        """Returns the next `count` due times (at most 100). A paused schedule has none."""
        return (await self.status(count)).next

    async def pause(self, note: str = "") -> None:
        """Pauses the schedule, so that it submits no tasks. `note` records the reason."""
        await self._client.call(PauseSchedule(self.name, note))

    async def resume(self) -> None:
        """Resumes a paused schedule, beginning with its next due time in the future."""
        await self._client.call(ResumeSchedule(self.name))

    async def delete(self) -> bool:
        """Deletes the schedule, but not its tasks. Returns False if it did not exist."""
        try:
            await self._client.call(DeleteSchedule(self.name))
        except NotFound:
            return False
        return True

    async def trigger(self) -> AsyncTaskHandle:
        """Submits the schedule's task now; see `Schedule.trigger`."""
        task_id = new_task_id()
        reply = await self._client.call(TriggerSchedule(self.name, task_id))
        # If an existing task has the same unique key, the cluster creates no task and returns the
        # existing task's id. Compare the ids to detect that case. `reply.made` cannot tell, because
        # it is also false if an earlier attempt of this request created the task.
        joined_existing_task = reply.task_id != task_id
        return AsyncTaskHandle(self._client, reply.task_id, joined=joined_existing_task)

    async def backfill(
        self, since: datetime, until: datetime | None = None, *, limit: int = BACKFILL_COUNT
    ) -> list[AsyncTaskHandle]:
        """Submits the schedule's task for past due times; see `Schedule.backfill`."""
        first_ms = max(wall_ms(since, "since"), 1)  # In the protocol, 0 means that no date is set.
        last_ms = WALL_MS_MAX if until is None else wall_ms(until, "until")
        if last_ms < first_ms:
            raise ValueError("until: must not be before since")
        last_ms = min(last_ms, await self._cluster_wall_ms())
        times = await self._due_times(first_ms, last_ms, limit)
        handles: list[AsyncTaskHandle] = []
        for start in range(0, len(times), TIME_COUNT_MAX):
            command = BackfillSchedule(times[start : start + TIME_COUNT_MAX], self.name)
            answers = batch_answers(command, await self._client.call(command))
            errors = []
            for answer in answers:
                if isinstance(answer, TaskqError):
                    errors.append(answer)
                else:
                    handle = AsyncTaskHandle(self._client, answer.task_id, joined=not answer.made)
                    handles.append(handle)
            if errors:
                created = [handle for handle in handles if not handle.joined]
                error = errors[0]
                error.add_note(f"Tasks were created for {len(created)} of {len(times)} due times.")
                raise error
        return handles

    async def _cluster_wall_ms(self) -> int:
        """Returns the cluster's current time, which may differ from this machine's clock."""
        # Every reply to `ExplainTasks` includes the time, so any task id will do.
        reply = await self._client.call(ExplainTasks([bytes(16)]))
        return int(reply.wall_ms)

    async def _due_times(self, first_ms: int, last_ms: int, limit: int) -> list[int]:
        """Returns the due times in a range. Raises ValueError if there are more than `limit`."""
        times: list[int] = []
        while True:
            view = await self._client.call(GetSchedule(self.name, TIME_COUNT_MAX, first_ms))
            found = [due for due in view.next_wall_ms if due <= last_ms]
            times += found
            if len(times) > limit:
                text = f"{self.name} has more than {limit} due times since then"
                raise ValueError(f"limit: {text}. Choose a later date, or raise the limit")
            if len(found) < TIME_COUNT_MAX:
                return times
            first_ms = found[-1] + 1  # The next page starts just after the last time found.


class AsyncSchedules(ClientPart):
    """The schedules of a cluster, for asyncio code."""

    def __getitem__(self, name: str) -> AsyncSchedule:
        return AsyncSchedule(self._client, name)

    # Without this, a `for` loop would call `__getitem__` with 0, 1, 2 and so on forever.
    __iter__ = None

    async def put(
        self, name: str, task: TaskSpec | WithoutArguments, **options: Unpack[ScheduleOptions]
    ) -> AsyncSchedule:
        """Creates or changes a schedule, and returns it.

        Repeating the call changes nothing, and a paused schedule stays paused.

        - `name`: the schedule's name.
        - `task`: an app's task, `task.s(arguments)`, or a `TaskSpec`.
        - `cron`: a cron expression for the due times.
        - `timezone`: the time zone for `cron`. The default is UTC.
        - `every`: an interval to use instead of `cron`. It is counted from `start`, or by default
          from now.
        - `start`, `end`: the schedule is due only between these dates.
        - `jitter`: each submit is delayed by up to this long.
        - `overlap`: what to do if the previous run has not ended. "all" (the default) submits
          anyway, "skip" submits nothing, "queue" waits for the previous run, and "cancel" cancels
          it.
        - `grace`: a due time counts as missed once it is overdue by more than this. The default is
          10 s.
        - `catch_up`: which missed due times still get a task: "last" (the default), "all" or
          "none".

        Raises TypeError or ValueError if an option is invalid, and warns about options that are
        easy to misunderstand. A new schedule whose `end` has passed is refused.
        """
        command = put_command(name, spec_of(task), options)
        await self._client.call(await completed_request(self._client, command))
        return self[name]

    async def delete(self, name: str) -> bool:
        """Deletes a schedule; see `Schedule.delete`."""
        return await self[name].delete()

    async def list(
        self, *, queue: str | None = None, limit: int | None = None
    ) -> builtins.list[ScheduleStatus]:
        """Returns the schedules, sorted by name.

        - `queue`: only schedules that submit to this queue.
        - `limit`: the maximum number of schedules.
        """
        pages = self._client.pages(ListSchedules(queue), limit)
        return [schedule_status(view) async for page in pages for view in page]


# `H` is the type of the task handles that the methods return. It differs for clients and apps.
class Schedule[H]:
    """A schedule, as returned by `schedules[name]`.

    Its methods, except for `delete`, raise NotFound if the schedule does not exist.
    """

    def __init__(self, core: AsyncSchedule, handle: Callable[[AsyncTaskHandle], H]) -> None:
        self.core = core
        self.name = core.name
        self._handle = handle  # Converts an async handle to the type that the caller expects.

    def __repr__(self) -> str:
        return f"<Schedule {self.name}>"

    status = blocking(AsyncSchedule.status)
    next = blocking(AsyncSchedule.next)
    pause = blocking(AsyncSchedule.pause)
    resume = blocking(AsyncSchedule.resume)
    delete = blocking(AsyncSchedule.delete)

    def trigger(self) -> H:
        """Submits the schedule's task now, and returns its handle.

        This ignores `overlap`, and also works while the schedule is paused. If an existing task has
        the same unique key, the handle refers to that task, and its `joined` is true.
        """
        return self._handle(finish(thread_core(self).trigger()))

    def backfill(
        self, since: datetime, until: datetime | None = None, *, limit: int = BACKFILL_COUNT
    ) -> list[H]:
        """Submits the schedule's task for each due time in a past period, ignoring `overlap`.

        - `since`: the start of the period, inclusive.
        - `until`: the end of the period, inclusive. The default is now.
        - `limit`: if the period has more due times than this, the method raises ValueError and
          submits nothing.

        Returns a handle for each due time. No new task is created if the task for that due time is
        still stored, or if another task has the same unique key. The handle's `joined` is then
        true. It is therefore safe to call this again after an error such as QueueFull.
        """
        handles = finish(thread_core(self).backfill(since, until, limit=limit))
        return [self._handle(handle) for handle in handles]


class Schedules[H]:
    """The schedules of a cluster: `app.schedules` and `client.schedules`.

    `schedules[name]` returns a `Schedule` without a request. `name in schedules`,
    `del schedules[name]` and loops over the names work as with a dictionary. For example:

        app.schedules.put("nightly-report", send_report, cron="30 2 * * *")
        app.schedules["nightly-report"].pause("The mail server is down.")
    """

    def __init__(self, core: AsyncSchedules, handle: Callable[[AsyncTaskHandle], H]) -> None:
        self.core = core
        self._handle = handle

    def __getitem__(self, name: str) -> Schedule[H]:
        return Schedule(self.core[name], self._handle)

    def __delitem__(self, name: str) -> None:
        self.delete(name)

    def __contains__(self, name: str) -> bool:
        try:
            self[name].status(count=0)
        except NotFound:
            return False
        return True

    def __iter__(self) -> Iterator[str]:
        return (schedule.name for schedule in self.list())

    def put(
        self, name: str, task: TaskSpec | WithoutArguments, **options: Unpack[ScheduleOptions]
    ) -> Schedule[H]:
        finish(thread_core(self).put(name, task, **options))
        return self[name]

    put.__doc__ = AsyncSchedules.put.__doc__
    delete = blocking(AsyncSchedules.delete)
    list = blocking(AsyncSchedules.list)


def schedule_status(view: ScheduleView) -> ScheduleStatus:
    """Converts the protocol's record of a schedule to a `ScheduleStatus`."""

    def date(wall_ms: int) -> datetime:
        return _date(wall_ms, view.timezone)

    return status_of(
        ScheduleStatus,
        view,
        cron=view.cron or None,
        every=view.every_ms / 1000 if view.every_ms else None,
        start=date(view.start_wall_ms) if view.start_wall_ms else None,
        end=date(view.end_wall_ms) if view.end_wall_ms else None,
        jitter=view.jitter_ms / 1000,
        grace=view.grace_ms / 1000,
        app=view.app or None,
        next=[date(due) for due in view.next_wall_ms],
        late=view.late_ms / 1000,
        recent=[
            ScheduledRun(UUID(bytes=task_id), date(due), TaskState(state) if state else None)
            for task_id, due, state in view.recent
        ],
        warnings=list(view.warnings),
    )


def _date(wall_ms: int, timezone: str) -> datetime:
    """Converts Unix milliseconds to a date in a time zone.

    Falls back to UTC if this machine does not know the zone, or if the converted date would be
    after the year 9999.
    """
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=wall_ms)
    try:
        return moment.astimezone(zone_of(timezone))
    except ValueError, OverflowError:
        return moment
