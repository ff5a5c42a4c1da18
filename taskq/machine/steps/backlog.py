"""The backlog of a workflow: signals that are its own, but are still stored with ended tasks.

A workflow that completes hands its unread signals on (`mailbox.py`). If each workflow of a unique
key read ten of them and moved all others, a backlog would cost its square. So from feature level 5
on the next workflow gets only a few, and the rest stays in the *stores*, the tasks that have ended:

    the workflow  <--  store with older signals  <--  store with newer ones  <--  new signals

This module decides when a workflow needs more, and `handing_on.py` moves them. They move in order,
until the workflow has an unread signal of every name in the backlog. So no wait can tell that a
part is missing. Whenever that is not enough, the workflow gets the whole backlog.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from taskq.machine.live.state import State
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead

# A workflow gets at least so many signals of each name at a time.
PORTION_MIN: Final = 16
# As `StepsHead.backlog_wanted`: all of them.
EVERYTHING: Final = 1 << 32


def stores_of(state: State, task_ids: Iterable[bytes]) -> list[StepsHead]:
    """Returns the heads of the tasks that store a backlog. They must not be changed."""
    heads = map(state.memory(Workflows).read_head, task_ids)
    return [head for head in heads if head is not None]


def changed_store(state: State, store_id: bytes) -> StepsHead:
    """Returns the head of one store, which is written at the end of the entry."""
    store = state.memory(Workflows).find_head(state, store_id)
    assert store is not None, "a backlog without its store"
    return store


def names_in(state: State, head: StepsHead) -> set[str]:
    """Returns the names of the signals in a workflow's backlog."""
    return {name for store in stores_of(state, head.backlog) for name in store.start_counts}


def has_enough(head: StepsHead, stores: Iterable[StepsHead], wanted: int) -> bool:
    """Whether a workflow has `wanted` unread signals of every name that these tasks store."""
    for store in stores:
        if sum(store.start_counts.values()) != store.start_count:
            return False  # Some names are not known.
        if any(head.start_counts.get(name, 0) < wanted for name in store.start_counts):
            return False
    return True


def refill(state: State, head: StepsHead) -> None:
    """Requests more signals if a workflow has read all that it has of some name. It gets as many as
    it has read, so the number of its runs grows only with the logarithm of that."""
    if not has_enough(head, stores_of(state, head.backlog), 1):
        _request(state, head, max(PORTION_MIN, head.read_count))


def request_names(state: State, head: StepsHead, names: Iterable[str]) -> bool:
    """Requests more signals for a workflow that wants these names, although it may have unread
    ones: it leaves those that it cannot decode. Returns whether the backlog has any."""
    stored = names_in(state, head)
    unread_counts = [head.start_counts.get(name, 0) for name in names if name in stored]
    if unread_counts:
        _request(state, head, max(PORTION_MIN, 2 * max(unread_counts)))
    return bool(unread_counts)


def request_all(state: State, head: StepsHead) -> None:
    """Requests the whole backlog of a workflow, if it has one."""
    if head.backlog:
        _request(state, head, EVERYTHING)


def _request(state: State, head: StepsHead, wanted: int) -> None:
    head.backlog_wanted = max(head.backlog_wanted, wanted)
    resume(state, head.backlog[-1])


def resume(state: State, store_id: bytes) -> None:
    """Makes a store continue to hand its signals on."""
    memory = state.memory(Workflows)
    store = changed_store(state, store_id)
    if store.has_chore:
        memory.has_new_chores = True
    else:
        memory.add_chore(state, store)


def release(state: State, head: StepsHead) -> list[bytes]:
    """Takes the backlog from a workflow that has completed, and returns the ids of its stores."""
    store_ids = head.backlog
    head.backlog = []
    head.backlog_wanted = 0
    for store_id in store_ids:
        changed_store(state, store_id).stores_for = b""
    return store_ids


def vacate(state: State, store: StepsHead) -> None:
    """Makes a store whose task is deleted give up its signals, before its steps are erased."""
    head = state.memory(Workflows).find_head(state, store.stores_for) if store.stores_for else None
    if head is not None:
        request_all(state, head)
    resume(state, store.id)
