"""Answers the queries that list and describe schedules.

Only a schedule's next due time is stored. The answering node computes the later due times.
"""

from bisect import bisect_left, bisect_right
from heapq import nsmallest
from itertools import islice

from taskq.cron.expression import Effort
from taskq.cron.schedules import timing_warnings
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import BEHIND, KeyScope, asked_queue, covers, prefix_of
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.schedules.changes import not_found
from taskq.machine.schedules.memory import RUN_SIZE, Schedule, Schedules
from taskq.messages.schedules import (
    GetSchedule,
    ListSchedules,
    SchedulePage,
    ScheduleRun,
    ScheduleView,
)

# The maximum page size. A full page takes about 15 ms, because ten tasks are read per schedule.
PAGE_COUNT_MAX = 100
# The number of upcoming due times that a listing shows for each schedule.
LISTED_TIME_COUNT = 3
# Bounds the search for due times in one page, in the steps that `Effort` counts. The remaining
# schedules of the page show only their stored due time.
STEPS_MAX = 16_000


def list_schedules(state: State, command: ListSchedules, scope: KeyScope | None) -> SchedulePage:
    """Returns a page of schedules, sorted by name."""
    after = (command.after or b"").decode("utf-8", "replace")
    count = min(command.limit, PAGE_COUNT_MAX)
    # Take one extra name to detect a further page.
    names = _names_after(state.memory(Schedules), command.queue, after, scope, count + 1)
    effort = Effort()
    views = []
    for name in names[:count]:
        schedule = state.memory(Schedules).by_name[name]
        times = _next_times(schedule, LISTED_TIME_COUNT, effort)
        views.append(_view(state, schedule, times))
    cursor = views[-1].name.encode() if len(names) > count else None
    return SchedulePage(views, cursor)


def _names_after(
    schedules: Schedules, queue: str | None, after: str, scope: KeyScope | None, count: int
) -> list[str]:
    """Returns up to `count` schedule names that follow `after`, within the queue and scope."""
    names = schedules.names
    by_queue = schedules.by_queue
    if queue is None and scope is None:
        start = bisect_right(names, after)
        return names[start : start + count]
    queue = asked_queue(queue, scope)
    if queue is None:
        # The scope may cover several queues, whose names all begin with this prefix.
        first_queue = prefix_of(scope)
        last_queue = first_queue + BEHIND  # `BEHIND` sorts after every character of a name.
    else:
        first_queue = queue
        last_queue = queue
    # `by_queue` has sorted pairs of queue and name. Take up to `count` names from each queue.
    candidates: list[str] = []
    position = bisect_left(by_queue, (first_queue, ""))
    while position < len(by_queue):
        current_queue, _ = by_queue[position]
        if current_queue > last_queue:
            break
        start = bisect_right(by_queue, (current_queue, after), position)
        end = bisect_right(by_queue, (current_queue, BEHIND), position)
        if covers(scope, current_queue):
            candidates += [name for _, name in by_queue[start : min(start + count, end)]]
        position = end
    return nsmallest(count, candidates)


def get_schedule(state: State, command: GetSchedule, _: KeyScope | None) -> ScheduleView | Refusal:
    """Returns one schedule with its upcoming due times. May refuse with `NOT_FOUND`.

    A backfill sets `since_wall_ms` to get the due times from then on. That query is refused with
    `WRONG_STATE` if this node cannot compute the times.
    """
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    if command.since_wall_ms is None:
        return _view(state, schedule, _next_times(schedule, command.time_count, Effort()))
    try:
        # `following` excludes its argument, so subtract 1 to include `since_wall_ms` itself.
        first = schedule.timing.following(command.since_wall_ms - 1)
        times = schedule.timing.times(first)
        return _view(state, schedule, list(islice(times, command.time_count)))
    except ValueError as error:
        return refuse(ErrorCode.WRONG_STATE, str(error))


def _next_times(schedule: Schedule, count: int, effort: Effort) -> list[int]:
    """Returns up to `count` upcoming due times. Falls back to the stored due time alone."""
    timing = schedule.timing
    # `schedule.due` is 0 if no due time is stored.
    stored = [schedule.due] if schedule.due and count else []
    if schedule.paused or effort.steps >= STEPS_MAX:
        return stored
    try:
        # Until the leader has planned a new or resumed schedule, no due time is stored.
        first = schedule.due if schedule.planned else timing.following(schedule.since, effort)
        return list(islice(timing.times(first, effort), count))
    except ValueError:  # This node does not know the time zone.
        return stored


def _view(state: State, schedule: Schedule, times: list[int]) -> ScheduleView:
    timing = schedule.timing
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
        recent=_recent_runs(state, schedule),
        warnings=timing_warnings(timing),
    )


def _recent_runs(state: State, schedule: Schedule) -> list[ScheduleRun]:
    """Decodes `schedule.recent`, and adds the state of each task that still exists."""
    runs = []
    for offset in range(0, len(schedule.recent), RUN_SIZE):
        encoded = schedule.recent[offset : offset + RUN_SIZE]
        task_id = encoded[:ID_SIZE]
        due = keys.from_u64(encoded[ID_SIZE:])
        task = state.tasks.load(task_id)
        runs.append(ScheduleRun(task_id, due, None if task is None else task.state))
    return runs
