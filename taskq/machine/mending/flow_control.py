"""Reduces flow control to its rules and its unique keys. Entering the tasks builds their lines."""

from collections import defaultdict
from typing import Final

from taskq.machine.flow.lines import records as flow
from taskq.machine.flow.unique import Hold, key_in
from taskq.machine.mending.records import Losses, StoredState, delete_all, tasks_outside_pages
from taskq.machine.mending.survivors import load_head, save_head
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.task import COMPLETED, NO_DUE, SCHEDULED, SUSPENDED, Task

KEY_LOST_REASON: Final = (
    "the record of its unique key was lost to damage on the disk (taskq repair). Redrive it when it"
    " should run"
)
_RULES: Final = (flow.BLOCK, flow.LIMIT, flow.WEIGHT)
_IDLE_RATE: Final = flow.KEY + b"\0"


def recount_flow(records: StoredState, losses: Losses, elapsed: int) -> None:
    """Keeps blocks, limits and weights, and rebuilds the unique keys."""
    head = records.get(flow.HEAD)
    number, stored_count, _, *joined_count = [0, 0, 0] if head is None else unpack(head)
    if _count(records) != stored_count + (head is not None):
        losses.notes.append("records of flow control: check the limits, blocks and lane weights")
    for key, record in records.iterate(flow.HEAD):
        if not key.startswith(_RULES):
            records.put(key, None)
        elif key.startswith(flow.LIMIT):
            number = max(number, unpack(record)[0])
    _recount_unique_keys(records, losses, elapsed)
    count = _count(records)
    if count or head is not None:
        records.put(flow.HEAD, pack(number, count, 0, *joined_count))


def _count(records: StoredState) -> int:
    families = (flow.HEAD, flow.KEY, flow.KEY_DUE)
    return sum(1 for family in families for _ in records.iterate(family))


def _recount_unique_keys(records: StoredState, losses: Losses, elapsed: int) -> None:
    users: defaultdict[bytes, list[bytes]] = defaultdict(list)
    for task in tasks_outside_pages(records):
        is_unfinished = task.state < COMPLETED or task.is_dead_with_undos
        if is_unfinished and task.terms is not None and task.terms.unique:
            users[flow.KEY + key_in(task.queue, task.terms.unique)].append(task.id)
    delete_all(records, flow.KEY_DUE, _IDLE_RATE)
    for key, record in records.iterate(flow.KEY):
        hold = Hold(*unpack(record))
        if hold.kept_until and key not in users:
            records.put(flow.KEY_DUE + keys.u64(hold.kept_until) + key[1:], b"")
        elif not hold.kept_until and {hold.holder, hold.newest} == set(users.get(key, ())):
            del users[key]
        else:
            records.put(key, None)
    for key, ids in users.items():
        for task in filter(None, [load_head(records, task_id) for task_id in ids]):
            if records.get(key) is None and not _is_successor(task):
                records.put(key, Hold(task.id, elapsed).encode())
            else:
                _take_key_away(records, task, losses)


def _is_successor(task: Task) -> bool:
    return task.state == SCHEDULED and task.due_clock == NO_DUE and not task.steps & SUSPENDED


def _take_key_away(records: StoredState, task: Task, losses: Losses) -> None:
    assert task.terms is not None
    task.terms = task.terms._replace(unique="")
    save_head(records, task)
    losses.doubtful.setdefault(task.id, KEY_LOST_REASON)
