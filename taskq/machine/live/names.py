"""Counts and run times by task name: a row for each name in each queue, from feature level 3 on.

The rows are part of the state, so all nodes have the same, also after a restart or a snapshot.
They are all in memory, and one that changed is written once per entry.

Their number is bounded. A row without tasks stays until its room is needed. A task for which there
is no room is counted in the *rest* of its queue, a row without a name. If there are too many of
those, it is counted in the rest of the cluster. While a rest has tasks, no row is made that could
be taken for theirs. So a task is counted in one row from its submit to its removal.

Tasks from before level 3 are counted step by step, in the order of their ids (`count_older`).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final

from taskq.limits import DURATION_BUCKETS_MS
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import EXPIRED, NEW, Task
from taskq.machine.store.task_index import EVERYTHING
from taskq.machine.store.tasks import TaskStore
from taskq.primitives.packing import pack_array

# Rows with a name, in all and of one queue.
ROW_COUNT_MAX = 5_000
QUEUE_ROW_COUNT_MAX = 500
# Rests of queues.
REST_COUNT_MAX = 5_000
# The queue of the cluster's rest. No real queue has an empty name.
NO_QUEUE: Final = ""
# Tasks that one `Retain` counts at most.
_OLDER_COUNT_MAX: Final = 200


class Row:
    """The tasks of one name in one queue; `name` is None for a rest. `states`: tasks by state, at
    its number. The place of NEW has minus their sum. The other fields are about runs."""

    __slots__ = (
        *("queue", "name", "states", "since_wall", "failed"),
        *("durations", "sum_ms", "max_ms", "is_changed", "is_idle", "key"),
    )

    def __init__(self, queue: str, name: str | None, since_wall: int) -> None:
        self.queue = queue
        self.name = name
        self.key = keys.NAME + queue.encode() + (b"\1" if name is None else b"\0" + name.encode())
        self.states = [0] * (EXPIRED + 1)
        self.since_wall = since_wall
        self.durations = [0] * (len(DURATION_BUCKETS_MS) + 1)
        self.failed = self.sum_ms = self.max_ms = 0
        self.is_changed = False  # in this entry
        self.is_idle = False  # whether `TaskNames` has it among the rows without tasks

    @property
    def task_count(self) -> int:
        """Its tasks in all states."""
        return -self.states[NEW]

    def encode(self) -> bytes:
        """The row's record."""
        # fmt: off
        return pack_array((
            keys.FORMAT, self.queue, self.name, self.states,
            self.since_wall, self.failed, self.sum_ms, self.max_ms, self.durations,
        ))
        # fmt: on


def decode_row(record: bytes) -> Row:
    """The row of a record."""
    fields = unpack(record)
    row = Row(fields[0], fields[1], fields[3])
    row.states = fields[2]
    row.failed, row.sum_ms, row.max_ms, row.durations = fields[4:]
    return row


def counted_to(record: bytes | None) -> bytes | None:
    """The id up to which older tasks are counted; None if all are."""
    return b"" if record is None else unpack(record)[0]


class TaskNames:
    """Keeps the rows true while tasks move.

    `rows`: queue -> name -> row. `rests`: queue -> the row of its tasks that have none by name.
    `counted_to`: tasks with greater ids are not counted yet; None: all are.
    """

    __slots__ = ("_changed", "_count", "_idle", "_last", "_view", "counted_to", "rests", "rows")

    def __init__(self, view: View) -> None:
        self._view = view
        self.rows: dict[str, dict[str, Row]] = {}
        self.rests: dict[str, Row] = {}
        self.counted_to = counted_to(view.get(keys.NAMED_TO))
        self._count = 0
        self._idle: list[tuple[str, str]] = []  # (queue, name) of the rows without tasks, sorted
        self._changed: list[Row] = []
        self._last: Row | None = None  # has tasks, and has changed in this entry; all are counted
        for _, record in view.scan(keys.NAME, None, ROW_COUNT_MAX + REST_COUNT_MAX + 1):
            row = decode_row(record)
            self._enter(row)
            if not row.task_count:
                self._retire(row)

    @property
    def is_complete(self) -> bool:
        """Whether every task is counted, and in a row that tells its queue."""
        return self.counted_to is None and NO_QUEUE not in self.rests

    def moved(self, task: Task, origin: int, to: int, wall: int) -> None:
        """Counts a task out of a state and into another. It is called for every move."""
        row = self._last
        if row is None or row.name != task.name or row.queue != task.queue:
            row = self._row_of(task, wall)
            if row is None:
                return
        states = row.states
        states[origin] -= 1
        states[to] += 1

    def completed(self, task: Task, duration_ms: int, bucket: int) -> None:
        """Counts the time of a run that has completed."""
        row = self._last
        if row is None or row.name != task.name or row.queue != task.queue:
            row = self._row_of(task, 0)
            if row is None:
                return
        row.durations[bucket] += 1
        row.sum_ms += duration_ms
        if duration_ms > row.max_ms:
            row.max_ms = duration_ms

    def failed(self, task: Task) -> None:
        """Counts a run that has failed."""
        row = self._row_of(task, 0)
        if row is not None:
            row.failed += 1

    def removed(self, task: Task) -> None:
        """Counts a task out that is deleted."""
        row = self._row_of(task, 0)
        if row is not None:
            row.states[task.state] -= 1
            row.states[NEW] += 1
            if not row.states[NEW]:
                self._last = None
                self._retire(row)

    def _row_of(self, task: Task, wall: int) -> Row | None:
        """The row that a task is, or is about to be, counted in. It will be written."""
        if self.counted_to is not None and task.id > self.counted_to:
            return None
        of_queue = self.rows.get(task.queue)
        row = None if of_queue is None else of_queue.get(task.name)
        if row is None:
            row = self.rests.get(task.queue) or self.rests.get(NO_QUEUE) or self._make(task, wall)
        elif row.is_idle:
            row.is_idle = False
            del self._idle[bisect_left(self._idle, (task.queue, task.name))]
        if not row.is_changed:
            row.is_changed = True
            self._changed.append(row)
        if self.counted_to is None:
            self._last = row
        return row

    def _make(self, task: Task, wall: int) -> Row:
        if self._make_room(task.queue):
            row = Row(task.queue, task.name, wall)
        else:
            row = Row(task.queue if len(self.rests) < REST_COUNT_MAX else NO_QUEUE, None, wall)
        self._enter(row)
        return row

    def _make_room(self, queue: str) -> bool:
        """Whether a queue may have one more row. The first row without tasks may give way to it."""
        is_crowded = len(self.rows.get(queue, ())) >= QUEUE_ROW_COUNT_MAX
        if not is_crowded and self._count < ROW_COUNT_MAX:
            return True
        at = bisect_left(self._idle, (queue, "")) if is_crowded else 0
        if at == len(self._idle) or (is_crowded and self._idle[at][0] != queue):
            return False
        idle_queue, name = self._idle.pop(at)
        self._delete(self.rows[idle_queue].pop(name))
        self._count -= 1
        if not self.rows[idle_queue]:
            del self.rows[idle_queue]
        return True

    def _enter(self, row: Row) -> None:
        if row.name is None:
            self.rests[row.queue] = row
        else:
            self.rows.setdefault(row.queue, {})[row.name] = row
            self._count += 1

    def _retire(self, row: Row) -> None:
        """The row has no tasks any more."""
        if row.name is None:
            self._delete(self.rests.pop(row.queue))
        else:
            row.is_idle = True
            insort(self._idle, (row.queue, row.name))

    def _delete(self, row: Row) -> None:
        row.is_changed = False
        self._view.delete(row.key)

    def count_older(self, tasks: TaskStore, limit: int, wall: int) -> None:
        """Counts at most `limit` more tasks from before level 3, once the index has them all."""
        after = self.counted_to
        if after is None or tasks.index is None or not tasks.index.complete:
            return
        ids: list[bytes] = []
        count_max = min(limit, _OLDER_COUNT_MAX)
        for task_id in tasks.find(EVERYTHING, after, count_max):
            if not ids or task_id != ids[-1]:
                ids.append(task_id)
            if len(ids) == count_max:
                break
        self.counted_to = ids[-1] if len(ids) == count_max else None
        for task_id in ids:
            task = tasks.load(task_id)
            if task is not None:
                self.moved(task, NEW, task.state, wall)
        self._view.put(keys.NAMED_TO, pack(self.counted_to))

    def begin_empty(self) -> None:
        """The cluster has no tasks, so there are no older ones to count."""
        self.counted_to = None
        self._view.put(keys.NAMED_TO, pack(None))

    def save(self) -> None:
        """Writes the rows that this entry has changed."""
        if self._changed:
            for row in self._changed:
                if row.is_changed:
                    row.is_changed = False
                    self._view.put(row.key, row.encode())
            self._changed.clear()
            self._last = None
