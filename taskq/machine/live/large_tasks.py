"""Tracks large tasks that have ended, so that retention can limit their size separately.

There are two budgets: one for dead tasks, and one for all other ended tasks. When a budget is
exceeded, its oldest task is evicted. The keys begin with a literal `*`:

    *                                a `LargeTotals`
    * i <id>                         a `LargeTask`
    * o <is dead> <end time> <id>    an empty record that gives the eviction order

A large task also stays in the ordinary indexes, so listings and retention by age still find it.
Only the totals are cached in memory. The other records are few, at most about a thousand per GiB of
budget, and are read when needed.
"""

from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View

_BY_ID: Final = keys.LARGE + b"i"
_IN_ORDER: Final = keys.LARGE + b"o"


class LargeTask(NamedTuple):
    """A task's entry in a budget."""

    is_dead: bool  # which budget it counts in
    # When the task ended (`State.age_time`). For a task that must not be evicted, the huge offset
    # `SPARED` is added, so that the task sorts last.
    ended: int
    size: int  # its bytes, with its steps and output


class LargeTotals(NamedTuple):
    """The current usage of both budgets."""

    finished_size: int = 0  # bytes of large completed, cancelled and expired tasks
    dead_size: int = 0  # bytes of large dead tasks
    evicted_wall: int = 0  # the latest end time of any evicted task, in wall time


class LargeTasks:
    """Maintains the records of large tasks, and their `totals`."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(keys.LARGE)
        self.totals = LargeTotals() if record is None else LargeTotals(*unpack(record))

    def add(self, task_id: bytes, task: LargeTask) -> None:
        """Adds a task to its budget, replacing any earlier entry for the task."""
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
        """Returns the id of a budget's oldest task if the budget exceeds `size_max`.

        Returns None if the budget is within the limit, or if none of its tasks may be evicted.
        """
        size = self.totals.dead_size if is_dead else self.totals.finished_size
        if size <= size_max:
            return None
        prefix = _order_prefix(is_dead)
        key, _ = self._view.scan(prefix, None, 1)[0]
        ended = keys.from_u64(key[len(prefix) : -ID_SIZE])
        return key[-ID_SIZE:] if ended < SPARED else None

    def note_eviction(self, ended_wall: int) -> None:
        """Updates `evicted_wall` after evicting a task that ended at `ended_wall`."""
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
    """Returns a record's contribution to the checksum in `account.py`.

    The contributions of all records add up to 0 if the records are consistent.
    """
    if key == keys.LARGE:
        totals = LargeTotals(*unpack(record))
        finished = hash(_order_prefix(is_dead=False)) * totals.finished_size
        dead = hash(_order_prefix(is_dead=True)) * totals.dead_size
        return -(finished + dead)
    if key.startswith(_IN_ORDER):
        return -hash(key)
    task = LargeTask(*unpack(record))
    # These two terms cancel the task's order record and its share of the totals.
    return hash(_order_key(key[-ID_SIZE:], task)) + hash(_order_prefix(task.is_dead)) * task.size


def _order_prefix(is_dead: bool) -> bytes:
    return _IN_ORDER + bytes([is_dead])


def _order_key(task_id: bytes, task: LargeTask) -> bytes:
    return _order_prefix(task.is_dead) + keys.u64(task.ended) + task_id
