"""Stops the children of a workflow that has timed out, and decides whether it can be resumed.

A total timeout reaches a workflow as a cancellation. A redrive *resumes* the workflow: it withdraws
that cancellation (`rewinding.py`), and the next run requests the *stopped* children again.

- A stopped child that was waiting is cancelled. A new child takes its place.
- Any other times out with its parent, and becomes a dead letter. So it is redriven, and a child
  workflow keeps its steps.

The step of a stopped child has a mark, like a step whose error has killed its workflow. The mark
drops the step once it is in `StepsHead.fatal_runs`.
"""

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.moves import stop_total_timeout
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.rules.cancel import cancel, set_reason
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead, StoredStep, child_key, name_key
from taskq.machine.store.task import COMPLETED, DEAD, RAN_OUT, Task, shown
from taskq.messages.steps import SAW_STOPPED_CHILD_NOTE
from taskq.messages.undos import may_reverse_work
from taskq.text.error_text import PARENT_TIMED_OUT


def stop_mark(head: StepsHead) -> int:
    """Returns the mark of the children that a workflow's timeout has stopped. No token has it."""
    return -head.cancel


def stop_child(state: State, head: StepsHead, step: StoredStep, child: Task) -> None:
    """Stops the child of an open step, because its parent has timed out."""
    if child.state == DEAD or not child.is_timing_out:
        was_ending = child.is_ending
        cancel(state, child, force=False)
        if was_ending or child.state == DEAD:
            return  # The timeout is not what keeps this child from succeeding.
        if child.state < COMPLETED:
            stop_total_timeout(state, child)
            child.total_deadline = RAN_OUT
            set_reason(state, child, PARENT_TIMED_OUT)
    state.memory(Workflows).change(state, head, step, marked_by=stop_mark(head))


def has_only_stopped(state: State, task: Task) -> bool:
    """Returns whether a workflow has timed out, and cannot have reversed any finished step."""
    memory = state.memory(Workflows)
    head = memory.read_head(task.id) if task.has_timed_out else None
    if head is None or not head.cancel_point:
        return False
    if memory.position_at(name_key(task.id, SAW_STOPPED_CHILD_NOTE)):
        return False
    return not any(
        step.made > head.cancel_point and may_reverse_work(step.kind)
        for _, step in memory.steps_after(head, head.cancel_point)
    )


def why_too_early(state: State, head: StepsHead, first: int) -> Refusal | None:
    """Refuses to resume a workflow while a stopped child from before `first` has not ended."""
    if not head.open_children:
        return None
    memory = state.memory(Workflows)
    prefix = child_key(head.id, b"")
    for key, position in state.view.scan(prefix, None, head.open_children):
        step = memory.step_at(head.id, keys.from_u64(position))
        assert step is not None, "an open child without its step"
        if step.marked_by == stop_mark(head) and step.made < first:
            text = f"its child {shown(key[len(prefix) :])} has not stopped yet: let that end first"
            return refuse(ErrorCode.WRONG_STATE, text)
    return None
