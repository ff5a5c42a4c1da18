"""What is told of schedules. Due times after the next are computed by the node that answers."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import nsmallest
from itertools import islice

from taskq.cron.expression import Effort
from taskq.cron.schedules import timing_warnings
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import BEHIND, KeyScope, asked_queue, covers, prefix_of
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.schedules.changes import not_found
from taskq.machine.schedules.memory import RUN_SIZE, Schedule, Schedules
from taskq.messages.schedules import (
    GetSchedule,
    ListSchedules,
    SchedulePage,
    ScheduleRun,
    ScheduleView,
)

# Ten tasks are read for each schedule of a page: about 15 ms in all.
PAGE_COUNT_MAX = 100
LISTED_TIME_COUNT = 3
# After this many steps of an `Effort`, the rest of a page shows only the due time that is stored.
STEPS_MAX = 16_000


def list_schedules(state: State, command: ListSchedules, scope: KeyScope | None) -> SchedulePage:
    """Schedules in the order of their names."""
    after = (command.after or b"").decode("utf-8", "replace")
    count = min(command.limit, PAGE_COUNT_MAX)
    names = _names_after(state.memory(Schedules), command.queue, after, scope, count + 1)
    found = [state.memory(Schedules).by_name[name] for name in names[:count]]
    effort = Effort()
    views = [_view(state, one, _next_times(one, LISTED_TIME_COUNT, effort)) for one in found]
    return SchedulePage(views, views[-1].name.encode() if len(names) > count else None)


def _names_after(
    schedules: Schedules, queue: str | None, after: str, scope: KeyScope | None, count: int
) -> list[str]:
    """The first `count` names of schedules of a queue, or of all that the asker may know of."""
    names, by_queue = schedules.names, schedules.by_queue
    if queue is None and scope is None:
        start = bisect_right(names, after)
        return names[start : start + count]
    queue = asked_queue(queue, scope)
    first, last = (prefix_of(scope), prefix_of(scope) + BEHIND) if queue is None else (queue, queue)
    found: list[str] = []
    position = bisect_left(by_queue, (first, ""))
    while position < len(by_queue) and by_queue[position][0] <= last:
        one = by_queue[position][0]
        start = bisect_right(by_queue, (one, after), position)
        position = bisect_right(by_queue, (one, BEHIND), position)
        if covers(scope, one):
            found += [name for _, name in by_queue[start : min(start + count, position)]]
    return nsmallest(count, found)


def get_schedule(state: State, command: GetSchedule, _: KeyScope | None) -> ScheduleView | Refusal:
    """Refused: NOT_FOUND; WRONG_STATE if this node cannot compute the due times of a backfill."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    if command.since_wall_ms is None:
        return _view(state, schedule, _next_times(schedule, command.time_count, Effort()))
    try:
        times = schedule.timing.times(schedule.timing.following(command.since_wall_ms - 1))
        return _view(state, schedule, list(islice(times, command.time_count)))
    except ValueError as error:
        return refuse(ErrorCode.WRONG_STATE, str(error))


def _next_times(schedule: Schedule, count: int, effort: Effort) -> list[int]:
    timing, stored = schedule.timing, [schedule.due][:count] if schedule.due else []
    if schedule.paused or effort.steps >= STEPS_MAX:
        return stored
    try:
        first = schedule.due if schedule.planned else timing.following(schedule.since, effort)
        return list(islice(timing.times(first, effort), count))
    except ValueError:  # this node lacks the zone
        return stored


def _view(state: State, schedule: Schedule, times: list[int]) -> ScheduleView:
    timing, recent = schedule.timing, schedule.recent
    return ScheduleView(
        name=schedule.name,
        queue=schedule.queue,
        task=schedule.task,
        cron=timing.cron,
        every_ms=timing.every_ms,
        timezone=timing.timezone,
        start_wall_ms=timing.start,
        end_wall_ms=timing.end,
        jitter_ms=schedule.jitter_max_ms,
        overlap=schedule.overlap,
        catch_up=schedule.catch_up,
        grace_ms=schedule.grace_ms,
        app=schedule.app,
        paused=schedule.paused,
        note=schedule.note,
        next_wall_ms=times,
        late_ms=schedule.late_ms(state.wall),
        waits=schedule.waits,
        runs=schedule.runs,
        skipped=schedule.skipped,
        missed=schedule.missed,
        recent=[_run(state, recent[at : at + RUN_SIZE]) for at in range(0, len(recent), RUN_SIZE)],
        warnings=timing_warnings(timing),
    )


def _run(state: State, run: bytes) -> ScheduleRun:
    task_id, due = run[:-8], keys.from_u64(run[-8:])
    task = state.tasks.load(task_id)
    return ScheduleRun(task_id, due, None if task is None else task.state)
