"""Running a task again from one of its steps, or from the top with other arguments.

The task is suspended while `chores.py` drops its steps, which mostly ends in the same entry.
"""

from __future__ import annotations

from typing import Final

from taskq import levels, sealed
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.rules.dead_letter import redrive
from taskq.machine.rules.ending import leave_waiting
from taskq.machine.rules.outcome import repeated
from taskq.machine.rules.submit import why_too_large
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead, name_key
from taskq.machine.steps.runs import begin, end_run, why_no_workflow
from taskq.machine.steps.waking import suspend
from taskq.machine.store.task import (
    BEGUN,
    CANCEL_STORED,
    CANCELLED,
    DEAD,
    DID_WAIT,
    Task,
    no_task,
    shown,
)
from taskq.messages.steps import GRAPH_NAME, SEPARATOR, RedriveFrom, Restart
from taskq.results import Done, OutcomeReply

# Of the steps that belong to a step, the first so many by name are looked at for the earliest.
_PARTS_SEEN: Final = 100


def restart(state: State, command: Restart) -> OutcomeReply | Refusal:
    """Refused: NOT_FOUND, STALE_TOKEN, INVALID_REQUEST, PAYLOAD_TOO_LARGE."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_WAIT)
    task = state.leases.task_of(lease)
    if task.name.startswith(GRAPH_NAME):  # the new plan would have the rights of the old one
        return refuse(ErrorCode.INVALID_REQUEST, "a graph cannot restart")
    headers, head_size = task.headers, task.head_size
    if state.runs(sealed.RESTART_LEVEL) and (key_id := sealed.key_id_of(command.payload)):
        headers = sealed.with_key(headers, key_id)
        head_size += _size_of(headers) - _size_of(task.headers)
    refusal = why_no_workflow(task) or why_too_large(state, len(command.payload), head_size)
    if refusal is not None:
        return refusal
    head = begin(state, task)
    end_run(state, task, lease)
    state.tasks.replace_payload(task, command.payload)
    task.headers, task.head_size = headers, head_size
    if task.has_output:
        state.output.restarted(state, task)
    if head.cancel_point:
        _forget_cancel(state, task, head)
    head.read_signals = command.read
    head.has_restarted = bool(task.parent) and state.runs(levels.MAILBOX)
    _begin_drop(state, task, head, 1)
    task.outcome_state = task.state
    state.tasks.save(task)
    return OutcomeReply(task.state)


def _size_of(headers: dict[str, str]) -> int:
    return sum([len(key.encode()) + len(value.encode()) for key, value in headers.items()])


def redrive_from(state: State, command: RedriveFrom) -> Done | Refusal:
    """Refused: NOT_FOUND, WRONG_STATE, and as a redrive is."""
    task = state.tasks.load(command.task_id)
    if task is None:
        return no_task(command.task_id)
    memory = state.memory(Workflows)
    head = memory.read_head(task.id) if task.steps & BEGUN else None
    if head is not None and command.change_id is not None and head.change_id == command.change_id:
        return Done()
    if task.state != DEAD and not (task.state == CANCELLED and task.keeps_payload):
        text = f"task {shown(task.id)} is neither dead, nor cancelled with its arguments kept"
        return refuse(ErrorCode.WRONG_STATE, text)
    first = _first_made(state, task, command.step) if command.step else 1
    if not first:
        return refuse(ErrorCode.NOT_FOUND, f'task {shown(task.id)} has no step "{command.step}"')
    refusal = redrive(state, task)
    if refusal is not None or head is None:
        return refusal or Done()
    head = memory.head_of(state, task)
    head.change_id = command.change_id
    if head.cancel and not 0 < head.cancel_point < first:
        _forget_cancel(state, task, head)
    leave_waiting(state, task)
    _begin_drop(state, task, head, first)
    state.tasks.save(task)
    return Done()


def _first_made(state: State, task: Task, name: str) -> int:
    """When the step was made, or the first that belongs to it; 0 if there is none."""
    memory = state.memory(Workflows)
    parts = state.view.scan(name_key(task.id, name + SEPARATOR), None, _PARTS_SEEN)
    positions = [memory.position_at(name_key(task.id, name))]
    positions += [keys.from_u64(position) for _, position in parts]
    found = [memory.step_at(task.id, position) for position in positions]
    return min([step.made for step in found if step is not None], default=0)


def _forget_cancel(state: State, task: Task, head: StepsHead) -> None:
    memory = state.memory(Workflows)
    step = memory.step_at(head.id, head.cancel)
    assert step is not None, "a cancel without its step"
    memory.remove(state, head, head.cancel, step)
    head.cancel = head.cancel_point = 0
    task.steps &= ~CANCEL_STORED


def _begin_drop(state: State, task: Task, head: StepsHead, first: int) -> None:
    head.generation += 1
    head.drop_from = min(head.drop_from or first, first)
    head.wanted_told, head.until, head.note = 0, 0, "its old steps to be dropped"
    head.waited_wall = head.passed = 0
    state.memory(Workflows).add_chore(state, head)
    if task.has_output:
        state.output.rewound(state, task)
    task.give_up_place()  # a workflow that restarts again and again must not keep others waiting
    suspend(state, task)
