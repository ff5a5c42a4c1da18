"""`client.schedules` and `app.schedules`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Generic, TypeVar, Unpack
from uuid import UUID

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

H = TypeVar("H")
# A backfill of more due times is more likely a wrong date than a wish.
BACKFILL_COUNT = 1_000


@dataclass(frozen=True, slots=True)
class ScheduledRun:
    """A task that a schedule made. `state` is None if the task is no longer kept."""

    id: UUID
    due: datetime
    state: TaskState | None


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """A schedule. Durations are seconds; dates are in its time zone.

    - `app`: the app whose code defines it; None if it was created at run time.
    - `next`: its next due times. `late`: how long the first of them is overdue.
    - `waits`: why the last due time has no task; empty if it has one.
    - `runs`: tasks that it made. `recent`: the last ten, the newest first.
    - `skipped`, `missed`: due times that `overlap` or a refusal, and that `catch_up` left out.
    - `warnings`: what its timing means, if that is easily misread.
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
        """Its settings, its last runs, and its next `count` due times (at most 100)."""
        return schedule_status(await self._client.call(GetSchedule(self.name, count)))

    async def next(self, count: int = 1) -> list[datetime]:
        """Its next due times, at most 100. There are none during a pause."""
        return (await self.status(count)).next

    async def pause(self, note: str = "") -> None:
        """Pauses it: it has no due times until it is resumed. `note` records the reason."""
        await self._client.call(PauseSchedule(self.name, note))

    async def resume(self) -> None:
        """Resumes it at its first due time after now."""
        await self._client.call(ResumeSchedule(self.name))

    async def delete(self) -> bool:
        """Deletes it; tasks that it made stay. Returns False if it was not there any more."""
        try:
            await self._client.call(DeleteSchedule(self.name))
        except NotFound:
            return False
        return True

    async def trigger(self) -> AsyncTaskHandle:
        """See `Schedule.trigger`."""
        task_id = new_task_id()
        reply = await self._client.call(TriggerSchedule(self.name, task_id))
        # Not `made`: that is false, too, if the request was repeated after its answer was lost.
        return AsyncTaskHandle(self._client, reply.task_id, reply.task_id != task_id)

    async def backfill(
        self, since: datetime, until: datetime | None = None, *, limit: int = BACKFILL_COUNT
    ) -> list[AsyncTaskHandle]:
        """See `Schedule.backfill`."""
        first = max(wall_ms(since, "since"), 1)
        last = WALL_MS_MAX if until is None else wall_ms(until, "until")
        if last < first:
            raise ValueError("until: must not be before since")
        times = await self._times(first, min(last, await self._now()), limit)
        handles: list[AsyncTaskHandle] = []
        for start in range(0, len(times), TIME_COUNT_MAX):
            command = BackfillSchedule(times[start : start + TIME_COUNT_MAX], self.name)
            answers = batch_answers(command, await self._client.call(command))
            handles += [
                AsyncTaskHandle(self._client, one.task_id, not one.made)
                for one in answers
                if not isinstance(one, TaskqError)
            ]
            if error := next((one for one in answers if isinstance(one, TaskqError)), None):
                made = sum(not one.joined for one in handles)
                error.add_note(f"Tasks were created for {made} of {len(times)} due times.")
                raise error
        return handles

    async def _now(self) -> int:
        """The cluster's wall time, which every explanation has. This machine's clock may differ."""
        return int((await self._client.call(ExplainTasks([bytes(16)]))).wall_ms)

    async def _times(self, first: int, last: int, limit: int) -> list[int]:
        times: list[int] = []
        while True:
            view = await self._client.call(GetSchedule(self.name, TIME_COUNT_MAX, first))
            found = [due for due in view.next_wall_ms if due <= last]
            times += found
            if len(times) > limit:
                text = f"{self.name} has more than {limit} due times since then"
                raise ValueError(f"limit: {text}. Choose a later date, or raise the limit")
            if len(found) < TIME_COUNT_MAX:
                return times
            first = found[-1] + 1


class AsyncSchedules(ClientPart):
    """The schedules of a cluster, for asyncio code."""

    def __getitem__(self, name: str) -> AsyncSchedule:
        return AsyncSchedule(self._client, name)

    # Without this, Python would ask for the schedules 0, 1, 2 ... for ever.
    __iter__ = None

    async def put(
        self, name: str, task: TaskSpec | WithoutArguments, **options: Unpack[ScheduleOptions]
    ) -> AsyncSchedule:
        """Creates or changes a schedule. Repeating the call changes nothing; a pause is kept.

        `task` is a task of an app, `task.s(arguments)`, or a `TaskSpec`. The options:

        - `cron`, read in `timezone` (default UTC), or `every`: when it is due.
        - `start`, `end`: no due time before or after. `every` counts from `start`, else from now.
        - `jitter`: each run is submitted up to this much later.
        - `overlap`, if the run before has not ended: "all" (default) submits, "skip" does not,
          "queue" waits for that run, "cancel" cancels it.
        - `catch_up`: which due times run if they passed more than `grace` (default 10 s) ago: the
          "last" (default), "all" or "none".

        Raises TypeError or ValueError, naming the option. Warns of options that are easily
        misread. A new schedule whose `end` has passed is refused.
        """
        await self._client.call(put_command(name, spec_of(task), options))
        return self[name]

    async def delete(self, name: str) -> bool:
        """Deletes a schedule; see `Schedule.delete`."""
        return await self[name].delete()

    async def list(
        self, *, queue: str | None = None, limit: int | None = None
    ) -> list[ScheduleStatus]:
        """All schedules by name, or those of a queue; at most `limit`."""
        pages = self._client.pages(ListSchedules(queue), limit)
        return [schedule_status(view) async for page in pages for view in page]


class Schedule(Generic[H]):
    """A schedule, made by `schedules[name]`. Its methods raise NotFound if there is none."""

    def __init__(self, core: AsyncSchedule, handle: Callable[[AsyncTaskHandle], H]) -> None:
        self.core = core
        self.name = core.name
        self._handle = handle

    def __repr__(self) -> str:
        return f"<Schedule {self.name}>"

    status = blocking(AsyncSchedule.status)
    next = blocking(AsyncSchedule.next)
    pause = blocking(AsyncSchedule.pause)
    resume = blocking(AsyncSchedule.resume)
    delete = blocking(AsyncSchedule.delete)

    def trigger(self) -> H:
        """Submits its task now, also during a pause and whatever `overlap` says. Returns the
        task's handle; its `joined` is true if an earlier task has the unique key."""
        return self._handle(finish(thread_core(self).trigger()))

    def backfill(
        self, since: datetime, until: datetime | None = None, *, limit: int = BACKFILL_COUNT
    ) -> list[H]:
        """Submits its task for each due time from `since` to `until` (default: now), both included,
        whatever `overlap` says. Returns a handle for each due time. Its `joined` is true if no task
        was made for it: the task of that due time is still kept, or another has the unique key.

        A due time whose task is still kept gets no second one. So after an error such as QueueFull,
        call it again. Raises ValueError, and submits nothing, for more than `limit` due times.
        """
        made = finish(thread_core(self).backfill(since, until, limit=limit))
        return [self._handle(one) for one in made]


class Schedules(Generic[H]):
    """The schedules of a cluster: `app.schedules` and `client.schedules`.

    `schedules[name]` is a `Schedule`, and sends no request. `name in schedules`,
    `del schedules[name]` and loops over the names work as with a dictionary.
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
            self[name].status(0)
        except NotFound:
            return False
        return True

    def __iter__(self) -> Iterator[str]:
        return (one.name for one in self.list())

    def put(
        self, name: str, task: TaskSpec | WithoutArguments, **options: Unpack[ScheduleOptions]
    ) -> Schedule[H]:
        finish(thread_core(self).put(name, task, **options))
        return self[name]

    put.__doc__ = AsyncSchedules.put.__doc__
    delete = blocking(AsyncSchedules.delete)
    list = blocking(AsyncSchedules.list)


def schedule_status(view: ScheduleView) -> ScheduleStatus:
    """The status of a reply."""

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
    """In UTC if this machine lacks the zone, or the date would be after the year 9999 there."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=wall_ms)
    try:
        return moment.astimezone(zone_of(timezone))
    except (ValueError, OverflowError):
        return moment
