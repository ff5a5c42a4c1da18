"""The ended and dead tasks that are large. They have retention budgets of their own.

    *                                 the sizes of both budgets, and `evicted_wall`
    * i <id>                          a `LargeTask`
    * o <is dead> <ended 8> <id>      the order in which they give way

A task stays in the indices of all ended or dead tasks, so it is listed and grows old as any other.
A budget holds at most about a thousand tasks for each GiB, so nothing is cached but the sizes.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View

_BY_ID: Final = keys.LARGE + b"i"
_IN_ORDER: Final = keys.LARGE + b"o"


class LargeTask(NamedTuple):
    """How a task counts in a budget."""

    is_dead: bool  # which budget it counts in
    ended: int  # its `age_time` when it ended, plus `SPARED` if retention must spare it
    size: int  # its bytes, with its steps and output


class LargeTotals(NamedTuple):
    """The record of the whole family."""

    finished_size: int = 0  # bytes of large completed, cancelled and expired tasks
    dead_size: int = 0  # bytes of large dead tasks
    evicted_wall: int = 0  # the latest end of a task that has given way, in wall time


class LargeTasks:
    """Keeps the records and `totals` in step."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(keys.LARGE)
        self.totals = LargeTotals() if record is None else LargeTotals(*unpack(record))

    def add(self, task_id: bytes, task: LargeTask) -> None:
        """Counts a task, in place of what it has counted so far."""
        self.remove(task_id)
        self._view.create(_BY_ID + task_id, pack(*task))
        self._view.create(_order_key(task_id, task), b"")
        self._count(task.is_dead, task.size)

    def remove(self, task_id: bytes) -> None:
        """Takes a task out of its budget, if it is in one."""
        if not (self.totals.finished_size or self.totals.dead_size):
            return
        record = self._view.get(_BY_ID + task_id)
        if record is not None:
            task = LargeTask(*unpack(record))
            self._view.delete(_BY_ID + task_id)
            self._view.delete(_order_key(task_id, task))
            self._count(task.is_dead, -task.size)

    def next_to_evict(self, *, is_dead: bool, size_max: int) -> bytes | None:
        """Returns the id of the oldest task of a budget that exceeds `size_max`. Returns None if
        it does not, or if all its tasks are spared."""
        size = self.totals.dead_size if is_dead else self.totals.finished_size
        if size <= size_max:
            return None
        prefix = _order_prefix(is_dead)
        key, _ = self._view.scan(prefix, None, 1)[0]
        ended = keys.from_u64(key[len(prefix) : -ID_SIZE])
        return key[-ID_SIZE:] if ended < SPARED else None

    def note_eviction(self, ended_wall: int) -> None:
        """Notes that a task has given way, although older ones may still be kept."""
        self._save(self.totals._replace(evicted_wall=max(self.totals.evicted_wall, ended_wall)))

    def _count(self, is_dead: bool, size: int) -> None:
        totals = self.totals
        if is_dead:
            self._save(totals._replace(dead_size=totals.dead_size + size))
        else:
            self._save(totals._replace(finished_size=totals.finished_size + size))

    def _save(self, totals: LargeTotals) -> None:
        self.totals = totals
        self._view.put(keys.LARGE, pack(*totals))


def balance_of_large(key: bytes, record: bytes) -> int:
    """Returns a record's part in a sum that is 0 for a whole family; see `account.py`."""
    if key == keys.LARGE:
        totals = LargeTotals(*unpack(record))
        finished = hash(_order_prefix(is_dead=False)) * totals.finished_size
        return -finished - hash(_order_prefix(is_dead=True)) * totals.dead_size
    if key.startswith(_IN_ORDER):
        return -hash(key)
    task = LargeTask(*unpack(record))
    return hash(_order_key(key[-ID_SIZE:], task)) + hash(_order_prefix(task.is_dead)) * task.size


def _order_prefix(is_dead: bool) -> bytes:
    return _IN_ORDER + bytes([is_dead])


def _order_key(task_id: bytes, task: LargeTask) -> bytes:
    return _order_prefix(task.is_dead) + keys.u64(task.ended) + task_id
