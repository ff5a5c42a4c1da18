"""Answers `PreviewActions`: whether an operator's actions on tasks would be accepted.

A preview calls the checks of the actions themselves, and changes nothing. It belongs to this
feature, because most refusals concern workflows and their children.
"""

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.unique import why_key_is_lost
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.rules import actions
from taskq.machine.steps import redriving, rewinding, undo_log
from taskq.machine.steps.children import REPLACED
from taskq.machine.store.task import BEGUN, COMPLETED, DEAD, OWES_UNDOS, Task
from taskq.messages.actions import (
    Action,
    Intent,
    Preview,
    PreviewActions,
    Previews,
    SkippedTask,
    SkipReason,
)
from taskq.messages.undos import UndoState


def preview_actions(
    state: State, query: PreviewActions, scope: KeyScope | None
) -> Previews | Refusal:
    """Returns a preview for each intent. A task outside the scope counts as not found."""
    intents = [Intent(*fields) for fields in query.intents]
    if any(intent.action not in tuple(Action) for intent in intents):
        return refuse(ErrorCode.INVALID_REQUEST, f"action: must be one of {', '.join(Action)}")
    previews = [_preview(state, intent, scope, by_id=query.by_id) for intent in intents]
    return Previews(previews, state.wall)


def _preview(state: State, intent: Intent, scope: KeyScope | None, *, by_id: bool) -> Preview:
    task = state.tasks.load(intent.task_id)
    if task is None or not covers(scope, task.queue):
        missing = actions.not_found(intent.task_id)
        return Preview(missing.reason, missing.message)
    is_open_with_undos = task.state < COMPLETED and bool(task.steps & OWES_UNDOS)
    preview = Preview(
        reason="",
        is_workflow=bool(task.steps & BEGUN),
        is_child=bool(task.parent),
        has_undos=task.is_dead_with_undos or is_open_with_undos,
    )
    skip = _why_skipped(state, task, intent, by_id=by_id)
    if skip is None:
        return preview
    preview = preview._replace(reason=skip.reason, message=skip.message)
    if skip.reason != SkipReason.LEFT_TO_PARENT:
        return preview
    ancestor = _ancestor_to_redrive(state, task)
    if ancestor is None or not covers(scope, ancestor.queue):
        return preview
    return preview._replace(instead=ancestor.id, instead_name=ancestor.name)


def _why_skipped(state: State, task: Task, intent: Intent, *, by_id: bool) -> SkippedTask | None:
    match intent.action:
        case Action.CANCEL:
            return actions.why_no_cancel(task) or _why_no_rollback(state, task)
        case Action.DELETE:
            return actions.why_no_delete(task)
        case Action.RUN_NOW:
            return actions.why_not_next(task)
        case Action.PURGE:
            return actions.why_no_purge(state, task)
    if intent.step is not None:
        return _why_not_from_step(state, task, intent.step, keeps_keys=intent.keeps_keys)
    marked = None if by_id else actions.why_not_in_bulk(state, task)
    return marked or _why_no_plain_redrive(state, task)


def _why_no_rollback(state: State, task: Task) -> SkippedTask | None:
    if task.state == DEAD and undo_log.undo_state(state, task) != UndoState.PENDING:
        return actions.stays_dead(task)
    return None


def _why_no_plain_redrive(state: State, task: Task) -> SkippedTask | None:
    return actions.why_no_redrive(task) or _why_features_refuse(state, task, is_from_step=False)


def _why_not_from_step(
    state: State, task: Task, step: str, *, keeps_keys: bool
) -> SkippedTask | None:
    first = rewinding.first_to_drop(state, task, step, keeps_keys=keeps_keys)
    if isinstance(first, Refusal):
        return SkippedTask(task.id, SkipReason.WRONG_STATE.value, first.message)
    return _why_features_refuse(state, task, is_from_step=True)


def _why_features_refuse(state: State, task: Task, *, is_from_step: bool) -> SkippedTask | None:
    """Applies the checks of the hooks `Feature.redrive`, in their order."""
    refusal = redriving.why_no_redrive(state, task, is_from_step=is_from_step)
    if refusal is None and task.terms is not None and task.terms.unique:
        refusal = why_key_is_lost(state, task, task.terms)
    return None if refusal is None else actions.refused_redrive(state, task, refusal)


def _ancestor_to_redrive(state: State, task: Task) -> Task | None:
    """Returns the dead ancestor to which a task's redrive is left, or None."""
    ancestor = None
    while parent := _parent_to_redrive(state, ancestor or task):
        ancestor = parent
    return ancestor


def _parent_to_redrive(state: State, task: Task) -> Task | None:
    """Returns a dead parent if its redrive is the way to run a task again."""
    parent = state.tasks.load(task.parent) if task.parent else None
    if parent is None or parent.state != DEAD:
        return None
    if task.reason.endswith(REPLACED) or redriving.needs_step(state, task):
        return None
    skip = _why_no_plain_redrive(state, task)
    return parent if skip and skip.reason == SkipReason.LEFT_TO_PARENT else None
