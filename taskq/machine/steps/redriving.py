"""Decides whether a workflow, or a child of one, may be redriven."""

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.steps import mailbox, signals, undo_log
from taskq.machine.steps.children import REPLACED
from taskq.machine.steps.memory import Workflows
from taskq.machine.store.task import COMPLETED, DEAD, Task, shown
from taskq.text.error_text import PARENT_TIMED_OUT


def why_refused(state: State, task: Task) -> Refusal | None:
    """Returns a refusal if the redrive that is being applied must not happen."""
    is_from_step = task.id == state.memory(Workflows).rewound_task
    return why_no_redrive(state, task, is_from_step=is_from_step)


def why_no_redrive(state: State, task: Task, *, is_from_step: bool) -> Refusal | None:
    """Returns a refusal if a task must not be redriven. Changes nothing."""
    if task.is_dead_with_undos:
        return None
    refusal = _why_left_to_others(state, task, is_from_step=is_from_step)
    # A redrive from a step is allowed even after the workflow's undos.
    if refusal is not None or is_from_step:
        return refusal
    return undo_log.why_step_is_needed(state, task)


def _why_left_to_others(state: State, task: Task, *, is_from_step: bool) -> Refusal | None:
    """Refuses a redrive if another task is responsible for this task's work.

    Usually that is the parent, which has already received the child's failure. Redriving the parent
    also redrives the child.
    """
    refusal = mailbox.why_no_redrive(state, task)
    if refusal is not None:
        return refusal
    # `wanted_child` is being redriven by its own parent.
    if task.id == state.memory(Workflows).wanted_child or signals.awaits_redrive(state, task):
        return None
    if task.parent and task.reason.endswith(REPLACED) and state.runs(levels.REPLACED_CHILDREN):
        text = f"task {shown(task.id)} was replaced when its workflow was redriven"
        return refuse(ErrorCode.WRONG_STATE, f"{text}, so it would repeat work: delete it instead")
    if undo_log.has_parent_rolled_back(task) and state.runs(levels.DECLARED_UNDOS):
        return None
    parent = state.tasks.load(task.parent) if task.parent else None
    if parent is None or (parent.state >= COMPLETED and parent.state != DEAD):
        if task.reason == PARENT_TIMED_OUT and state.runs(levels.DEAD_AFTER_TOTAL_TIMEOUT):
            text = f"task {shown(task.id)} has timed out with its workflow, which has ended"
            return refuse(ErrorCode.WRONG_STATE, f"{text}: delete it instead")
        return None
    if parent.state == DEAD and _is_beyond_parent(state, task, is_from_step=is_from_step):
        return None
    advice = "redrive that instead" if parent.state == DEAD else "it has not ended"
    text = f"task {shown(task.id)} is a child of task {shown(parent.id)}: {advice}"
    return refuse(ErrorCode.WRONG_STATE, text)


def _is_beyond_parent(state: State, child: Task, *, is_from_step: bool) -> bool:
    """Returns whether a child may be redriven first, because its parent's redrive cannot help."""
    if needs_step(state, child):
        return True
    if not is_from_step or state.lacks(levels.RESUMED_CHILDREN):
        return False
    return bool(undo_log.status_of(state, child).redrive_from)


def needs_step(state: State, task: Task) -> bool:
    """Returns whether a plain redrive of a workflow is refused because of its steps."""
    return undo_log.why_step_is_needed(state, task) is not None
