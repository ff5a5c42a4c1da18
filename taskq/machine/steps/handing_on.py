"""Moves the unread signals of an ended task to the next workflow with the same unique key.

The ended task is called the *store*, and the next workflow is the *reader*. Both are represented by
the summary records of their steps (`StepsHead`). The move pauses when the reader has enough
signals. The signals that remain in the store are the reader's *backlog*.

`store.handing_key` is the unique key. `store.stores_for` is the reader's id, but only after the
store has become part of a backlog. `reader.backlog` lists the ids of those stores.

A unique key can have several stores. In a list of stores, the last has the oldest signals and must
be emptied first.

`chores.py` runs this as background work from feature level 5 on. `mailbox.py` chooses the reader,
and `backlog.py` decides how many signals the reader needs.

A sender can attach a task that is submitted if the signal has no receiver (`StoredStep.start`).
Only such signals can move. `start_count` is their number, and `start_counts` splits it by name.
"""

from taskq.machine.flow.unique import find_hold
from taskq.machine.live.state import State
from taskq.machine.reads.queries import has_given_up
from taskq.machine.steps import backlog, mailbox
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import ERASED, KNOWN, StepsHead
from taskq.machine.steps.signals import is_closed


def awaits_its_turn(state: State, store: StepsHead) -> bool:
    """Returns whether a store must wait because another store has older signals."""
    if not store.handing_key:
        # Either the task is not a store, or it ended below feature level 5.
        return mailbox.awaits_its_turn(state, store)
    if not store.stores_for:
        newer_stores = mailbox.handing_tasks(state, store.handing_key)[:-1]  # all but the oldest
        return store.id in newer_stores
    reader = state.memory(Workflows).read_head(store.stores_for)
    # In a backlog, only the store of a deleted task (ERASED) waits here. Other stores pause in
    # `_try_to_pause`. Pausing ends a store's background work, after which a deleted task's records
    # would be erased, including its signals.
    return store.phase == ERASED and reader is not None and store.id in reader.backlog[:-1]


def hand_on(state: State, store: StepsHead) -> bool:
    """Moves signals until the reader has enough, or the store is empty.

    Returns False if the work budget of the current log entry ran out first.
    """
    if not store.handing_key:
        return True
    memory = state.memory(Workflows)
    for position, signal in memory.steps_after(store, store.handed_to):
        if not store.start_count:
            break
        if _try_to_pause(state, store):
            return True
        store.handed_to = position
        memory.work_left -= 1
        if signal.start:  # Other signals were meant only for the ended task.
            has_moved = mailbox.hand_on(state, store, signal)
            # A refused signal stays unread. KNOWN means that the store's unread signals have
            # already been counted in the metric. That count did not include this signal.
            if not has_moved and store.reads == KNOWN:
                state.step_counts.unread_signals += 1
        if memory.work_left <= 0 and store.start_count:
            return False
    _finish(state, store)
    return True


def _try_to_pause(state: State, store: StepsHead) -> bool:
    """Pauses the move if the remaining signals can stay in the store. Returns whether they can."""
    if not store.stores_for:
        return _become_backlog(state, store.handing_key)
    reader = state.memory(Workflows).find_head(state, store.stores_for)
    if reader is None or store.id not in reader.backlog:  # The reader was deleted.
        return False
    # Pause if another store has older signals.
    if store.id != reader.backlog[-1]:
        return True
    stores = backlog.stores_of(state, reader.backlog)
    if not backlog.has_enough(reader, stores, reader.backlog_wanted):
        return False
    reader.backlog_wanted = 0
    return True


def _become_backlog(state: State, key: bytes) -> bool:
    """Tries to make the stores of a unique key the backlog of the workflow that holds the key.

    That workflow must already have its first portion of signals. Returns True on success.
    """
    memory = state.memory(Workflows)
    hold = find_hold(state, key)
    if hold is None or hold.kept_until:  # No unfinished task holds the key.
        return False
    reader = memory.read_head(hold.holder)
    if reader is None or reader.backlog or reader.start_count < backlog.PORTION_MIN:
        return False
    store_ids = mailbox.handing_tasks(state, key)
    stores = backlog.stores_of(state, store_ids)
    if not backlog.has_enough(reader, stores, backlog.PORTION_MIN):
        return False
    if not all(_can_store_for(state, store, reader.id) for store in stores):
        return False
    task = state.tasks.load(reader.id)
    if task is None or has_given_up(task):
        return False
    memory.head_of(state, task).backlog = store_ids
    for store_id in store_ids:
        backlog.changed_store(state, store_id).stores_for = task.id
    mailbox.set_handing_tasks(state, key, [])
    return True


def _can_store_for(state: State, store: StepsHead, reader_id: bytes) -> bool:
    """Returns whether a store can become part of a reader's backlog."""
    if store.phase == ERASED or not store.handing_key or store.id == reader_id:
        return False
    return not any(is_closed(state, reader_id, name) for name in store.start_counts)


def _finish(state: State, store: StepsHead) -> None:
    """Retires an empty store, and activates the store that is next in order."""
    memory = state.memory(Workflows)
    reader = memory.find_head(state, store.stores_for) if store.stores_for else None
    store.hands_on = False
    if not store.stores_for:
        other_stores = mailbox.handing_tasks(state, store.handing_key)
        if other_stores:
            backlog.resume(state, other_stores[-1])
    store.handing_key = b""
    store.handed_to = 0
    store.stores_for = b""
    if reader is None or store.id not in reader.backlog:
        return
    reader.backlog.remove(store.id)
    if reader.backlog:
        backlog.resume(state, reader.backlog[-1])
    else:
        reader.backlog_wanted = 0
