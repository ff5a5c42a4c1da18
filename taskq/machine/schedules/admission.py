"""Checks requests about schedules on the leader, before they are written to the log.

There are two kinds of checks, neither of which can run in the replicated state machine:

- `admitted` validates timings. That needs time zone tables, which may differ between nodes.
- The `by_*` functions check an API key's scope. Each returns a refusal, or None if the request is
  allowed.

A schedule belongs to the queue of its task. An API key cannot see schedules outside its scope, and
cannot reuse their names. A *declaration* is a command that lists all schedules defined in an app's
code. A *put* is the definition of one schedule, a `PutSchedule`.
"""

from taskq.cron.due_times import zone_of
from taskq.cron.expression import Effort, expression_of
from taskq.cron.schedules import canonical, check_steps, timing_of
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.schedules.changes import invalid, not_found
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.programs import Declaration, load_app, puts_of, schedules_of
from taskq.messages.schedules import (
    BackfillSchedule,
    DeclareRelease,
    DeclareWorker,
    DeleteSchedule,
    GetSchedule,
    ListSchedules,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    TriggerSchedule,
    check_schedule,
)

# The requests that name an existing schedule.
_ScheduleRequest = (
    BackfillSchedule
    | DeleteSchedule
    | GetSchedule
    | PauseSchedule
    | ResumeSchedule
    | TriggerSchedule
)
# The commands that must pass through `admitted`.
WITH_TIMINGS = (PutSchedule, DeclareRelease, DeclareWorker)
# Bounds the search for due times in one command, in the steps that `Effort` counts. It is enough
# for 1,000 typical cron expressions. Any further schedules are only checked for their syntax.
STEPS_MAX = 32_000


def puts_in(command: PutSchedule | Declaration) -> list[PutSchedule]:
    """Returns the schedules that a command contains."""
    return [command] if isinstance(command, PutSchedule) else puts_of(command)


def admitted(
    state: State, command: PutSchedule | Declaration, wall: int
) -> PutSchedule | Declaration | Refusal:
    """Validates a command's schedules, and returns the command to propose, or a refusal.

    Cron expressions are rewritten to a form that nodes of all versions understand. The command is
    refused for an invalid expression, an unknown time zone, or a new timing that is never due.
    `wall` is the current wall-clock time.
    """
    # One schedule whose end date has passed must not make an app's whole declaration fail.
    is_declaration = not isinstance(command, PutSchedule)
    effort = Effort()
    puts = []
    for original in puts_in(command):
        try:
            put = canonical(original)
            _check(state, put, wall, effort, may_have_ended=is_declaration)
        except ValueError as error:
            return invalid(original, error)
        puts.append(put)
    if isinstance(command, PutSchedule):
        return puts[0]
    return command._replace(schedules=puts)


def _check(
    state: State, put: PutSchedule, wall: int, effort: Effort, *, may_have_ended: bool
) -> None:
    """Raises `ValueError` if a schedule is invalid, or if its new timing is never due."""
    check_schedule(put)
    # The next two calls parse the time zone and the expression only to raise their errors.
    zone_of(put.timezone)
    if put.cron:
        expression_of(put.cron)
    timing = timing_of(put, wall)
    existing = state.memory(Schedules).by_name.get(put.name)
    # Compare the timings without their anchors. An anchor is the time from which an interval is
    # counted. It may depend on `wall`, so it can differ even if the definition is the same.
    if existing is not None and existing.timing._replace(anchor=timing.anchor) == timing:
        return  # The timing is unchanged.
    check_steps(put.cron)
    if effort.steps >= STEPS_MAX:
        return  # The command has used up its budget for searching.
    if timing.following(wall, effort):
        return  # The schedule has a future due time.
    reason = timing.why_never(wall, effort)
    if reason:
        raise ValueError(reason)
    # The only remaining explanation is that the schedule ends before its next due time.
    if not may_have_ended:
        raise ValueError("end: the schedule is never due between now and its end. Give a later end")


def by_name(state: State, message: _ScheduleRequest, scope: KeyScope) -> Refusal | None:
    """Allows a request about an existing schedule if the scope covers the schedule's queue."""
    schedule = state.memory(Schedules).by_name.get(message.name)
    if schedule is None or not scope.covers(schedule.queue):
        return not_found(message.name)
    return None


def by_filter(_: State, question: ListSchedules, scope: KeyScope) -> Refusal | None:
    """Allows a listing unless it names a queue outside the scope. The handler filters the rest."""
    return None if question.queue is None else _uncovered(question.queue, scope)


def by_put(state: State, command: PutSchedule, scope: KeyScope) -> Refusal | None:
    """Allows storing a schedule if the scope covers both its old and its new queue."""
    existing = state.memory(Schedules).by_name.get(command.name)
    if existing is not None and not scope.covers(existing.queue):
        return _in_use(command.name)
    return _uncovered(command.queue, scope)


def by_declaration(state: State, command: Declaration, scope: KeyScope) -> Refusal | None:
    """Allows a declaration if the scope covers all old and new schedules of the app.

    If the app has declared queues before, the scope must also cover at least one of them.
    """
    existing = load_app(state, command.app)
    if existing is not None and existing.queues and not any(map(scope.covers, existing.queues)):
        return _in_use(command.app)
    if not all(scope.covers(schedule.queue) for schedule in schedules_of(state, command.app)):
        return _in_use(command.app)
    for put in puts_of(command):
        refusal = by_put(state, put, scope)
        if refusal is not None:
            return refusal
    return None


def _uncovered(queue: str, scope: KeyScope) -> Refusal | None:
    if scope.covers(queue):
        return None
    return refuse(ErrorCode.PERMISSION_DENIED, f"the key does not cover the queue {queue}")


def _in_use(name: str) -> Refusal:
    text = f"the name {name} is in use for a queue that the key does not cover"
    return refuse(ErrorCode.PERMISSION_DENIED, text)
