"""Moves the unread signals of an ended task to the next workflow, as far as that needs them.

This is a chore (`chores.py`) from feature level 5 on. `mailbox.py` says which task gets a signal,
and `backlog.py` how many it needs.
"""

from __future__ import annotations

from taskq.machine.flow.unique import find_hold
from taskq.machine.live.state import State
from taskq.machine.reads.queries import has_given_up
from taskq.machine.steps import backlog, mailbox
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import ERASED, KNOWN, StepsHead
from taskq.machine.steps.signals import is_closed


def awaits_its_turn(state: State, store: StepsHead) -> bool:
    """Whether a task has to hand its signals on, but another one has older ones."""
    if not store.handing_key:
        return mailbox.awaits_its_turn(state, store)
    if not store.stores_for:
        return store.id in mailbox.handing_tasks(state, store.handing_key)[:-1]
    reader = state.memory(Workflows).read_head(store.stores_for)
    return store.phase == ERASED and reader is not None and store.id in reader.backlog[:-1]


def hand_on(state: State, store: StepsHead) -> bool:
    """Moves signals for as long as they are wanted. Returns whether nothing is left to do now."""
    if not store.handing_key:
        return True
    memory = state.memory(Workflows)
    for position, signal in memory.steps_after(store, store.handed_to):
        if not store.start_count:
            break
        if _can_pause(state, store):
            return True
        store.handed_to = position
        memory.work_left -= 1
        if signal.start and not mailbox.hand_on(state, store, signal) and store.reads == KNOWN:
            state.step_counts.unread_signals += 1
        if memory.work_left <= 0 and store.start_count:
            return False
    _finish(state, store)
    return True


def _can_pause(state: State, store: StepsHead) -> bool:
    """Whether the other signals can stay where they are."""
    if not store.stores_for:
        return _become_backlog(state, store.handing_key)
    reader = state.memory(Workflows).find_head(state, store.stores_for)
    if reader is None or store.id not in reader.backlog:  # It was deleted.
        return False
    if store.id != reader.backlog[-1]:
        return True
    if not backlog.has_enough(
        reader, backlog.stores_of(state, reader.backlog), reader.backlog_wanted
    ):
        return False
    reader.backlog_wanted = 0
    return True


def _become_backlog(state: State, key: bytes) -> bool:
    """Makes the signals that are being handed on the backlog of their receiver, if that has got its
    first portion. Returns whether it has done so."""
    memory = state.memory(Workflows)
    hold = find_hold(state, key)
    reader = None if hold is None or hold.kept_until else memory.read_head(hold.holder)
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
    if store.phase == ERASED or not store.handing_key or store.id == reader_id:
        return False
    return not any(is_closed(state, reader_id, name) for name in store.start_counts)


def _finish(state: State, store: StepsHead) -> None:
    """The store has no signals left, so it is the turn of the next one."""
    memory = state.memory(Workflows)
    reader = memory.find_head(state, store.stores_for) if store.stores_for else None
    store.hands_on = False
    if not store.stores_for and (others := mailbox.handing_tasks(state, store.handing_key)):
        backlog.resume(state, others[-1])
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
