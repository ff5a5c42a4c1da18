"""Performs background work on workflows in small batches.

A *chore* is a job that has to scan the steps of a workflow. The workflow's head says which chores
are pending. `head.cursor` is the last position scanned, and returns to 0 when the scan is complete.
The chores are:

    sweep     cancels unfinished children
    replace   stops the descendants of a child whose work is repeated by a redrive
    mark      records in dead children that their parent has run its compensation
    drop      deletes steps for a restart or a redrive, while the task is suspended
    hand on   moves the unread signals of an ended task to the next task with its unique key
    search    finds the signals that an ended task has read, and notifies waiting senders
    erase     deletes the steps of a deleted task, whose id stays reserved until then, and
              passes on its children (`descendants.py`)

One log entry has a budget of `WORK_MAX` steps. If work remains, the leader immediately continues it
with an `Advance` command.

A drop keeps unread signals. Later sweeps and drops skip those signals by starting after the
position `head.kept_to`. Otherwise every restart would scan all unread signals again.
"""

from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final

from taskq import levels
from taskq.limits import KIB
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.rules.cancel import cancel
from taskq.machine.steps import (
    answers,
    descendants,
    handing_on,
    kept_keys,
    mailbox,
    signals,
    timeouts,
    undo_log,
)
from taskq.machine.steps.children import note_replaced
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.owners import DELETED
from taskq.machine.steps.records import (
    ALL,
    BY_FORCE,
    CANCEL,
    ERASED,
    KNOWN,
    NO_SWEEP,
    POSITION_SIZE,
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
    is_key_note,
)

# This many bytes of a step's value use as much of the budget as one further step.
_SIZE_PER_WORK: Final = 16 * KIB


def do_chores(state: State) -> None:
    """Runs the pending chores, one task at a time, until the budget is used up."""
    memory = state.memory(Workflows)
    unfinished = []
    while memory.work_left > 0 and memory.chores.next() <= state.elapsed:
        (due,) = memory.chores.take(state.elapsed, 1)
        head = _head_of(state, task_id=due.rest)
        if handing_on.awaits_its_turn(state, head):
            unfinished.append(head.id)
            continue
        # Run the chores in this order, and stop at the first one that cannot finish.
        chores = (
            _sweep,
            _replace,
            _mark_children,
            _drop,
            handing_on.hand_on,
            _hand_on_below_level_5,
            _search,
        )
        if not all(chore(state, head) for chore in chores):
            unfinished.append(head.id)
            break
        head.has_chore = False
        if head.phase == ERASED:
            memory.erasures.add(state.elapsed, head.id)
    for task_id in unfinished:
        memory.chores.add(state.elapsed, task_id)


def erase(state: State) -> None:
    """Deletes the steps of deleted tasks. This does not cancel their children."""
    memory = state.memory(Workflows)
    while memory.work_left > 0 and memory.erasures.next() <= state.elapsed:
        (due,) = memory.erasures.take(state.elapsed, 1)
        head = _head_of(state, due.rest)
        head.kept_to = 0  # The scan must not skip any signals.
        owner = memory.owners.of(head.id)
        if owner == DELETED:
            state.note_deletion()
        for position, step in _next_steps(memory, head):
            memory.remove(state, head, position, step)
            if owner is not None:
                descendants.pass_on_child(state, head, step, owner)
            if step.askers:
                answers.note_outcome(state, head.id, step)
        # Then delete the hashes by which the task recognized duplicate signals.
        # They are numbered from `key_low` up to `key_high`.
        key_count = head.key_high - head.key_low
        budget = max(memory.work_left, 1)
        for _ in range(min(key_count, budget)):
            signals.delete_oldest(state, head)
            memory.work_left -= 1
        has_records = head.count > 0 or head.key_low < head.key_high
        if has_records or not descendants.pass_on_owned(state, head, owner):
            memory.erasures.add(due.when, head.id)
        else:
            memory.owners.assign(head.id, None)
            memory.delete_head(head)


def _head_of(state: State, task_id: bytes) -> StepsHead:
    """Returns a task's head for modification, and charges the budget for reading it."""
    memory = state.memory(Workflows)
    memory.work_left -= 1
    head = memory.find_head(state, task_id)
    assert head is not None, "a chore without a head"
    return head


def _next_steps(
    memory: Workflows, head: StepsHead, read_positions: Collection[int] = ()
) -> Iterator[tuple[int, StoredStep]]:
    """Yields the positions and steps after `head.cursor`, until the budget is used up.

    At least one position is visited. Signals that an earlier drop has kept are skipped, unless they
    are in `read_positions`. The cursor is reset to 0 when the scan is complete.
    """
    kept = sorted(position for position in read_positions if head.cursor < position <= head.kept_to)
    kept_steps = ((position, memory.step_at(head.id, position)) for position in kept)
    newer_steps = memory.steps_after(head, max(head.cursor, head.kept_to))
    for position, step in chain(kept_steps, newer_steps):
        head.cursor = position
        memory.work_left -= 1
        if step is not None:
            memory.work_left -= len(step.value or b"") // _SIZE_PER_WORK
            yield position, step
        if memory.work_left <= 0:
            return
    head.cursor = 0


def _sweep(state: State, head: StepsHead) -> bool:
    """Cancels a workflow's unfinished children. Returns True when finished.

    If `head.sweep` is `SPARING`, shielded children and compensation keep running. A child counts as
    compensation if the workflow created it after receiving a cancellation.
    """
    if head.sweep and head.open_children:
        is_timeout = head.sweep == SPARING and _is_timing_out(state, head)
        for _, step in _next_steps(state.memory(Workflows), head):
            # `cancel_point` is the position at which the cancellation was received, or 0.
            # `made` is the position at which the step was created.
            is_compensation = 0 < head.cancel_point < step.made
            if head.sweep != SPARING or not is_compensation:
                _cancel_child(state, head, step, head.sweep, is_timeout=is_timeout)
        if head.cursor:
            return False
    elif head.sweep:
        head.cursor = 0
    head.sweep = NO_SWEEP
    return True


def _is_timing_out(state: State, head: StepsHead) -> bool:
    """Returns whether a workflow's cancellation is due to a total timeout."""
    task = state.tasks.load(head.id) if head.cancel else None
    return task is not None and task.is_timing_out and state.runs(levels.DEAD_AFTER_TOTAL_TIMEOUT)


def _cancel_child(
    state: State, head: StepsHead, step: StoredStep, sweep: int, *, is_timeout: bool = False
) -> None:
    """Cancels the unfinished child of a step. A `SPARING` sweep skips a shielded child."""
    if step.outcome or step.child_id is None:
        return
    child = state.tasks.load(step.child_id)
    if child is None or child.parent != head.id:
        return
    is_spared = (
        sweep == SPARING
        and SHIELDED_HEADER in child.headers
        and state.runs(levels.SHIELDED_CHILDREN)
    )
    if is_spared:
        return
    if is_timeout:
        timeouts.stop_child(state, head, step, child)
    else:
        cancel(state, child, force=sweep == BY_FORCE)


def _replace(state: State, head: StepsHead) -> bool:
    """Stops and marks the children of a replaced workflow. Returns True when finished."""
    if not head.is_replaced:
        return True
    for _, step in _next_steps(state.memory(Workflows), head):
        if head.phase != OPEN:  # Cancelling an unfinished workflow already cancels its children.
            _cancel_child(state, head, step, SPARING)
        note_replaced(state, head, step)
    head.is_replaced = head.cursor > 0  # The flag stays set until the scan is complete.
    return not head.is_replaced


def _mark_children(state: State, head: StepsHead) -> bool:
    """Marks the dead children of a workflow that has rolled back. Returns True when finished."""
    if not head.marks_children:
        return True
    for _, step in _next_steps(state.memory(Workflows), head):
        undo_log.mark_dead_child(state, head, step)
    head.marks_children = head.cursor > 0  # The flag stays set until the scan is complete.
    return not head.marks_children


def _drop(state: State, head: StepsHead) -> bool:
    """Deletes the steps from `head.drop_from` on, and resumes the task. Returns True when finished.

    A redrive cancels the children of the deleted steps. A restart lets them continue.

    A restart deletes the signals whose positions are in `head.read_signals`. A redrive deletes no
    signals. Both keep the step that stores a cancellation request.

    A drop that keeps the idempotency keys leaves key notes. Any other drop deletes them all.
    """
    if not head.drop_from:
        return True
    memory = state.memory(Workflows)
    read_positions = frozenset(head.read_signals or ())
    may_have_key_notes = head.same_key_drops > 0 and state.runs(levels.KEPT_KEYS)
    if head.keeps_keys or not may_have_key_notes:  # Key notes can lie before the first step.
        head.cursor = max(head.cursor, head.drop_from - 1)  # The scan begins after the cursor.
    # All steps lie above `head.low`. That bound can rise until the scan leaves a step behind.
    has_kept_nothing = head.cursor <= head.low and not head.kept_to
    for position, step in _next_steps(memory, head, read_positions):
        is_signal = step.kind == SIGNAL
        is_kept_signal = is_signal and position not in read_positions
        is_kept = step.made < head.drop_from or step.kind == CANCEL or is_kept_signal
        if may_have_key_notes and is_key_note(step.kind, step.name):
            is_kept = head.keeps_keys
        if is_kept:
            has_kept_nothing = False
            continue
        if is_signal:
            signals.remember(state, head, step.name, expires=step.key_expires)
            answers.note_outcome(state, head.id, step)
            _note_read(head, step)
        elif head.read_signals is None:  # This is a redrive.
            _cancel_child(state, head, step, ALL)
            note_replaced(state, head, step)
        # A CLOSE step makes the workflow refuse signals. Deleting that step reopens the mailbox.
        if step.kind == signals.CLOSE and state.runs(levels.MAILBOX):
            head.has_mailbox = True
        memory.remove(state, head, position, step)
        descendants.keep_child(state, head, step)
        if head.keeps_keys:
            kept_keys.leave_key_note(state, head, step)
        if has_kept_nothing:
            # Later scans can start after this position.
            head.low = position
    if head.cursor:
        return False
    if not _take_back_signals(state, head):
        head.cursor = head.last  # Continue in the next log entry, without repeating the scan.
        return False
    head.drop_from = 0
    head.read_signals = None
    cancellation_count = 1 if head.cancel else 0
    if state.runs(levels.SIGNAL_BACKLOG) and head.count == head.signal_count + cancellation_count:
        _note_skippable_positions(state, head)
    _restore_undos(state, head)
    wake(state, head)
    return True


def _restore_undos(state: State, head: StepsHead) -> None:
    """Updates the task's flags after a drop, which may have made compensation pending again."""
    task = state.tasks.load(head.id)
    # Every task that has declared compensation has the flag NEEDS_NEW_WORKER.
    if task is not None and task.steps & NEEDS_NEW_WORKER and task.state < COMPLETED:
        undo_log.update_owing(state, task)
        save_task(state, task)


def _take_back_signals(state: State, head: StepsHead) -> bool:
    """Retrieves the signals that went to the task's successor. Returns True when finished.

    The successor is the next task with the same unique key. It received the signals that this task
    no longer accepted. After a drop, this task accepts signals again.
    """
    if not state.runs(levels.MAILBOX):
        return True
    successor = mailbox.successor_with_signals(state, head)
    if successor is None:
        return True
    memory = state.memory(Workflows)
    successor_head = memory.head_of(state, successor)
    steps = _next_steps(memory, successor_head)
    if not all(mailbox.take_back(state, head, successor, step) for _, step in steps):
        # This task has refused a signal. Leave the rest with the successor until the next restart.
        successor_head.cursor = 0
    return not successor_head.cursor


def _hand_on_below_level_5(state: State, head: StepsHead) -> bool:
    """Moves all unread signals to the next task. Returns True when finished.

    This applies to tasks that ended below feature level 5. Tasks that ended later have a
    `handing_key`, and are left to `handing_on.py`.
    """
    if not head.hands_on or head.handing_key:
        return True
    head.kept_to = 0  # The scan must not skip any signals.
    for _, step in _next_steps(state.memory(Workflows), head):
        if step.start:  # Only a signal that can start a new receiver may move.
            mailbox.hand_on(state, head, step)
    if head.cursor:
        return False
    head.hands_on = False
    count_unread(state, head)
    return True


def count_unread(state: State, head: StepsHead) -> None:
    """Adds the unread signals of an ended task to the cluster's metric.

    A search of the steps comes first if it is unknown which signals were read, or if senders wait
    for answers (`has_askers`). The metric may then change only in a later log entry.
    """
    if head.reads == KNOWN and not head.has_askers:
        state.step_counts.unread_signals += _left_unread(head)
        return
    head.reads = SEARCHING
    head.cursor = 0
    if not _search(state, head):
        state.memory(Workflows).add_chore(state, head)


def _search(state: State, head: StepsHead) -> bool:
    """Marks read signals, and notifies senders that await answers. Returns True when finished.

    Feature levels below 4 did not mark signals when they were read.
    """
    if head.reads != SEARCHING:
        return True
    if head.has_askers:
        head.kept_to = 0  # The scan must not skip any signals.
    for _, step in _next_steps(state.memory(Workflows), head):
        mark_read(state, head, step)
        if step.askers:
            answers.note_outcome(state, head.id, step)
    if head.cursor:
        return False
    head.reads = KNOWN
    if head.phase != OPEN:  # A redrive may have reopened the task during the search.
        if head.phase != DEAD_LETTER:  # Senders may keep waiting for the redrive of a dead task.
            head.has_askers = False
        state.step_counts.unread_signals += _left_unread(head)
    return True


def _left_unread(head: StepsHead) -> int:
    """Returns the number of unread signals, excluding those that will move to another task."""
    count = head.signal_count - head.read_count
    return count - head.start_count if head.handing_key else count


def _note_read(head: StepsHead, signal: StoredStep) -> None:
    """Records a dropped signal, so that `load_steps` can tell workers to stop caching it."""
    name = signal.name.partition(SEPARATOR)[0]
    head.read_to[name] = max(head.read_to.get(name, 0), signal.made)
    if len(head.read_to) > READ_NAME_COUNT_MAX:
        # Too many names. Raising `read_since` makes workers with older caches reload all signals.
        head.read_to = {}
        head.read_since = head.generation


def _note_skippable_positions(state: State, head: StepsHead) -> None:
    """Records the positions that later scans can skip, after a drop that has kept only signals."""
    if not head.kept_to:
        # No earlier drop has kept signals, so clear what `_note_read` has recorded.
        head.read_to = {}
        head.read_since = head.generation
    head.kept_to = head.last if head.signal_count else 0
    # Move `head.low` to just below the first remaining step.
    remaining = []
    if head.count:
        remaining = state.view.scan(STEP + head.id, step_key(head.id, head.low), 1)
    if remaining:
        first_key, _ = remaining[0]
        head.low = keys.from_u64(first_key[-POSITION_SIZE:]) - 1
    else:
        head.low = head.last
