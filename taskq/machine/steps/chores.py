"""Work that grows with the steps of a task, and is therefore done in pieces.

    sweep   cancels open children
    drop    deletes steps for a restart or a redrive; the task is suspended meanwhile
    erase   deletes the steps of a task that is gone; its id stays known meanwhile

An entry looks at `WORK_MAX` steps at most. What is left makes an `Advance` due at once.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from taskq.limits import KIB
from taskq.machine.live.state import State
from taskq.machine.rules.cancel import cancel
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    BY_FORCE,
    CANCEL,
    ERASED,
    NO_SWEEP,
    SIGNAL,
    SPARING,
    Head,
    Stored,
)
from taskq.machine.steps.waking import remember_signal, wake

# A step counts once more for each so many bytes of its value.
_PIECE_SIZE: Final = 16 * KIB


def do_chores(state: State) -> None:
    """Sweeps and drops, each task in its turn."""
    memory = state.memory(Workflows)
    while memory.work_left > 0 and memory.chores.next() <= state.elapsed:
        head = _head_of(state, memory.chores.take(state.elapsed, 1)[0].rest)
        if not (_sweep(state, head) and _drop(state, head)):
            memory.chores.add(state.elapsed, head.id)
            return
        head.has_chore = False
        if head.phase == ERASED:
            memory.erasures.add(state.elapsed, head.id)


def erase(state: State) -> None:
    """Deletes the steps of tasks that are gone. Their open children go on."""
    memory = state.memory(Workflows)
    while memory.work_left > 0 and memory.erasures.next() <= state.elapsed:
        (due,) = memory.erasures.take(state.elapsed, 1)
        head = _head_of(state, due.rest)
        for position, step in _next_steps(memory, head):
            memory.remove(state, head, position, step)
        if head.count:
            memory.erasures.add(due.when, head.id)
        else:
            memory.delete_head(head)


def _head_of(state: State, task_id: bytes) -> Head:
    memory = state.memory(Workflows)
    memory.work_left -= 1
    head = memory.find_head(state, task_id)
    assert head is not None, "a chore without a head"
    return head


def _next_steps(memory: Workflows, head: Head) -> Iterator[tuple[int, Stored]]:
    """The steps after the cursor: at least one, and then as many as the entry has time for. After
    the last of all the cursor is 0."""
    for position, step in memory.steps_after(head, head.cursor):
        head.cursor = position
        memory.work_left -= 1 + len(step.value or b"") // _PIECE_SIZE
        yield position, step
        if memory.work_left <= 0:
            return
    head.cursor = 0


def _sweep(state: State, head: Head) -> bool:
    """Returns whether nothing is left to do."""
    if head.sweep and head.open_children:
        for _, step in _next_steps(state.memory(Workflows), head):
            if not (head.sweep == SPARING and 0 < head.cancel_point < step.made):
                _cancel_child(state, head, step, force=head.sweep == BY_FORCE)
        if head.cursor:
            return False
    elif head.sweep:
        head.cursor = 0
    head.sweep = NO_SWEEP
    return True


def _cancel_child(state: State, head: Head, step: Stored, *, force: bool) -> None:
    child = None if step.outcome or step.child_id is None else state.tasks.load(step.child_id)
    if child is not None and child.parent == head.id:
        cancel(state, child, force=force)


def _drop(state: State, head: Head) -> bool:
    """Returns whether nothing is left to do. After a restart, open children go on."""
    if not head.drop_from:
        return True
    memory, read = state.memory(Workflows), frozenset(head.read_signals or ())
    head.cursor = max(head.cursor, head.drop_from - 1)
    is_front = head.cursor <= head.low
    for position, step in _next_steps(memory, head):
        is_signal = step.kind == SIGNAL
        if (
            step.made < head.drop_from
            or step.kind == CANCEL
            or (is_signal and position not in read)
        ):
            is_front = False
            continue
        if is_signal:
            remember_signal(state, head, step.name)
        elif head.read_signals is None:
            _cancel_child(state, head, step, force=False)
        memory.remove(state, head, position, step)
        if is_front:
            head.low = position
    if head.cursor:
        return False
    head.drop_from, head.read_signals = 0, None
    wake(state, head)
    return True
