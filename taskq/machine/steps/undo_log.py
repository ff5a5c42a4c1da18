"""Tracks whether a workflow still has to run its compensation.

A workflow records its undos in a series of special steps, the undo log (`taskq/messages/undos.py`).
The `kind` of each such step is an `UndoState`, and the last step gives the workflow's current
state.

Workers decide which undos are due, and submit them. The state machine ensures that a worker gets
the chance to do so: a task with the flag `OWES_UNDOS` runs again before it ends. Only deletion or a
forced cancellation skips that run.
"""

import shlex

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import WorkflowStatus
from taskq.machine.live.state import State
from taskq.machine.steps import timeouts
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import CHILD, OK, SPARING, StepsHead, StoredStep, name_key
from taskq.machine.store.task import (
    COMPLETED,
    DEAD,
    NEEDS_NEW_WORKER,
    OWES_UNDOS,
    ROLLS_BACK,
    Task,
    shown,
)
from taskq.messages.child_marks import ROLLED_BACK
from taskq.messages.steps import STEP_NAME_SIZE_MAX, dead_end_name
from taskq.messages.undos import (
    FINISHED_STATES,
    OWING_STATES,
    RUNNING_STATES,
    UndoEntry,
    UndoState,
    decode_entry,
    entry_name,
    not_undone_text,
    serial_of,
)
from taskq.text.error_text import REASON_SIZE_MAX


def _last_step(state: State, task: Task) -> StoredStep | None:
    """Returns the step that holds the last entry of a task's undo log, or None."""
    memory = state.memory(Workflows)
    # `follow_entry` sets `NEEDS_NEW_WORKER`, so a task without that flag has no undo log.
    head = memory.read_head(task.id) if task.steps & NEEDS_NEW_WORKER else None
    if head is None or not head.undo_entry_count:
        return None
    return memory.find_step(task.id, name_key(task.id, entry_name(head.undo_entry_count)))


def undo_state(state: State, task: Task) -> str:
    """Returns the `UndoState` of a task."""
    step = _last_step(state, task)
    return UndoState.CLEAR if step is None else step.kind


def last_entry(state: State, task: Task) -> UndoEntry:
    """Returns the last entry of a task's log, or an empty entry."""
    step = _last_step(state, task)
    return UndoEntry() if step is None else decode_entry(step.value)


def follow_entry(state: State, task: Task, head: StepsHead, step: StoredStep) -> None:
    """Applies a new step if it is the next entry of the undo log. The caller must save the task."""
    if serial_of(step.kind, step.name) != head.undo_entry_count + 1:
        return
    memory = state.memory(Workflows)
    head.undo_entry_count += 1
    task.steps |= NEEDS_NEW_WORKER
    update_owing(state, task)
    if step.kind in RUNNING_STATES:
        head.told += 1  # Counting this as an event makes the workflow run again immediately.
    if step.kind == UndoState.ROLLING_BACK:
        memory.add_sweep(state, head, SPARING)  # Cancels children whose work is to be undone.
    elif step.kind == UndoState.ROLLED_BACK:
        head.marks_children = True  # Background work then calls `mark_dead_child` for each step.
        memory.add_chore(state, head)


def update_owing(state: State, task: Task) -> None:
    """Updates the task's flags to match its undo log. The caller must save the task."""
    current = undo_state(state, task)
    task.steps &= ~(OWES_UNDOS | ROLLS_BACK)
    if current in OWING_STATES:
        task.steps |= OWES_UNDOS
    if current in (UndoState.ROLLING_BACK, UndoState.ROLLED_BACK):
        task.steps |= ROLLS_BACK


def begin_rollback(state: State, task: Task) -> None:
    """Appends an entry that makes the next worker run the undos instead of the workflow's code."""
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    name = entry_name(head.undo_entry_count + 1)
    if memory.position_at(name_key(task.id, name)):
        return  # Another step already has this name, and names must be unique.
    value = UndoEntry(last_entry(state, task).pending).encode()
    kind = UndoState.ROLLING_BACK.value
    step = StoredStep(name, kind, head.last + 1, state.wall, OK, state.wall, value)
    memory.add(state, head, step)
    follow_entry(state, task, head, step)


def name_pending_undos(state: State, task: Task) -> None:
    """Lists the pending undos in a dead task's `reason`. The caller must save the task."""
    pending = last_entry(state, task).pending
    # Leave at least half of the space for the original reason.
    text = not_undone_text(pending)[: REASON_SIZE_MAX // 2]
    if pending and text not in task.reason:
        append_to_reason(task, f" {text}")


def mark_dead_child(state: State, head: StepsHead, step: StoredStep) -> None:
    """If a step's child is dead, notes in the child's `reason` that its parent has rolled back."""
    if step.kind != CHILD or step.outcome == OK or step.child_id is None:
        return
    child = state.tasks.load(step.child_id)
    if child is None or child.parent != head.id or child.state != DEAD:
        return
    if not has_parent_rolled_back(child):
        append_to_reason(child, ROLLED_BACK.suffix)
        state.tasks.save(child)


def has_parent_rolled_back(task: Task) -> bool:
    """Returns whether `mark_dead_child` has marked this task."""
    return bool(task.parent) and task.reason.endswith(ROLLED_BACK.suffix)


def append_to_reason(task: Task, text: str) -> None:
    """Appends a text, and cuts the old reason if necessary. The caller must save the task."""
    task.reason = task.reason[: REASON_SIZE_MAX - len(text)] + text


def work_was_undone(state: State, task: Task) -> Refusal:
    """Returns the refusal of a redrive that would rely on the results of undone steps."""
    entry = last_entry(state, task)
    step = entry.redrive_from
    option = f"--from {shlex.quote(step)}" if step else "--from-start"
    command = f"`taskq dead redrive {shown(task.id)} {option}`"
    advice = f"{command} does the work again, with new idempotency keys"
    if entry.redrive_limit:
        latest = shlex.quote(entry.redrive_limit)
        advice += f". To keep work that no undo has reversed, name a later step, up to {latest}"
    return refuse(ErrorCode.WRONG_STATE, f"its undos have run; {advice}")


def why_step_is_needed(state: State, task: Task) -> Refusal | None:
    """Refuses a plain redrive of a workflow whose finished steps are not known to stand."""
    if timeouts.has_only_stopped(state, task):
        head = state.memory(Workflows).read_head(task.id)
        assert head is not None, "a workflow without its head"
        return timeouts.why_too_early(state, head, head.cancel_point)
    if undo_state(state, task) in FINISHED_STATES:
        return work_was_undone(state, task)
    if not task.has_timed_out:
        return None
    text = (
        "its total_timeout has cancelled it, and its code may have reversed finished steps;"
        f" `taskq dead redrive {shown(task.id)}` needs --from STEP or --from-start"
    )
    return refuse(ErrorCode.WRONG_STATE, text)


def status_of(state: State, task: Task) -> WorkflowStatus:
    """Returns the fields of a task's status that describe its undos and how to redrive it."""
    entry = last_entry(state, task)
    redrive_from = entry.redrive_from
    if redrive_from and timeouts.has_only_stopped(state, task):
        redrive_from = ""  # The rollback had no undo to run.
    if task.state == DEAD and not redrive_from:
        # If a plain redrive would only raise a stored error again, the last run has left a note
        # among its steps. The note names the step with that error.
        key = name_key(task.id, dead_end_name(task.token))
        note = state.memory(Workflows).find_step(task.id, key)
        if note is not None:
            redrive_from = (note.value or b"").decode("utf-8", "ignore")
    # A workflow that completes discards its undos without writing a log entry.
    pending = [] if task.state == COMPLETED else list(entry.pending)
    return WorkflowStatus(pending, redrive_from[:STEP_NAME_SIZE_MAX])
