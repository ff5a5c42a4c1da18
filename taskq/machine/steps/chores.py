"""Work that grows with the steps of a task, and is therefore done in pieces.

    sweep   cancels open children
    replace stops the descendants of a child whose work a redrive does anew
    mark    tells dead children that their parent has run its undos
    drop    deletes steps for a restart or a redrive; the task is suspended meanwhile
    hand on moves the unread signals of an ended task to the next one of its key (`handing_on.py`)
    search  when a task has ended, marks the signals that it has read below feature level 4, and
            tells the workflows that wait for its answers
    erase   deletes the steps of a task that is gone; its id stays known meanwhile

An entry looks at `WORK_MAX` steps at most. What is left makes an `Advance` due at once. Sweeps
and drops skip the signals that an earlier drop has kept, so a backlog is not read at each restart.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final

from taskq import levels
from taskq.limits import KIB
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.rules.cancel import cancel
from taskq.machine.steps import answers, handing_on, mailbox, signals, undo_log
from taskq.machine.steps.children import note_replaced
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    ALL,
    BY_FORCE,
    CANCEL,
    ERASED,
    KNOWN,
    NO_SWEEP,
    SEARCHING,
    SIGNAL,
    SPARING,
    STEP,
    StepsHead,
    StoredStep,
    step_key,
)
from taskq.machine.steps.signals import mark_read
from taskq.machine.steps.waking import save_task, wake
from taskq.machine.store.task import COMPLETED, DEAD_LETTER, NEEDS_NEW_WORKER, OPEN
from taskq.messages.steps import (
    READ_NAME_COUNT_MAX,
    SEPARATOR,
    SHIELDED_HEADER,
)

# A step counts once more for each so many bytes of its value.
_PIECE_SIZE: Final = 16 * KIB


def do_chores(state: State) -> None:
    """Sweeps, drops and searches, each task in its turn."""
    memory, unfinished = state.memory(Workflows), []
    while memory.work_left > 0 and memory.chores.next() <= state.elapsed:
        head = _head_of(state, memory.chores.take(state.elapsed, 1)[0].rest)
        if handing_on.awaits_its_turn(state, head):
            unfinished.append(head.id)
            continue
        chores = _sweep, _replace, _mark_children, _drop, handing_on.hand_on, _hand_on, _search
        if not all(chore(state, head) for chore in chores):
            unfinished.append(head.id)
            break
        head.has_chore = False
        if head.phase == ERASED:
            memory.erasures.add(state.elapsed, head.id)
    for task_id in unfinished:
        memory.chores.add(state.elapsed, task_id)


def erase(state: State) -> None:
    """Deletes the steps of tasks that are gone. Their open children go on."""
    memory = state.memory(Workflows)
    while memory.work_left > 0 and memory.erasures.next() <= state.elapsed:
        (due,) = memory.erasures.take(state.elapsed, 1)
        head = _head_of(state, due.rest)
        head.kept_to = 0
        for position, step in _next_steps(memory, head):
            memory.remove(state, head, position, step)
            if step.askers:
                answers.note_outcome(state, head.id, step)
        for _ in range(min(head.key_high - head.key_low, max(memory.work_left, 1))):
            signals.delete_oldest(state, head)
            memory.work_left -= 1
        if head.count or head.key_low < head.key_high:
            memory.erasures.add(due.when, head.id)
        else:
            memory.delete_head(head)


def _head_of(state: State, task_id: bytes) -> StepsHead:
    memory = state.memory(Workflows)
    memory.work_left -= 1
    head = memory.find_head(state, task_id)
    assert head is not None, "a chore without a head"
    return head


def _next_steps(
    memory: Workflows, head: StepsHead, read: Collection[int] = ()
) -> Iterator[tuple[int, StoredStep]]:
    """The steps after the cursor: at least one, and then as many as the entry has time for. Of kept
    signals, only those at the positions `read`. After the last of all the cursor is 0."""
    kept = sorted(one for one in read if head.cursor < one <= head.kept_to)
    newer = memory.steps_after(head, max(head.cursor, head.kept_to))
    for position, step in chain(((one, memory.step_at(head.id, one)) for one in kept), newer):
        head.cursor = position
        memory.work_left -= 1
        if step is not None:
            memory.work_left -= len(step.value or b"") // _PIECE_SIZE
            yield position, step
        if memory.work_left <= 0:
            return
    head.cursor = 0


def _sweep(state: State, head: StepsHead) -> bool:
    """Returns whether nothing is left to do."""
    if head.sweep and head.open_children:
        for _, step in _next_steps(state.memory(Workflows), head):
            if not (head.sweep == SPARING and 0 < head.cancel_point < step.made):
                _cancel_child(state, head, step, head.sweep)
        if head.cursor:
            return False
    elif head.sweep:
        head.cursor = 0
    head.sweep = NO_SWEEP
    return True


def _cancel_child(state: State, head: StepsHead, step: StoredStep, sweep: int) -> None:
    child = None if step.outcome or step.child_id is None else state.tasks.load(step.child_id)
    if child is None or child.parent != head.id:
        return
    if not (
        sweep == SPARING
        and SHIELDED_HEADER in child.headers
        and state.runs(levels.SHIELDED_CHILDREN)
    ):
        cancel(state, child, force=sweep == BY_FORCE)


def _replace(state: State, head: StepsHead) -> bool:
    """Returns whether nothing is left to do."""
    if not head.is_replaced:
        return True
    for _, step in _next_steps(state.memory(Workflows), head):
        if head.phase != OPEN:  # else its own cancel does that
            _cancel_child(state, head, step, SPARING)
        note_replaced(state, head, step)
    head.is_replaced = head.cursor > 0
    return not head.is_replaced


def _mark_children(state: State, head: StepsHead) -> bool:
    """Returns whether nothing is left to do."""
    if not head.marks_children:
        return True
    for _, step in _next_steps(state.memory(Workflows), head):
        undo_log.mark_dead_child(state, head, step)
    head.marks_children = head.cursor > 0
    return not head.marks_children


def _drop(state: State, head: StepsHead) -> bool:
    """Returns whether nothing is left to do. After a restart, open children go on."""
    if not head.drop_from:
        return True
    memory, read = state.memory(Workflows), frozenset(head.read_signals or ())
    head.cursor = max(head.cursor, head.drop_from - 1)
    is_front = head.cursor <= head.low and not head.kept_to
    for position, step in _next_steps(memory, head, read):
        is_signal = step.kind == SIGNAL
        if (
            step.made < head.drop_from
            or step.kind == CANCEL
            or (is_signal and position not in read)
        ):
            is_front = False
            continue
        if is_signal:
            signals.remember(state, head, step.name, expires=step.key_expires)
            answers.note_outcome(state, head.id, step)
            _note_read(head, step)
        elif head.read_signals is None:
            _cancel_child(state, head, step, ALL)
            note_replaced(state, head, step)
        head.has_mailbox |= step.kind == signals.CLOSE and state.runs(levels.MAILBOX)
        memory.remove(state, head, position, step)
        if is_front:
            head.low = position
    if head.cursor:
        return False
    if not _take_back_signals(state, head):
        head.cursor = head.last
        return False
    head.drop_from, head.read_signals = 0, None
    if state.runs(levels.SIGNAL_BACKLOG) and head.count == head.signal_count + bool(head.cancel):
        _keep_backlog(state, head)
    _restore_undos(state, head)
    wake(state, head)
    return True


def _restore_undos(state: State, head: StepsHead) -> None:
    """A drop may have shortened the undo log, so that earlier undos are pending again."""
    task = state.tasks.load(head.id)
    if task is not None and task.steps & NEEDS_NEW_WORKER and task.state < COMPLETED:
        undo_log.update_owing(state, task)
        save_task(state, task)


def _take_back_signals(state: State, head: StepsHead) -> bool:
    """A drop has opened the task's signals again. Returns whether nothing is left to do."""
    successor = mailbox.successor_with_signals(state, head) if state.runs(levels.MAILBOX) else None
    if successor is None:
        return True
    memory = state.memory(Workflows)
    origin = memory.head_of(state, successor)
    steps = _next_steps(memory, origin)
    if not all(mailbox.take_back(state, head, successor, step) for _, step in steps):
        origin.cursor = 0  # the rest waits for the next restart
    return not origin.cursor


def _hand_on(state: State, head: StepsHead) -> bool:
    """Hands all signals on, if the task has ended below feature level 5. Returns whether nothing is
    left to do."""
    if not head.hands_on or head.handing_key:
        return True
    head.kept_to = 0  # it must see all signals
    for _, step in _next_steps(state.memory(Workflows), head):
        if step.start:
            mailbox.hand_on(state, head, step)
    if head.cursor:
        return False
    head.hands_on = False
    count_unread(state, head)
    return True


def count_unread(state: State, head: StepsHead) -> None:
    """A task with signals has ended. Counts those that it has not read: at once, unless it must be
    searched and this entry has no time for that."""
    if head.reads == KNOWN and not head.has_askers:
        state.step_counts.unread_signals += _left_unread(head)
        return
    head.reads, head.cursor = SEARCHING, 0
    if not _search(state, head):
        state.memory(Workflows).add_chore(state, head)


def _search(state: State, head: StepsHead) -> bool:
    """Returns whether nothing is left to do."""
    if head.reads != SEARCHING:
        return True
    if head.has_askers:
        head.kept_to = 0  # it must see all signals
    for _, step in _next_steps(state.memory(Workflows), head):
        mark_read(state, head, step)
        if step.askers:
            answers.note_outcome(state, head.id, step)
    if head.cursor:
        return False
    head.reads = KNOWN
    if head.phase != OPEN:  # else it was redriven meanwhile
        head.has_askers &= head.phase == DEAD_LETTER  # they may wait for its redrive
        state.step_counts.unread_signals += _left_unread(head)
    return True


def _left_unread(head: StepsHead) -> int:
    count = head.signal_count - head.read_count
    return count - head.start_count if head.handing_key else count


def _note_read(head: StepsHead, signal: StoredStep) -> None:
    """Lets workers drop the signal from their caches; see `load_steps`."""
    name = signal.name.partition(SEPARATOR)[0]
    head.read_to[name] = max(head.read_to.get(name, 0), signal.made)
    if len(head.read_to) > READ_NAME_COUNT_MAX:
        head.read_to, head.read_since = {}, head.generation


def _keep_backlog(state: State, head: StepsHead) -> None:
    """A drop has left nothing but signals and the cancel."""
    if not head.kept_to:
        head.read_to, head.read_since = {}, head.generation
    head.kept_to = head.last if head.signal_count else 0
    first = state.view.scan(STEP + head.id, step_key(head.id, head.low), 1) if head.count else []
    head.low = keys.from_u64(first[0][0][-8:]) - 1 if first else head.last
