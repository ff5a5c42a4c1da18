"""What clients do to a schedule: put, delete, pause, resume."""

from __future__ import annotations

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

# The fields of a `PutSchedule` that are the record of its task.
TEMPLATE_FIELDS = PutSchedule._fields[PutSchedule._fields.index("payload") :]


def put_schedule(state: State, command: PutSchedule) -> Done | Refusal:
    """Refused: INVALID_REQUEST, PAYLOAD_TOO_LARGE, WRONG_STATE, and ALREADY_EXISTS for a schedule
    that stands in code."""
    known = state.memory(Schedules).by_name.get(command.name)
    if known is not None and known.app:
        text = f"the schedule {known.name} is declared in the code of the app {known.app}"
        return refuse(ErrorCode.ALREADY_EXISTS, f"{text}: change it there")
    refusal = why_not(state, [command])
    if refusal is not None:
        return refusal
    store(state, command, "")
    return Done()


def why_not(state: State, commands: Sequence[PutSchedule]) -> Refusal | None:
    """Why these schedules cannot all be stored, or None."""
    schedules, size_max = state.memory(Schedules), state.settings.payload_size_max
    count, size = len(schedules.by_name), schedules.size
    for command in commands:
        try:
            check_schedule(command, state.level)
        except ValueError as error:
            return invalid(command, error)
        if len(command.payload) > size_max:
            text = f"payload: {len(command.payload)} bytes exceed payload_size_max ({size_max})"
            return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)
        known = schedules.by_name.get(command.name)
        count += known is None
        size += len(_template(command)) - (0 if known is None else known.size)
    if count > SCHEDULE_COUNT_MAX or size > SCHEDULES_SIZE_MAX:
        most = f"{SCHEDULE_COUNT_MAX} schedules, with {SCHEDULES_SIZE_MAX} bytes of tasks"
        return refuse(ErrorCode.WRONG_STATE, f"a cluster has at most {most}: delete some")
    return None


def store(state: State, command: PutSchedule, app: str) -> bool:
    """Makes or changes a schedule. Its next due time stays unless its timing changes. Returns
    whether anything has changed."""
    schedule = changed(state, command, app)
    if schedule is None:
        return False
    template = _template(command)
    state.memory(Schedules).put_template(command.name, template)
    state.memory(Schedules).size += len(template) - schedule.size
    schedule.size, schedule.rests_until = len(template), 0
    schedule.jitter_ms = min(schedule.jitter_ms, schedule.jitter_max_ms)
    state.memory(Schedules).revise(schedule)
    return True


def changed(state: State, command: PutSchedule, app: str) -> Schedule | None:
    """A copy of the schedule as the command wants it; None if it is so already."""
    timing = timing_of(command, state.wall)
    known = state.memory(Schedules).by_name.get(command.name)
    schedule = replace(
        known or Schedule(timing, command.name, since=state.wall),
        queue=command.queue,
        task=command.task,
        jitter_max_ms=command.jitter_ms,
        overlap=command.overlap,
        catch_up=command.catch_up,
        grace_ms=command.grace_ms,
        app=app,
    )
    if (timing.every_ms, timing.start) == (schedule.timing.every_ms, schedule.timing.start):
        timing = timing._replace(anchor=schedule.timing.anchor)
    if timing != schedule.timing:
        schedule.timing = timing
        schedule.begin_anew(state.wall)
    if schedule == known and state.memory(Schedules).template(command.name) == _template(command):
        return None
    return schedule


def _template(command: PutSchedule) -> bytes:
    return pack(*[getattr(command, name) for name in TEMPLATE_FIELDS])


def delete_schedule(state: State, command: DeleteSchedule) -> Done | Refusal:
    """Refused: NOT_FOUND."""
    if command.name not in state.memory(Schedules).by_name:
        return not_found(command.name)
    state.memory(Schedules).remove(command.name)
    return Done()


def pause_schedule(state: State, command: PauseSchedule) -> Done | Refusal:
    """Due times that still wait are dropped. Refused: NOT_FOUND."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    schedule.paused, schedule.note = True, command.note
    schedule.begin_anew(state.wall)
    state.memory(Schedules).revise(schedule)
    return Done()


def resume_schedule(state: State, command: ResumeSchedule) -> Done | Refusal:
    """A schedule that is not paused stays as it is. Refused: NOT_FOUND."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    if schedule.paused:
        schedule.paused, schedule.note = False, ""
        schedule.begin_anew(state.wall)
        state.memory(Schedules).revise(schedule)
    return Done()


def not_found(name: str) -> Refusal:
    """The answer about a schedule that is not there, or that the key may not see."""
    return refuse(ErrorCode.NOT_FOUND, f"there is no schedule {name}")


def invalid(command: PutSchedule, error: ValueError) -> Refusal:
    """The answer to a schedule with an invalid field."""
    return refuse(ErrorCode.INVALID_REQUEST, f"schedule {command.name}: {error}")
