"""What happens to steps when their task moves, and when it is deleted."""

from __future__ import annotations

from typing import Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.memory import Flow
from taskq.machine.flow.rules import follow_name
from taskq.machine.live.state import State
from taskq.machine.records.due import NEVER
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.cancel import BY_FORCE_REASON
from taskq.machine.steps.children import note_end
from taskq.machine.steps.chores import count_unread
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import ALL, BY_FORCE, ERASED, Head
from taskq.machine.store.counters import workflow_key
from taskq.machine.store.task import (
    BEGUN,
    CANCELLED,
    COMPLETED,
    DEAD,
    EARLY,
    ENDED_WITH_SIGNALS,
    READY,
    SCHEDULED,
    SUSPENDED,
    WAITING_STATES,
    Task,
    phase_of,
    shown,
)
from taskq.messages.steps import UNREAD_LEVEL

# A step that was dropped so many deaths ago, and has not run since, counts again.
_FATAL_RUNS_MAX: Final = 100
# How much longer the id of a deleted task is kept if its steps are still there.
_KEPT_MS: Final = 10_000


def moved(state: State, task: Task, origin: int, to: int) -> None:
    """See `Steps`. Keeps the counts true, and ends a suspension."""
    counts = state.step_counts
    counts.is_changed = True
    if task.steps & BEGUN:
        sign = (to in WAITING_STATES) - (origin in WAITING_STATES)
        counts.begun += sign
        counts.begun_size += sign * task.size
        if READY in (origin, to) and state.runs(4):
            queue = state.queues.of(task)
            queue.woken = max(0, queue.woken + (1 if to == READY else -1))
    if task.steps & SUSPENDED:
        sign = 1 if to == SCHEDULED else -1
        counts.suspended += sign
        state.queues.of(task).suspended += sign
        if to != SCHEDULED:
            task.steps &= ~SUSPENDED
        if to == READY:
            state.tell("resumed", task)
    if origin >= COMPLETED or to >= COMPLETED:
        memory = state.memory(Workflows)
        head = memory.head_of(state, task)
        memory.set_phase(state, head, phase_of(to))
        count_for_name(state, task, head, 0)


def count_for_name(state: State, task: Task, head: Head, size: int) -> None:
    """A workflow takes so many bytes of its name's share from now on; see `Flow.holds`."""
    if size == head.counted or not state.runs(4):
        return
    key = workflow_key(task.queue, task.name)
    if (record := state.view.get(key)) is not None:
        state.view.put(key, pack(sum(unpack(record)) + size - head.counted))
        head.counted = size
        if (flow := state.memory(Flow)).name_share:
            follow_name(flow, task.name, task.queue)


def ended(state: State, task: Task, result: bytes | None) -> None:
    """See `Steps`. Children outlive a parent that completes or dies."""
    if task.parent:
        note_end(state, task, result)
    if not task.steps:
        return
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    head.wanted_told, head.note = 0, ""
    if head.signal_count and state.runs(UNREAD_LEVEL):
        task.steps |= ENDED_WITH_SIGNALS
        count_unread(state, head)
    if task.state == CANCELLED:
        memory.add_sweep(state, head, BY_FORCE if task.reason == BY_FORCE_REASON else ALL)
    elif task.state == DEAD and head.marked_by == task.token > 0:
        head.fatal_runs = [*head.fatal_runs, task.token][-_FATAL_RUNS_MAX:]
        head.generation += 1


def removed(state: State, task: Task, known_until: int) -> None:
    """See `Steps`. The id gets a record of its own, so that `keeps_id` is asked about it."""
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    memory.set_phase(state, head, ERASED)
    state.tasks.forgotten_ids.add(task.id, max(known_until, state.elapsed), b"")
    if not head.has_chore:
        memory.erasures.add(state.elapsed, head.id)


def keeps_id(state: State, task_id: bytes) -> bool:
    """A new task must not find the steps of an earlier one."""
    memory = state.memory(Workflows)
    is_idle = memory.erasures.next() == NEVER and memory.chores.next() == NEVER
    if is_idle or memory.read_head(task_id) is None:
        return False
    state.tasks.forgotten_ids.due.add(state.elapsed + _KEPT_MS, task_id)
    return True


def why_no_redrive(state: State, task: Task) -> Refusal | None:
    """The parent has the end of its child, and redrives it if it is redriven itself."""
    if task.id == state.memory(Workflows).wanted_child:
        return None
    parent = state.tasks.load(task.parent) if task.parent else None
    if parent is None or (parent.state >= COMPLETED and parent.state != DEAD):
        return None
    advice = "redrive that instead" if parent.state == DEAD else "it has not ended"
    text = f"task {shown(task.id)} is a child of task {shown(parent.id)}: {advice}"
    return refuse(ErrorCode.WRONG_STATE, text)


def is_workflow(state: State, task: Task) -> bool:
    """See `Steps`."""
    return state.view.get(workflow_key(task.queue, task.name)) is not None


def can_wait(state: State, task: Task) -> bool:
    """See `Steps`. A parent that is dead may be redriven, and then needs its children."""
    head = state.memory(Workflows).read_head(task.id) if task.steps else None
    if head is not None and head.phase != EARLY:
        return False
    parent = state.tasks.load(task.parent) if task.parent else None
    return parent is None or parent.state == COMPLETED
