"""Running a task again from one of its steps.

The task is suspended while `chores.py` drops its steps, which mostly ends in the same entry.
"""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.rules.dead_letter import redrive
from taskq.machine.rules.ending import leave_waiting
from taskq.machine.steps import deadlocks, undo_log
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead, name_key
from taskq.machine.steps.waking import suspend
from taskq.machine.store.task import (
    BEGUN,
    CANCEL_STORED,
    CANCELLED,
    DEAD,
    REPEATS_NAMES,
    Task,
    no_task,
    shown,
)
from taskq.messages.steps import SEPARATOR, RedriveFrom
from taskq.messages.undos import FINISHED_STATES, RUNNING_STATES
from taskq.results import Done

# Of the steps that belong to a step, the first so many by name are looked at for the earliest.
_PARTS_SEEN: Final = 100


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
    memory.rewound_task = task.id
    refusal = _why_undos_forbid(state, task, first) or redrive(state, task)
    memory.rewound_task = b""
    if refusal is not None or head is None:
        return refusal or Done()
    head = memory.head_of(state, task)
    head.change_id = command.change_id
    if head.cancel and not 0 < head.cancel_point < first:
        forget_cancel(state, task, head)
    leave_waiting(state, task)
    begin_drop(state, task, head, first)
    state.tasks.save(task)
    return Done()


def _why_undos_forbid(state: State, task: Task, first: int) -> Refusal | None:
    """No stored result may outlast its undo, and no rollback may be dropped half way."""
    undo_state = undo_log.undo_state(state, task)
    if undo_state in RUNNING_STATES and task.state == DEAD:
        text = f"task {shown(task.id)} has not finished its undos: redrive it without a step"
        return refuse(ErrorCode.WRONG_STATE, text)
    if undo_state in RUNNING_STATES or undo_state in FINISHED_STATES:
        entry = undo_log.last_entry(state, task)
        latest = entry.redrive_limit or entry.redrive_from
        if first > max(_first_made(state, task, latest), 1):
            return undo_log.work_was_undone(state, task)
    return None


def _first_made(state: State, task: Task, name: str) -> int:
    """When the step was made, or the first that belongs to it; 0 if there is none."""
    memory = state.memory(Workflows)
    parts = state.view.scan(name_key(task.id, name + SEPARATOR), None, _PARTS_SEEN)
    positions = [memory.position_at(name_key(task.id, name))]
    positions += [keys.from_u64(position) for _, position in parts]
    found = [memory.step_at(task.id, position) for position in positions]
    return min([step.made for step in found if step is not None], default=0)


def forget_cancel(state: State, task: Task, head: StepsHead) -> None:
    """Withdraws the request to cancel a task. The caller saves it."""
    memory = state.memory(Workflows)
    step = memory.step_at(head.id, head.cancel)
    assert step is not None, "a cancel without its step"
    memory.remove(state, head, head.cancel, step)
    head.cancel = head.cancel_point = 0
    task.steps &= ~CANCEL_STORED


def begin_drop(state: State, task: Task, head: StepsHead, first: int) -> None:
    """Suspends a task until its steps from the number `first` on are dropped."""
    if first == 1 and state.runs(levels.REPEATED_NAMES):
        task.steps |= REPEATS_NAMES
    deadlocks.forget_wait(state, head)
    head.generation += 1
    head.drop_from = min(head.drop_from or first, first)
    head.wanted_told, head.until, head.note = 0, 0, "its old steps to be dropped"
    head.waited_wall = head.passed = 0
    state.memory(Workflows).add_chore(state, head)
    if task.has_output:
        state.output.rewound(state, task)
    task.give_up_place()  # a workflow that restarts again and again must not keep others waiting
    suspend(state, task)
