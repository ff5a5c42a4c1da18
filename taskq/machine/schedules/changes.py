"""Handles the commands that create, change, delete, pause and resume a schedule.

A schedule is stored in two records. One has its timing and state. The other is its *template*, with
the payload and options of the task to submit. `release.py` uses the same functions for the
schedules that an app declares in its code.
"""

from collections.abc import Sequence
from dataclasses import replace

from taskq.cron.schedules import timing_of
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records.record import pack
from taskq.machine.schedules.memory import Schedule, Schedules
from taskq.messages.schedules import (
    SCHEDULE_COUNT_MAX,
    SCHEDULES_SIZE_MAX,
    DeleteSchedule,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    check_schedule,
)
from taskq.results import Done

# The fields of `PutSchedule` that make up the template: `payload` and all fields after it.
TEMPLATE_FIELDS = PutSchedule._fields[PutSchedule._fields.index("payload") :]


def put_schedule(state: State, command: PutSchedule) -> Done | Refusal:
    """Creates or changes a schedule.

    Refuses with `ALREADY_EXISTS` if an app's code declares the schedule. See `why_not` for the
    other refusals.
    """
    existing = state.memory(Schedules).by_name.get(command.name)
    if existing is not None and existing.app:
        text = f"the schedule {existing.name} is declared in the code of the app {existing.app}"
        return refuse(ErrorCode.ALREADY_EXISTS, f"{text}: change it there")
    refusal = why_not(state, [command])
    if refusal is not None:
        return refusal
    store(state, command, app="")
    return Done()


def why_not(state: State, commands: Sequence[PutSchedule]) -> Refusal | None:
    """Returns a refusal if these schedules cannot all be stored.

    The error code is `INVALID_REQUEST` or `PAYLOAD_TOO_LARGE` for a bad schedule, and `WRONG_STATE`
    if the cluster has no capacity left.
    """
    schedules = state.memory(Schedules)
    size_max = state.settings.payload_size_max
    count = len(schedules.by_name)
    size = schedules.size
    for command in commands:
        try:
            check_schedule(command, state.level)
        except ValueError as error:
            return invalid(command, error)
        if len(command.payload) > size_max:
            text = f"payload: {len(command.payload)} bytes exceed payload_size_max ({size_max})"
            return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
        existing = schedules.by_name.get(command.name)
        if existing is None:
            count += 1
        else:
            size -= existing.size
        size += len(_template(command))
    if count > SCHEDULE_COUNT_MAX or size > SCHEDULES_SIZE_MAX:
        bounds = f"{SCHEDULE_COUNT_MAX} schedules, with {SCHEDULES_SIZE_MAX} bytes of tasks"
        return refuse(ErrorCode.WRONG_STATE, f"a cluster has at most {bounds}: delete some")
    return None


def store(state: State, command: PutSchedule, app: str) -> bool:
    """Stores a valid schedule, and returns whether anything has changed.

    The next due time is kept unless the timing changes. `app` is the app that declares the
    schedule, or empty.
    """
    schedule = changed(state, command, app)
    if schedule is None:
        return False
    template = _template(command)
    state.memory(Schedules).put_template(command.name, template)
    state.memory(Schedules).size += len(template) - schedule.size
    schedule.size = len(template)
    schedule.rests_until = 0  # Retry a postponed run at once.
    # The delay that was chosen for the next run must not exceed the new maximum.
    schedule.jitter_ms = min(schedule.jitter_ms, schedule.jitter_max_ms)
    state.memory(Schedules).revise(schedule)
    return True


def changed(state: State, command: PutSchedule, app: str) -> Schedule | None:
    """Returns the schedule that would result from a command, or None if nothing would change."""
    timing = timing_of(command, state.wall)
    existing = state.memory(Schedules).by_name.get(command.name)
    schedule = replace(
        existing or Schedule(timing, command.name, since=state.wall),
        queue=command.queue,
        task=command.task,
        jitter_max_ms=command.jitter_ms,
        overlap=command.overlap,
        catch_up=command.catch_up,
        grace_ms=command.grace_ms,
        app=app,
    )
    if timing.every_ms == schedule.timing.every_ms and timing.start == schedule.timing.start:
        # An unchanged interval continues to count from its original starting point.
        timing = timing._replace(anchor=schedule.timing.anchor)
    if timing != schedule.timing:
        schedule.timing = timing
        schedule.reset_plan(state.wall)
    if schedule == existing:
        stored_template = state.memory(Schedules).template(command.name)
        if stored_template == _template(command):
            return None
    return schedule


def _template(command: PutSchedule) -> bytes:
    return pack(*[getattr(command, name) for name in TEMPLATE_FIELDS])


def delete_schedule(state: State, command: DeleteSchedule) -> Done | Refusal:
    """Deletes a schedule. May refuse with `NOT_FOUND`."""
    if command.name not in state.memory(Schedules).by_name:
        return not_found(command.name)
    state.memory(Schedules).remove(command.name)
    state.note_deletion()
    return Done()


def pause_schedule(state: State, command: PauseSchedule) -> Done | Refusal:
    """Pauses a schedule, and drops its overdue runs. May refuse with `NOT_FOUND`."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    schedule.paused = True
    schedule.note = command.note
    schedule.reset_plan(state.wall)
    state.memory(Schedules).revise(schedule)
    return Done()


def resume_schedule(state: State, command: ResumeSchedule) -> Done | Refusal:
    """Resumes a schedule if it is paused. May refuse with `NOT_FOUND`."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    if schedule.paused:
        schedule.paused = False
        schedule.note = ""
        schedule.reset_plan(state.wall)
        state.memory(Schedules).revise(schedule)
    return Done()


def not_found(name: str) -> Refusal:
    """Returns the refusal for a schedule that does not exist, or that the caller may not see."""
    return refuse(ErrorCode.NOT_FOUND, f"there is no schedule {name}")


def invalid(command: PutSchedule, error: ValueError) -> Refusal:
    """Returns the refusal for a schedule with an invalid field."""
    return refuse(ErrorCode.INVALID_REQUEST, f"schedule {command.name}: {error}")
