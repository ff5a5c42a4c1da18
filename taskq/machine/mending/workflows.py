"""Keeps the steps of each workflow whose records are complete, and drops those of the others."""

from collections.abc import Iterator
from typing import Final

from taskq.machine.live.state import State
from taskq.machine.mending.records import Losses, StoredState, delete_all, tasks_outside_pages
from taskq.machine.mending.survivors import load_head, save_head
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import pairs_of
from taskq.machine.steps.children import note_end
from taskq.machine.steps.memory import ChildEnd, Workflows
from taskq.machine.steps.owners import DELETED, OWNED_BY, OWNER_OF, owned_key
from taskq.machine.steps.records import (
    CHECK,
    CHORE,
    ERASED,
    ERASURE,
    HEAD,
    LOOK,
    ROOM,
    STEP,
    TIMER,
    TIMERS,
    StepsHead,
    StoredStep,
    child_key,
    timer_key_suffix,
)
from taskq.machine.steps.tally import StepTally
from taskq.machine.steps.waking import wake
from taskq.machine.store.counters import StepCounts
from taskq.machine.store.task import ENDED_STATES, HEADS_AT_ONCE, Task
from taskq.messages.steps import StepOutcome

STEPS_LOST_REASON: Final = (
    "its steps and signals were lost to damage on the disk (taskq repair). A redrive runs it from"
    " its beginning"
)
CHILD_LOST_ERROR: Final = "the task was lost to damage on the disk (taskq repair)"


def recount_workflows(records: StoredState, losses: Losses) -> None:
    """Rebuilds the deadlines and sizes of workflows. Entering a task adds its other counts."""
    stored = records.get(keys.STEP_COUNTS)
    counts = StepCounts(None)
    delete_all(records, CHORE, ERASURE, CHECK, *TIMERS.values())
    for task_id in _workflow_ids(records):
        task = load_head(records, task_id)
        head = _complete_head(records, task_id, task)
        if head is None:
            _drop_steps(records, task_id, task, losses)
            continue
        counts.add_size(head.phase, head.whole_size)
        counts.is_used = True
        for key in _deadline_keys(records, head):
            records.put(key, b"")
    _relist_owners(records)
    counts.names = sum(key != keys.STEP_COUNTS for key, _ in records.iterate(keys.STEP_COUNTS))
    if stored is not None or counts.is_used or counts.names:
        totals = list(StepCounts(stored).totals().values())
        records.put(keys.STEP_COUNTS, pack(counts.present, totals, counts.lows))


def _relist_owners(records: StoredState) -> None:
    """Rebuilds the lists of owners, without lost owners and lost tasks."""
    delete_all(records, OWNED_BY)
    for key, owner in records.iterate(OWNER_OF):
        task_id = key[-ID_SIZE:]
        is_task_lost = load_head(records, task_id) is None and records.get(HEAD + task_id) is None
        is_owner_lost = owner != DELETED and records.get(HEAD + owner) is None
        if is_task_lost or is_owner_lost:
            records.put(key, None)
        elif owner != DELETED:
            records.put(owned_key(owner, task_id), b"")


def _workflow_ids(records: StoredState) -> list[bytes]:
    ids = {task.id for task in tasks_outside_pages(records) if task.steps}
    for family in (HEAD, STEP):
        ids.update(key[1 : 1 + ID_SIZE] for key, _ in records.iterate(family))
    return sorted(ids)


def _complete_head(records: StoredState, task_id: bytes, task: Task | None) -> StepsHead | None:
    """Returns the head of a workflow's steps, or None if its records do not match."""
    record = records.get(HEAD + task_id)
    if record is None:
        return None
    head = StepsHead.decode(task_id, record)
    tally = StepTally()
    for family in (HEAD, STEP):
        for key, value in records.iterate(family + task_id):
            tally.take(key, value)
    for key in _deadline_keys(records, head):
        tally.take(key, b"")
    if task is not None:
        tally.take_task(task)
    return head if tally.is_balanced else None


def _deadline_keys(records: StoredState, head: StepsHead) -> Iterator[bytes]:
    if head.has_chore or head.phase == ERASED:
        yield (CHORE if head.has_chore else ERASURE) + keys.u64(0) + head.id
    if head.check_due:
        yield CHECK + keys.u64(head.check_due) + head.id
    for _, record in records.iterate(STEP + head.id):
        step = StoredStep(*unpack(record))
        if step.kind == TIMER and not step.outcome:
            yield TIMERS[step.due_clock] + keys.u64(step.due_ms) + timer_key_suffix(head.id, step)


def _drop_steps(records: StoredState, task_id: bytes, task: Task | None, losses: Losses) -> None:
    delete_all(records, HEAD + task_id, STEP + task_id)
    if task is None:
        return
    losses.add(task, "has lost its steps and signals")
    losses.doubtful[task_id] = STEPS_LOST_REASON
    task.steps = 0
    save_head(records, task)


def take_waiting_parents(records: StoredState) -> list[bytes]:
    """Deletes the lists of parents that wait for room. Returns ids that include theirs."""
    ids = [key[-ID_SIZE:] for key, _ in records.iterate(ROOM)]
    delete_all(records, ROOM, LOOK)
    return ids


def resume(state: State, task_id: bytes) -> None:
    """Lets a parent submit its children again, if it is still waiting."""
    memory = state.memory(Workflows)
    head = memory.find_head(state, task_id)
    if head is not None and head.wanted_told:
        wake(state, head)


def parent_ids(records: StoredState) -> list[bytes]:
    """Returns the ids of the workflows that wait for children."""
    heads = (pair for pair in records.iterate(HEAD) if len(pair[0]) == len(HEAD) + ID_SIZE)
    return [key[1:] for key, record in heads if StepsHead.decode(key[1:], record).open_children]


def settle_children(state: State, parent_id: bytes) -> None:
    """Ends the steps in which a workflow waits for a child that is lost or has ended."""
    prefix = child_key(parent_id, b"")
    for key, _ in pairs_of(state.view, prefix, None, HEADS_AT_ONCE):
        child_id = key.removeprefix(prefix)
        child = state.tasks.load(child_id)
        if child is None:
            outcome = StepOutcome.FAILED.value
            end = ChildEnd(parent_id, child_id, outcome, None, CHILD_LOST_ERROR, False)
            state.memory(Workflows).ends.append(end)
            state.step_counts.is_changed = True
        elif child.state in ENDED_STATES:
            result = state.tasks.result_of(child) if child.result_size >= 0 else None
            note_end(state, child, result)
