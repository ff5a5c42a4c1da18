"""How a schedule makes tasks: at a due time, by a trigger, in a backfill."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache

from taskq import levels
from taskq.commands import CancelTask, SubmitTask
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.enqueue import enqueue_one
from taskq.machine.flow.repeats import task_behind
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.records.id_records import made_id
from taskq.machine.records.record import unpack
from taskq.machine.rules.cancel import cancel_task
from taskq.machine.rules.submit import submit
from taskq.machine.schedules.changes import TEMPLATE_FIELDS, not_found
from taskq.machine.schedules.memory import RUN_SIZE, Schedule, Schedules
from taskq.machine.store.task import COMPLETED, Draft, shown
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.schedules import (
    DUE_HEADER,
    RECENT_COUNT,
    SCHEDULE_HEADER,
    BackfillSchedule,
    Fire,
    Firing,
    Triggered,
    TriggerSchedule,
)
from taskq.primitives.shaped import shaped
from taskq.results import BatchReply, Done

# A due time that found no room, or could not be computed, is tried again after this.
RETRY_MS = 2_000
# Refusals that may pass: no room, or a missing limit. After any other the due time is skipped.
_PASSING = (ErrorCode.QUEUE_FULL, ErrorCode.TOO_MANY_QUEUES, ErrorCode.NOT_FOUND)
_FIELD_COUNT = len(Firing._fields)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def fire(state: State, command: Fire) -> Done:
    """Carries out the firings that still fit their schedules."""
    schedules = state.memory(Schedules)
    for fields in command.firings:
        firing: Firing = shaped(Firing, _FIELD_COUNT, fields)
        schedule = schedules.by_name.get(firing.name)
        if schedule is not None and fits(schedule, firing):
            _step(state, schedule, firing)
            schedules.save(schedule)
            schedules.fired += 1
    return Done()


def fits(schedule: Schedule, firing: Firing) -> bool:
    """Whether the schedule is still as the leader saw it."""
    return schedule.revision == firing.revision and schedule.due == firing.due_wall_ms


def _step(state: State, schedule: Schedule, firing: Firing) -> None:
    schedule.rests_until, schedule.waits = 0, firing.problem
    if firing.problem:
        schedule.rests_until = state.wall + RETRY_MS
    elif firing.run_wall_ms > state.wall:
        return  # wall time was set back after the leader had computed it
    elif firing.run_wall_ms:
        _run(state, schedule, firing.run_wall_ms)
    if not schedule.rests_until:
        schedule.since, schedule.offset_ms = firing.since_wall_ms, firing.offset_ms
        schedule.due, schedule.jitter_ms = firing.following_wall_ms, firing.jitter_ms
        schedule.missed += firing.missed
        schedule.planned = True


def _run(state: State, schedule: Schedule, due: int) -> None:
    """Submits the task of a due time, skips it, or sets `rests_until` to come back to it."""
    previous = schedule.previous
    overlaps = schedule.overlap != "all" and _is_under_way(state, previous)
    if overlaps and schedule.overlap == "queue":
        schedule.rests_until = NEVER
        schedule.waits = f"waits for the run before, task {shown(previous)}"
        state.memory(Schedules).awaited[previous] = schedule.name
        return
    if overlaps and schedule.overlap == "skip":
        _skip(schedule, f"the run before, task {shown(previous)}, had not ended")
        return
    task_id = _own_id(state, schedule, run_id(schedule.name, due))
    if overlaps and not state.tasks.knows(task_id):
        cancel_task(state, CancelTask(previous))
    answer = _submit(state, schedule, task_id, due)
    if isinstance(answer, Triggered):
        if answer.made:
            schedule.previous = task_id
        else:
            _skip(schedule, f"task {shown(answer.task_id)} was there already")
    elif answer.code in _PASSING:  # so the texts of a submit's refusals are part of the state
        schedule.rests_until = state.wall + RETRY_MS
        schedule.waits = f"waits: {answer.message}"
    else:
        _skip(schedule, answer.message)


def _skip(schedule: Schedule, why: str) -> None:
    schedule.skipped += 1
    schedule.waits = f"skipped: {why}"


def _is_under_way(state: State, task_id: bytes) -> bool:
    task = state.tasks.load(task_id) if task_id else None
    return task is not None and task.state < COMPLETED


def wake_waiting(state: State) -> None:
    """After each entry: schedules that waited for a task which has ended go on."""
    schedules = state.memory(Schedules)
    if not schedules.awaited:
        return
    for task_id in state.ended:
        schedule = schedules.by_name.get(schedules.awaited.pop(task_id, ""))
        if schedule is not None and (schedule.rests_until, schedule.previous) == (NEVER, task_id):
            schedule.rests_until = 0
            schedules.save(schedule)


def trigger_schedule(state: State, command: TriggerSchedule) -> Triggered | Refusal:
    """Refused: NOT_FOUND, and as a submit."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    # No name has a space, so this is not the id of a due time.
    task_id = command.id or run_id(f"{schedule.name} {state.sequence}", state.wall)
    task_id = _own_id(state, schedule, task_id)
    answer = _submit(state, schedule, task_id, state.wall)
    if isinstance(answer, Triggered) and answer.made:
        schedule.previous, schedule.rests_until = task_id, 0
        state.memory(Schedules).save(schedule)
    return answer


def backfill_schedule(state: State, command: BackfillSchedule) -> BatchReply | Refusal:
    """Refused: NOT_FOUND. Each due time: WRONG_STATE, and as a submit."""
    schedule = state.memory(Schedules).by_name.get(command.name)
    if schedule is None:
        return not_found(command.name)
    answers = [
        _submit(state, schedule, _own_id(state, schedule, run_id(schedule.name, due)), due)
        if due <= state.wall
        else refuse(ErrorCode.WRONG_STATE, f"the due time {_date_text(due)} is in the future")
        for due in command.due_wall_ms
    ]
    state.memory(Schedules).save(schedule)
    return BatchReply([[type(answer) is Triggered, answer] for answer in answers])


def _own_id(state: State, schedule: Schedule, task_id: bytes) -> bytes:
    """The id, or the keyed id in its place if a task of another queue has taken it. A run from
    before the schedule moved to its queue is still its own."""
    if state.lacks(levels.KEYED_IDS):
        return task_id
    own = keyed_id(f"/schedules/{schedule.name}", task_id)
    if state.tasks.knows(own):
        return own
    other = task_behind(state, task_id) if state.tasks.knows(task_id) else None
    is_taken = other is not None and other.queue != schedule.queue
    return own if is_taken and task_id not in schedule.recent else task_id


def _submit(state: State, schedule: Schedule, task_id: bytes, due: int) -> Triggered | Refusal:
    """The caller saves the schedule."""
    options = dict(
        zip(TEMPLATE_FIELDS, unpack(state.memory(Schedules).template(schedule.name)), strict=True)
    )
    headers, terms = options["headers"], options.pop("terms")
    headers[SCHEDULE_HEADER], headers[DUE_HEADER] = schedule.name, _date_text(due)
    if "debounce_ms" in terms and state.runs(levels.SCHEDULE_DEBOUNCE_BOUNDED):
        # Otherwise each due time could put the task off again.
        terms["debounce_max_ms"] = terms.get("debounce_max_ms") or terms["debounce_ms"]
    before = state.counters.submitted
    draft = Draft(list(SubmitTask(task_id, schedule.queue, schedule.task, **options)))
    answer = enqueue_one(state, draft, terms) if terms else submit(state, draft)
    if isinstance(answer, Refusal):
        return answer
    made = state.counters.submitted > before
    if made:
        schedule.runs += 1
        schedule.recent = task_id + keys.u64(due) + schedule.recent[: RUN_SIZE * (RECENT_COUNT - 1)]
    return tuple.__new__(Triggered, (task_id if answer is None else answer.task_id, made))


def run_id(name: str, due: int) -> bytes:
    """The id of the task of a due time."""
    return made_id(due, name.encode())


@lru_cache(maxsize=16)
def _date_text(wall: int) -> str:
    return (_EPOCH + timedelta(milliseconds=wall)).isoformat(timespec="milliseconds")
