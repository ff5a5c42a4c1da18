"""Decides whether a redrive may repeat a workflow's steps with their old idempotency keys.

Other systems ignore a request whose key they know. A step must therefore not keep its key once an
undo has reversed its work: a second charge would be ignored, and the order shipped unpaid.

All keys of a workflow are derived from its current `StepsHead.life`, and those of a new child from
that child's first life. A step that has run in another life cannot get its key back.

`StepsHead.keys_from` sums up the children and the earlier lives, so that a redrive need not scan
the steps.

A key is derived from a step's numbered name. If the workflow takes another path after the redrive,
another call can get that name. So a dropped step leaves a *key note*, with which the worker checks
that the key goes to the same call (`workflows/runs/steps/names.py`). A new life deletes all key
notes.
"""

from itertools import islice
from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.steps import undo_log
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    FUNCTION,
    NOTE,
    OK,
    StepsHead,
    StoredStep,
    child_key,
    name_key,
)
from taskq.machine.store.task import HAS_KEPT_KEYS, ROLLS_BACK, Task, shown
from taskq.messages.steps import KEY_NOTE_PREFIX, STEP_NAME_SIZE_MAX

# At most this many unfinished children are examined.
_CHILD_COUNT_MAX: Final = 100
# At most this many steps after a child workflow's first failure are examined.
_LATER_STEP_COUNT_MAX: Final = 32
# A key note keeps a value of at most this many bytes, which is enough for an encrypted UUID.
_VALUE_SIZE_MAX: Final = 256


def why_not_kept(state: State, task: Task, head: StepsHead, first: int) -> Refusal | None:
    """Returns a refusal unless the steps from the number `first` on can keep their keys."""
    if _may_have_reversed_work(state, task):
        problem = "its undos have run, so other systems would ignore the repeated work"
    elif first < _keys_from(head):
        problem = (
            "among those steps is one from before an earlier redrive with new keys, or a child"
            " workflow that has run its undos, has continued after a failed step, or was itself"
            " restarted or redriven from a step"
        )
    elif _may_cancel_workflow(state, head, first):
        problem = "it has unfinished children, which could run undos when the redrive cancels them"
    else:
        return None
    text = f"task {shown(task.id)} cannot keep its idempotency keys: {problem}"
    return refuse(ErrorCode.WRONG_STATE, text)


def begin_life(state: State, head: StepsHead, first: int) -> None:
    """Records that the steps from the number `first` on are dropped, and will get new keys."""
    if state.runs(levels.KEPT_KEYS):
        head.keys_from = 1 if first == 1 else head.last + 1
        head.keeps_keys = False


def continue_life(task: Task, head: StepsHead) -> None:
    """Records that the next drop keeps the keys. The caller must save the task."""
    head.same_key_drops += 1
    head.keeps_keys = True
    task.steps |= HAS_KEPT_KEYS


def leave_key_note(state: State, head: StepsHead, dropped: StoredStep) -> None:
    """Stores the key note of a dropped step, if it needs one.

    An existing note is not replaced, because other systems know the key from its first use.
    """
    # A step of `taskq.uuid` has no digest. Only the worker can tell it from other such steps.
    may_be_uuid = dropped.kind == FUNCTION and dropped.outcome == OK and not dropped.digest
    value = dropped.value if may_be_uuid and len(dropped.value or b"") <= _VALUE_SIZE_MAX else None
    name = KEY_NOTE_PREFIX + dropped.name
    if not (dropped.digest or value) or len(name) > STEP_NAME_SIZE_MAX:
        return
    memory = state.memory(Workflows)
    if memory.position_at(name_key(head.id, name)):
        return
    note = StoredStep(name, NOTE, head.last + 1, state.wall, OK, state.wall, value)
    memory.add(state, head, note._replace(digest=dropped.digest))
    head.turn_note_count += 1
    memory.work_left -= 1


def has_spent_keys(state: State, child: Task) -> bool:
    """Returns whether a replacement of an ended child must not have the same key."""
    if not child.steps or state.lacks(levels.KEPT_KEYS):
        return False
    head = state.memory(Workflows).read_head(child.id)
    if head is None:
        return False
    if head.life > 1 or head.keys_from > 1 or _may_have_reversed_work(state, child):
        return True
    # A replacement starts without key notes, so it must take the same path as this child.
    return head.keeps_keys or _has_continued_after_failure(state, head)


def forbid_up_to(head: StepsHead, made: int) -> None:
    """Records that the step with the number `made` cannot be repeated with its key."""
    head.keys_from = max(_keys_from(head), made + 1)


def _keys_from(head: StepsHead) -> int:
    """Returns the number of the first step from which a redrive can keep the keys."""
    if head.keys_from:
        return head.keys_from
    # A life that began below feature level 6 has no recorded beginning.
    return 1 if head.life == 1 else head.last + 1


def _has_continued_after_failure(state: State, head: StepsHead) -> bool:
    """Returns whether a workflow may have made a step or child after one had failed."""
    if not head.first_failure:
        return False
    following = state.memory(Workflows).steps_after(head, head.first_failure)
    later_steps = [step for _, step in islice(following, _LATER_STEP_COUNT_MAX)]
    if len(later_steps) == _LATER_STEP_COUNT_MAX:
        return True
    return any(_has_key_by_name(step) and step.made > head.first_failure for step in later_steps)


def _has_key_by_name(step: StoredStep) -> bool:
    """Returns whether a step's key depends on its numbered name. That of an undo does not."""
    return step.digest > 0 or step.kind == FUNCTION


def _may_have_reversed_work(state: State, task: Task) -> bool:
    """Returns whether an undo without `always` may have run."""
    is_rollback = bool(task.steps & ROLLS_BACK)
    return is_rollback and not undo_log.last_entry(state, task).has_run_only_always


def _may_cancel_workflow(state: State, head: StepsHead, first: int) -> bool:
    """Returns whether dropping the steps from `first` on may cancel a workflow that has begun."""
    if head.open_children > _CHILD_COUNT_MAX:
        return True
    memory = state.memory(Workflows)
    for _, position in state.view.scan(child_key(head.id, b""), None, _CHILD_COUNT_MAX):
        step = memory.step_at(head.id, keys.from_u64(position))
        if step is not None and step.child_id is not None and step.made >= first:
            child = state.tasks.load(step.child_id)
            if child is not None and child.steps:
                return True
    return False
