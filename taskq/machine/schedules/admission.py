"""What the leader checks before a request about schedules goes on: what `apply` cannot know.

A schedule belongs to the queue of its task. For a key that is limited to other queues it does not
exist, but its name is taken.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from taskq.due_times import check_cron
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.schedules.changes import invalid, not_found
from taskq.machine.schedules.declaration import load_app, puts_of, schedules_of
from taskq.messages.schedules import DeclareSchedules, ListSchedules, PutSchedule

if TYPE_CHECKING:
    from taskq.machine.queries import Limit
    from taskq.machine.state import State


def puts_in(command: PutSchedule | DeclareSchedules) -> list[PutSchedule]:
    """The schedules of a command."""
    return [command] if isinstance(command, PutSchedule) else puts_of(command)


def uncomputable(command: PutSchedule | DeclareSchedules) -> Refusal | None:
    """Refuses a cron expression or a time zone that this node cannot read."""
    for put in puts_in(command):
        try:
            check_cron(put.cron, put.timezone)
        except ValueError as error:
            return invalid(put, error)
    return None


def by_name(state: State, message: Any, limit: Limit) -> Refusal | None:
    """The rule of messages about a schedule that exists."""
    schedule = state.schedules.by_name.get(message.name)
    return None if schedule and limit.covers(schedule.queue) else not_found(message.name)


def by_filter(_: State, question: ListSchedules, limit: Limit) -> Refusal | None:
    """A listing leaves out the schedules of other queues."""
    return None if question.queue is None else _uncovered(question.queue, limit)


def by_put(state: State, command: PutSchedule, limit: Limit) -> Refusal | None:
    """The key must cover the schedule as it is, and as it will be."""
    known = state.schedules.by_name.get(command.name)
    if known is not None and not limit.covers(known.queue):
        return _in_use(command.name)
    return _uncovered(command.queue, limit)


def by_declaration(state: State, command: DeclareSchedules, limit: Limit) -> Refusal | None:
    """The key must cover all schedules of the app, old and new, and one of its known queues."""
    known = load_app(state, command.app)
    if known is not None and known.queues and not any(map(limit.covers, known.queues)):
        return _in_use(command.app)
    if not all(limit.covers(one.queue) for one in schedules_of(state, command.app)):
        return _in_use(command.app)
    return next(filter(None, (by_put(state, put, limit) for put in puts_of(command))), None)


def _uncovered(queue: str, limit: Limit) -> Refusal | None:
    if limit.covers(queue):
        return None
    return refuse(ErrorCode.PERMISSION_DENIED, f"the key is limited to other queues than {queue}")


def _in_use(name: str) -> Refusal:
    text = f"the name {name} is in use for a queue that the key does not cover"
    return refuse(ErrorCode.PERMISSION_DENIED, text)
