"""Deletes the descendants of a workflow that a user has deleted.

When the steps of a removed workflow are deleted, its children *pass on* to its owner (`owners.py`):

    the workflow's owner    its children
    `DELETED`               are deleted too. One that has not ended, or has pending undos, is
                            marked, and is deleted when it ends
    an ancestor             get that owner, so that deleting the ancestor still finds them
    none                    stay until their own retention ends
"""

from typing import Final

from taskq import levels
from taskq.machine.live.state import State
from taskq.machine.rules.deletion import delete_task
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.owners import DELETED
from taskq.machine.steps.records import CHILD, StepsHead, StoredStep
from taskq.machine.store.task import COMPLETED, Task

# Deleting a task uses as much of an entry's budget as this many steps.
_DELETION_WORK: Final = 2


def mark_deleted(state: State, task: Task) -> None:
    """Records that a workflow is about to be deleted at a user's request."""
    if state.runs(levels.ERASURE):
        memory = state.memory(Workflows)
        memory.owners.assign(task.id, DELETED)
        memory.has_new_deletions = True


def keep_child(state: State, head: StepsHead, step: StoredStep) -> None:
    """Makes a workflow the owner of the child whose step it has dropped."""
    if state.runs(levels.ERASURE):
        child = _child_of(state, head, step)
        if child is not None:
            state.memory(Workflows).owners.assign(child.id, head.id)


def note_end(state: State, task: Task) -> None:
    """Schedules the deletion of a marked child for the end of this log entry."""
    memory = state.memory(Workflows)
    if memory.owners.of(task.id) == DELETED:
        memory.marked_ends.append(task.id)
        state.step_counts.is_changed = True


def delete_marked_ends(state: State) -> None:
    """Deletes the marked children that have ended in this log entry."""
    memory = state.memory(Workflows)
    while memory.marked_ends:
        task_id = memory.marked_ends.pop()
        if memory.owners.of(task_id) == DELETED:
            _delete_if_ended(state, task_id)


def note_removal(state: State, task: Task) -> None:
    """Updates the owner of a child that has just been removed."""
    if state.lacks(levels.ERASURE):
        return
    memory = state.memory(Workflows)
    head = memory.read_head(task.id) if task.steps else None
    if head is None:
        memory.owners.assign(task.id, None)
    elif memory.owners.of(task.id) is None:
        parent = memory.read_head(task.parent)
        # A later task may have reused the parent's id.
        if parent is not None and parent.origin <= head.origin and parent.depth < head.depth:
            memory.owners.assign(task.id, parent.id)


def pass_on_child(state: State, head: StepsHead, step: StoredStep, owner: bytes) -> None:
    """Passes the child of a removed workflow's step on to the workflow's `owner`."""
    child = _child_of(state, head, step)
    if child is not None:
        _pass_on(state, child.id, owner)


def pass_on_owned(state: State, head: StepsHead, owner: bytes | None) -> bool:
    """Passes on the tasks that a removed workflow owns. Returns True when finished."""
    memory = state.memory(Workflows)
    owned_ids = memory.owners.owned_by(head.id, max(memory.work_left, 0) + 1)
    for task_id in owned_ids:
        if memory.work_left <= 0:
            return False
        memory.work_left -= 1
        _pass_on(state, task_id, owner)
    return True


def _child_of(state: State, head: StepsHead, step: StoredStep) -> Task | None:
    if step.kind != CHILD or step.child_id is None:
        return None
    task = state.tasks.load(step.child_id)
    return task if task is not None and task.parent == head.id else None


def _pass_on(state: State, task_id: bytes, owner: bytes | None) -> None:
    # Reused ids could form a cycle, which ends as a task that would own itself.
    state.memory(Workflows).owners.assign(task_id, None if owner == task_id else owner)
    if owner == DELETED:
        _delete_if_ended(state, task_id)


def _delete_if_ended(state: State, task_id: bytes) -> None:
    task = state.tasks.load(task_id)
    if task is not None and task.state >= COMPLETED and not task.is_dead_with_undos:
        state.memory(Workflows).work_left -= _DELETION_WORK
        delete_task(state, task)
