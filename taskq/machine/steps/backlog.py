"""Decides when a workflow needs more signals from its backlog.

When a workflow completes, its unread signals go to the next workflow with the same unique key
(`mailbox.py`).

Moving all signals every time would take quadratic time if each workflow reads only a few. From
feature level 5 on, the next workflow therefore receives only a small portion.

The remaining signals are that workflow's *backlog*. They stay in the records of the ended tasks,
which are called *stores*:

    workflow  <--  store with older signals  <--  store with newer signals  <--  new signals

`handing_on.py` moves signals in order until the workflow has an unread signal of every name in the
backlog. The workflow's code therefore cannot notice that some signals are stored elsewhere. In
special cases, such as a permanent failure, a workflow receives the whole backlog.

Workflows and stores are represented here by their heads.

A sender can attach a task to a signal (`StoredStep.start`). That task is submitted if the signal
has no receiver. Only signals with an attached task can move to the next workflow. A head counts
these signals in `start_count`, and by name in `start_counts`.
"""

from collections.abc import Iterable
from typing import Final

from taskq.machine.live.state import State
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead

# The minimum number of signals per name that a request asks for.
PORTION_MIN: Final = 16
# The value of `StepsHead.backlog_wanted` that requests the whole backlog.
EVERYTHING: Final = 1 << 32


def stores_of(state: State, task_ids: Iterable[bytes]) -> list[StepsHead]:
    """Returns the heads of these stores, for reading only."""
    heads = map(state.memory(Workflows).read_head, task_ids)
    return [head for head in heads if head is not None]


def changed_store(state: State, store_id: bytes) -> StepsHead:
    """Returns the head of a store for modification. It is saved at the end of the log entry."""
    store = state.memory(Workflows).find_head(state, store_id)
    assert store is not None, "a backlog without its store"
    return store


def names_in(state: State, head: StepsHead) -> set[str]:
    """Returns the names of the signals in a workflow's backlog."""
    return {name for store in stores_of(state, head.backlog) for name in store.start_counts}


def has_enough(head: StepsHead, stores: Iterable[StepsHead], wanted: int) -> bool:
    """Returns whether a workflow has `wanted` unread signals of every name in these stores."""
    for store in stores:
        # `start_counts` tracks only a limited number of names. If it does not add up to the total,
        # some signals are untracked, and the workflow may lack signals of their names.
        if sum(store.start_counts.values()) != store.start_count:
            return False
        if any(head.start_counts.get(name, 0) < wanted for name in store.start_counts):
            return False
    return True


def refill(state: State, head: StepsHead) -> None:
    """Requests more signals if a workflow has no unread signal of some name in its backlog.

    The request is for as many signals as the workflow has read so far. The portions thus double in
    size, and few refills are needed.
    """
    if not has_enough(head, stores_of(state, head.backlog), wanted=1):
        _request(state, head, max(PORTION_MIN, head.read_count))


def request_names(state: State, head: StepsHead, names: Iterable[str]) -> bool:
    """Requests more signals if the backlog has any of `names`. Returns True in that case.

    A workflow skips signals that it cannot decode, and they stay unread. To get past them, the
    request is for twice as many signals as are unread now.
    """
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
    """Records how many signals are wanted, and activates the store with the oldest signals."""
    head.backlog_wanted = max(head.backlog_wanted, wanted)
    # `head.backlog` lists the stores from newest to oldest.
    resume(state, head.backlog[-1])


def resume(state: State, store_id: bytes) -> None:
    """Schedules the background work that moves signals out of a store."""
    memory = state.memory(Workflows)
    store = changed_store(state, store_id)
    if store.has_chore:
        memory.has_new_chores = True  # The work is already scheduled. Run it in this log entry.
    else:
        memory.add_chore(state, store)


def release(state: State, head: StepsHead) -> list[bytes]:
    """Detaches the backlog from a completed workflow, and returns the ids of the stores."""
    store_ids = head.backlog
    head.backlog = []
    head.backlog_wanted = 0
    for store_id in store_ids:
        changed_store(state, store_id).stores_for = b""
    return store_ids


def vacate(state: State, store: StepsHead) -> None:
    """Starts moving all signals out of a deleted store, before its records are erased."""
    if store.stores_for:  # the id of the workflow whose backlog includes this store
        head = state.memory(Workflows).find_head(state, store.stores_for)
        if head is not None:
            request_all(state, head)
    resume(state, store.id)
