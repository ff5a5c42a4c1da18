"""Children: ordinary tasks with a `parent`, whose end is the result of one of its steps."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import HEADER_COUNT_MAX, HEADER_SIZE_MAX
from taskq.machine.flow.enqueue import enqueue_one
from taskq.machine.flow.lines.slots import within_kept_slots
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import unpack
from taskq.machine.rules.dead_letter import redrive
from taskq.machine.rules.ending import count_if_large, cut
from taskq.machine.steps import undo_log
from taskq.machine.steps.memory import ChildEnd, Workflows
from taskq.machine.steps.records import CHILD, OK, StepsHead, StoredStep, child_key
from taskq.machine.steps.signals import awaits_redrive
from taskq.machine.steps.waking import wake_if_reached
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    DEAD_LETTER,
    EXPIRED,
    FINISHED,
    NEEDS_NEW_WORKER,
    Draft,
    Task,
    shown,
)
from taskq.messages import steps
from taskq.messages.flow import NewTask
from taskq.messages.keyed_ids import is_keyed
from taskq.messages.steps import GRAPH_NAME, SCOPE_HEADER, Child, StepOutcome
from taskq.messages.undos import FINISHED_STATES, UNDO_HEADER
from taskq.text.error_text import REASON_SIZE_MAX

_OUTCOMES: Final = {
    COMPLETED: OK,
    DEAD: StepOutcome.FAILED.value,
    CANCELLED: StepOutcome.CANCELLED.value,
    EXPIRED: StepOutcome.EXPIRED.value,
}
# Ends the reason of a dead child whose work is done by another one.
REPLACED: Final = " (replaced in a redrive of its workflow)"
# Of the error of a child whose parent has no room left, so many bytes are kept.
_SHORT_ERROR_SIZE: Final = 200


def add_child(state: State, parent: Task, head: StepsHead, child: Child, digest: int) -> None:
    """Submits a child and stores its step. If the child is refused, that is the step's result."""
    name, new = child.name, child.task
    step = StoredStep(
        name, CHILD, head.last + 1, state.wall, child_id=new.id, child_name=new.name, digest=digest
    )
    refusal = _submit(state, parent, head, child)
    if refusal is not None:
        step = step._replace(
            outcome=StepOutcome.REFUSED.value,
            ended_wall=state.wall,
            error_type=refusal.code,
            error=cut(refusal.message, steps.ERROR_SIZE_MAX),
            child_id=None,
        )
        head.ended += 1
    state.memory(Workflows).add(state, head, step)


def redrive_child(state: State, head: StepsHead, child: Child, dropped: StoredStep) -> bool:
    """A run asks again for a child whose death has killed the parent. If that is the same work, the
    dead task goes on under a new step. So its own steps are not repeated, and no dead letter stays
    for work that was done. Returns whether it does."""
    task = None if dropped.child_id is None else state.tasks.load(dropped.child_id)
    if task is None or task.parent != head.id:
        return False
    if _has_rolled_back(state, task, dropped) and task.name == child.task.name:
        _adopt(state, head, task, dropped)
        return True
    if task.state != DEAD:
        return False
    new, memory = child.task, state.memory(Workflows)
    own = memory.read_head(task.id)
    is_same = (own is not None and own.has_restarted) or state.tasks.payload_of(task) == new.payload
    if not is_same or (task.queue, task.name) != (new.queue, new.name):
        return False
    memory.wanted_child = task.id
    refusal = redrive(state, task)
    memory.wanted_child = b""
    if refusal is None:
        _reopen(state, head, task, dropped)
    return refusal is None


def _reopen(state: State, head: StepsHead, child: Task, dropped: StoredStep) -> None:
    step = StoredStep(dropped.name, CHILD, head.last + 1, state.wall, child_id=child.id)
    step = step._replace(child_name=child.name, digest=dropped.digest)
    state.memory(Workflows).add(state, head, step)


def _has_rolled_back(state: State, child: Task, dropped: StoredStep) -> bool:
    """Whether a child has died after its undos. If it is no longer dead, an operator has redriven
    it from a step, which only such a child allows while its parent is dead."""
    if dropped.kind != CHILD or dropped.outcome != StepOutcome.FAILED.value:
        return False
    if child.state == DEAD:
        return undo_log.undo_state(state, child) in FINISHED_STATES
    return bool(child.steps & NEEDS_NEW_WORKER)


def _adopt(state: State, head: StepsHead, child: Task, dropped: StoredStep) -> None:
    """Gives a parent the present outcome of a child that has rolled back. To do that child's work
    again takes new idempotency keys, so a plain redrive must not decide that."""
    _reopen(state, head, child, dropped)
    if child.state == DEAD:
        error = f"{undo_log.work_was_undone(state, child).message}; then redrive its parent"
        end = ChildEnd(head.id, child.id, _OUTCOMES[DEAD], None, error)
        state.memory(Workflows).ends.append(end)
    elif child.state >= COMPLETED:
        note_end(state, child, state.tasks.result_of(child) if child.result_size >= 0 else None)


def note_replaced(state: State, head: StepsHead, step: StoredStep) -> None:
    """A redrive of an ancestor does the work of a step anew. If its child is dead, that must never
    run again, also when its parent is gone. So its own reason says so, and `chores.py` goes on to
    its children. A shielded child is an undo, which is still owed."""
    if step.kind != CHILD or step.child_id is None or state.lacks(levels.REPLACED_CHILDREN):
        return
    task, memory = state.tasks.load(step.child_id), state.memory(Workflows)
    if task is None or task.parent != head.id or steps.SHIELDED_HEADER in task.headers:
        return
    if task.state == DEAD and not task.reason.endswith(REPLACED):
        task.reason = task.reason[: REASON_SIZE_MAX - len(REPLACED)] + REPLACED
        state.tasks.save(task)
    own = memory.find_head(state, task.id)
    if own is not None and own.depth > head.depth:  # ids can be used again, so parents may circle
        own.is_replaced = True
        memory.add_chore(state, own)


def _submit(state: State, parent: Task, head: StepsHead, child: Child) -> Refusal | None:
    new = child.task
    assert new.id is not None
    if child.invalid:
        return refuse(ErrorCode.INVALID_REQUEST, child.invalid)
    if head.depth >= steps.DEPTH_MAX:
        text = f"children may be nested at most {steps.DEPTH_MAX} deep"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    if is_keyed(new.id):
        text = "id: ids of this form are reserved for idempotency keys"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    # A child that was deleted in this entry may be forgotten already, while its step is open.
    is_open = head.open_children > 0 and state.view.get(child_key(head.id, new.id)) is not None
    if is_open or state.tasks.knows(new.id):
        return refuse(ErrorCode.ALREADY_EXISTS, f"id: there is a task {shown(new.id)} already")
    if SCOPE_HEADER in parent.headers:
        scoped = _in_scope(new, parent.headers[SCOPE_HEADER])
        if isinstance(scoped, Refusal):
            return scoped
        if child.denied:
            return refuse(ErrorCode.PERMISSION_DENIED, child.denied)
        new = scoped
    if UNDO_HEADER in new.headers and state.runs(levels.DECLARED_UNDOS):
        new = new._replace(terms=within_kept_slots(state, parent.id, new.queue, new.terms))
    draft = Draft(list(new))
    draft.task.parent = parent.id
    draft.task.head_size += ID_SIZE
    answer = enqueue_one(state, draft, new.terms)
    return answer if isinstance(answer, Refusal) else None


def _in_scope(new: NewTask, scope: str) -> NewTask | Refusal:
    """A child of a graph from a limited key. `scope` has a line for each pattern that it must
    match. A graph inside a graph keeps them all."""
    patterns = scope.split("\n")
    for pattern in patterns:
        if not fnmatchcase(new.queue, pattern):
            text = (
                f"the graph is limited to the queues {pattern}, which does not include {new.queue}"
            )
            return refuse(ErrorCode.PERMISSION_DENIED, text)
    if not new.name.startswith(GRAPH_NAME):
        return new
    if SCOPE_HEADER in new.headers:
        scope = "\n".join(dict.fromkeys(patterns + new.headers[SCOPE_HEADER].split("\n")))
    headers = {**new.headers, SCOPE_HEADER: scope}
    if len(headers) > HEADER_COUNT_MAX or len(scope) > HEADER_SIZE_MAX:
        return refuse(ErrorCode.INVALID_REQUEST, f"headers: there is no room for {SCOPE_HEADER}")
    return new._replace(headers=headers)


def note_end(state: State, task: Task, result: bytes | None) -> None:
    """A child has ended. Its parent is told at the end of the entry, because a rule that is under
    way may hold a copy of it."""
    error = task.reason
    if task.state == DEAD and (record := state.view.get(keys.attempt_key(task.id, task.attempt))):
        error = cut(unpack(record)[-1], steps.ERROR_SIZE_MAX) or error
    end = ChildEnd(task.parent, task.id, _OUTCOMES[task.state], result, error)
    state.memory(Workflows).ends.append(end)
    state.step_counts.is_changed = True


def give_up(state: State, task: Task) -> bool:
    """If the parent of this task waits for its redrive, tells it of the death after all."""
    if not (task.parent and awaits_redrive(state, task)):
        return False
    state.memory(Workflows).head_of(state, task).has_mailbox = False
    note_end(state, task, None)
    return True


def store_ends(state: State) -> None:
    """Gives the steps of the children that have ended their results, and wakes their parents."""
    memory = state.memory(Workflows)
    ends, memory.ends = memory.ends, []
    for end in ends:
        found = memory.find(end.parent_id, child_key(end.parent_id, end.child_id))
        if found is None:
            continue  # the step was dropped
        head = memory.find_head(state, end.parent_id)
        assert head is not None, "a child without the head of its parent"
        memory.resolve(state, head, found[1], _with_result(state, head, found[1], end))
        head.ended += 1
        wake_if_reached(state, head)
        if end.value and head.phase in (FINISHED, DEAD_LETTER):  # it has outlived its parent
            parent = state.tasks.load(head.id)
            assert parent is not None, "the steps of an ended task without that task"
            count_if_large(state, parent)


def _with_result(state: State, head: StepsHead, step: StoredStep, end: ChildEnd) -> StoredStep:
    outcome, value, error = end.outcome, end.value, end.error
    size, room = len(value or b""), steps.STEPS_SIZE_MAX - head.size
    size_max = value_size_max(state)
    if size > size_max or (size and size > room):
        why = f"a step may have at most {size_max}"
        if size <= size_max:
            why = f"the steps of a task may have at most {steps.STEPS_SIZE_MAX} in all"
        outcome, value = StepOutcome.TOO_LARGE.value, None
        error = f'the result of step "{step.name}" has {size} bytes, but {why}'
    elif len(error) > room:
        error = cut(error, _SHORT_ERROR_SIZE)
    if step.marked_by and not _is_retried_by_redrive(state, step, end):
        step = step._replace(marked_by=0)
    return step._replace(outcome=outcome, ended_wall=state.wall, value=value, error=error)


def _is_retried_by_redrive(state: State, step: StoredStep, end: ChildEnd) -> bool:
    """Whether the mark of a child that was still open counts. It must have failed before a later
    run of its parent could read its step."""
    parent = state.tasks.load(end.parent_id)
    has_failed = end.outcome == StepOutcome.FAILED.value
    return has_failed and parent is not None and parent.token == step.marked_by
