"""Deletes tasks at a user's request.

Unlike retention (`removal.py`), such a deletion also deletes a workflow's descendants, and makes
every node erase the data from its files.
"""

from taskq.commands import DeleteDead
from taskq.errors import Refusal
from taskq.machine.live.state import State
from taskq.machine.rules.dead_letter import batch_item, load_dead, revive
from taskq.machine.rules.ending import cancel_waiting
from taskq.machine.rules.removal import leave_dead, remove_ended, remove_task
from taskq.machine.store.task import COMPLETED, DEAD, Task
from taskq.results import BatchReply, Done


def delete_dead(state: State, command: DeleteDead) -> BatchReply:
    """Deletes dead tasks. Their ids are remembered until the deduplication window ends."""
    return BatchReply([batch_item(_delete_if_dead(state, task_id)) for task_id in command.task_ids])


def _delete_if_dead(state: State, task_id: bytes) -> Done | Refusal:
    task = load_dead(state, task_id)
    if isinstance(task, Refusal):
        return task
    delete_task(state, task)
    return Done()


def delete_task(state: State, task: Task) -> None:
    """Deletes a task that is not running."""
    state.note_deletion()
    if task.steps:
        state.steps.deleting(state, task)
    if task.is_dead_with_undos:
        # Cancel the task first, so that it frees its unique key and notifies its parent.
        revive(state, task)
        cancel_waiting(state, task, "deleted")
        remove_ended(state, task)
    elif task.state == DEAD:
        leave_dead(state, task)
        remove_task(state, task)
        # `remove_task` has remembered the id for deduplication. Flush the writes that it buffered.
        state.tasks.forgotten_ids.save()
    else:
        if task.state < COMPLETED:
            # Only ended tasks can be removed, so end a waiting task first.
            cancel_waiting(state, task, "deleted")
        # Notify flow control if it tracks this task.
        if state.watch(task):
            state.flow.erased(state, task)
        remove_ended(state, task)
