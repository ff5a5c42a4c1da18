"""Stores completed tasks compactly, by packing many of them into one record, a *bundle*.

A task normally has a head of its own. Creating, storing and deleting a head costs several times as
much as doing the same with a row in a bundle.

Task ids are usually UUIDv7, which begin with a millisecond (the id's *moment*). There is one bundle
per moment, so an id identifies the only bundle that can contain it. Tasks are bundled when one log
entry completes several tasks of the same moment.

Bundles are used only once the task index is complete (`task_index.py`). Until then, listings and
the index build find tasks by scanning their heads.
"""

from typing import Any, Final

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE, MOMENT_SIZE, by_moment, position_of, split_ids
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import Task
from taskq.machine.store.young import YoungTasks
from taskq.primitives.packing import pack_array, unpack_array

# The maximum size of a bundle. It fits over a thousand small tasks, and is always read whole.
SIZE_MAX: Final = 32_768
# Adding tasks rewrites the whole bundle. That pays off only if the existing bundle has at most this
# many bytes per added task.
REWRITE_SIZE_MAX: Final = 512

# Similar tasks in a bundle share one head, and each task has a row with the fields that differ.
# These are the indexes in a row. A delta is the task's value minus the value in the shared head.
_TOKEN_DELTA: Final = 0
_SUBMITTED_DELTA: Final = 1
_PAYLOAD_SIZE: Final = 2
_RESULT_SIZE: Final = 3
_CONTENT: Final = 4
_ROW_LENGTH: Final = 5


class Bundles:
    """Finds tasks in their bundles, and writes changed bundles at the end of a log entry."""

    __slots__ = ("_changed", "_last", "_moment", "_view", "_young", "completed")

    def __init__(self, view: View, young: YoungTasks) -> None:
        self._view = view
        self._young = young  # writes and deletes the heads of tasks
        self.completed: dict[bytes, Task] = {}  # newly completed tasks that `save` must write
        self._changed: dict[bytes, Bundle] = {}  # the bundles that `save` must write, by moment
        # A cache of the last bundle used. Consecutive ids usually have the same moment.
        self._moment = b""  # the moment of `_last`, or empty if nothing is cached
        self._last = Bundle(None)

    def _bundle_of(self, task_id: bytes) -> Bundle:
        """Returns the bundle for the moment of an id. The bundle may be empty."""
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            bundle = self._changed.get(moment)
            if bundle is None:
                bundle = Bundle(self._view.get(keys.BUNDLE + moment))
            self._last = bundle
            # A truncated id must not be cached, because it would match other moments as a prefix.
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        return self._last

    def has(self, task_id: bytes) -> bool:
        """Returns whether the task is in a bundle."""
        return self._bundle_of(task_id).has(task_id)

    def find(self, task_id: bytes) -> Task | None:
        """Returns a bundled task, or None. Callers must not modify the task."""
        return self._bundle_of(task_id).find(task_id)

    def cached(self, task_id: bytes) -> Task | None:
        """Works like `find`, but looks only in the bundle that was used last."""
        is_cached = len(self._moment) > 0 and task_id.startswith(self._moment)
        return self._last.find(task_id) if is_cached else None

    def first(self, task_id: bytes) -> Task | None:
        """Returns the task if it is the oldest in its bundle, and otherwise None.

        This is a fast path for retention, which deletes the oldest tasks first. The next call may
        overwrite the returned object.
        """
        return self._bundle_of(task_id).first(task_id)

    def drop_first(self) -> None:
        """Removes the task that `first` has just returned."""
        self._last.drop_first()
        self._changed[self._moment] = self._last

    def remove(self, task_id: bytes) -> bool:
        """Removes a task from its bundle. Returns False if the task is not bundled."""
        if task_id in self.completed:
            self.save()
        bundle = self._bundle_of(task_id)
        if not bundle.remove(task_id):
            return False
        self._changed[task_id[:MOMENT_SIZE]] = bundle
        return True

    def save(self) -> None:
        """Writes the newly completed tasks and the changed bundles."""
        if not self.completed and not self._changed:
            return
        for ids in by_moment(list(self.completed)).values():
            tasks = [self.completed[task_id] for task_id in ids]
            if len(tasks) > 1 and self._add(tasks):
                for task in tasks:
                    self._young.delete_head(task)
            else:
                for task in tasks:
                    self._young.change_head(task)
        self.completed.clear()
        for moment, bundle in self._changed.items():
            self._write(keys.BUNDLE + moment, bundle)
        self._changed.clear()

    def _add(self, tasks: list[Task]) -> bool:
        """Adds tasks of one moment to their bundle. Returns False if the bundle is too large."""
        bundle = self._bundle_of(tasks[0].id)
        if bundle.size > REWRITE_SIZE_MAX * len(tasks) or not bundle.add(tasks, SIZE_MAX):
            return False
        self._changed[tasks[0].id[:MOMENT_SIZE]] = bundle
        return True

    def _write(self, key: bytes, bundle: Bundle) -> None:
        record = bundle.encode()
        if record is None:
            self._view.delete(key)
        elif bundle.size:  # the bundle already has a stored record
            self._view.put(key, record)
        else:
            self._view.create(key, record)
        bundle.size = 0 if record is None else len(record)


class Bundle:
    """One record with completed tasks whose ids have the same moment.

        record = [concatenated ids, number of tasks in each group, groups]
        group  = [head of its first task, flat list with a row of fields for each task]

    Tasks that were submitted and run together are nearly identical. They form a *group* that shares
    one head, and each row stores only the fields that differ. Groups are decoded on demand.

    Tasks are stored in the order of their completion. Removing the oldest task, as retention does,
    is cheap. Removing any other task encodes its group again.
    """

    __slots__ = ("_counts", "_found_offset", "_groups", "_ids", "_last", "_start", "size")

    def __init__(self, record: bytes | None) -> None:
        self._ids = b""
        self._start = 0  # the ids before this byte offset have been removed
        self._found_offset = 0  # the offset of the id that `find` has found last
        self._counts: list[int] = []
        self._groups: list[bytes] = []
        self._last: _Group | None = None  # the group that was read last
        self.size = 0  # the size of the stored record, or 0 if there is none
        if record is not None:
            self._ids, self._counts, self._groups = unpack(record)
            self.size = len(record)

    def encode(self) -> bytes | None:
        """Returns the record to store, or None if the bundle is empty."""
        self._ids = self._ids[self._start :]
        self._start = 0
        return pack(self._ids, self._counts, self._groups) if self._counts else None

    def has(self, task_id: bytes) -> bool:
        """Returns whether the bundle contains the task."""
        return position_of(self._ids, task_id, self._start) >= 0

    def find(self, task_id: bytes) -> Task | None:
        """Returns the task with this id, or None."""
        # A search reads the newest tasks first, so try the neighbour of the last task found.
        offset = self._found_offset - ID_SIZE
        if offset < self._start or self._ids[offset : offset + ID_SIZE] != task_id or not task_id:
            offset = position_of(self._ids, task_id, self._start)
        if offset < 0:
            return None
        self._found_offset = offset
        number, row = self._row_at(offset)
        return self._group(number).task(task_id, row)

    def _row_at(self, offset: int) -> tuple[int, int]:
        """Converts an offset in `_ids` to (group number, row).

        The row is a negative index: in a group of three tasks, the rows are -3, -2 and -1.
        """
        position = (offset - self._start) // ID_SIZE
        if len(self._counts) * ID_SIZE == len(self._ids) - self._start:
            return position, -1  # each task has its own group, as tasks with different tags do
        number = 0
        while position >= self._counts[number]:
            position -= self._counts[number]
            number += 1
        return number, position - self._counts[number]

    def remove(self, task_id: bytes) -> bool:
        """Removes a task and erases its data. Returns whether the task was found."""
        offset = position_of(self._ids, task_id, self._start)
        if offset < 0:
            return False
        number, row = self._row_at(offset)
        self._ids = self._ids[:offset] + self._ids[offset + ID_SIZE :]
        if self._counts[number] == 1:
            del self._counts[number]
            del self._groups[number]
        else:
            group = self._group(number)
            group.remove(row, self._counts[number])
            self._groups[number] = group.encoded
            self._counts[number] -= 1
        return True

    def tasks(self) -> list[Task]:
        """Returns all tasks in the order of their completion."""
        ids = split_ids(self._ids[self._start :])
        assert len(ids) == sum(self._counts), "a bundle with more or fewer ids than rows"
        found: list[Task] = []
        for number, count in enumerate(self._counts):
            for row in range(-count, 0):
                task_id = ids[len(found)]
                found.append(self._group(number).task(task_id, row))
        return found

    def first(self, task_id: bytes) -> Task | None:
        """Returns the oldest task if it has this id. The next call may overwrite the object."""
        if self._ids[self._start : self._start + ID_SIZE] != task_id:
            return None
        return self._group(0).reused_task(task_id, -self._counts[0])

    def drop_first(self) -> None:
        """Removes the task that ended first."""
        self._start += ID_SIZE
        remaining = self._counts[0] - 1
        self._counts[0] = remaining
        if not remaining:
            del self._counts[0]
            del self._groups[0]

    def _group(self, number: int) -> _Group:
        group = self._last
        if group is None or group.encoded is not self._groups[number]:
            group = _Group(self._groups[number])
            self._last = group
        return group

    def add(self, tasks: list[Task], size_max: int) -> bool:
        """Appends newly completed tasks. Returns False if the record would exceed `size_max`."""
        counts, groups = _grouped(tasks)
        size = self.size + ID_SIZE * len(tasks) + sum([len(group) for group in groups])
        if size > size_max:
            return False
        self._ids += b"".join([task.id for task in tasks])
        self._counts += counts
        self._groups += groups
        return True


class _Group:
    """A decoded group of similar tasks.

    `Bundle.drop_first` leaves obsolete rows at the front. Rows are therefore addressed from the
    end, with negative indexes: the last row is -1.
    """

    __slots__ = ("_head", "_reused", "_rows", "_submitted_wall", "_token", "encoded")

    def __init__(self, encoded: bytes) -> None:
        self.encoded = encoded
        parts: list[Any] = unpack_array(encoded)
        self._head: bytes = parts[0]
        self._rows: list[Any] = parts[1]
        self._reused: Task | None = None  # the object that `reused_task` overwrites
        # The values of the head. `task` sets them.
        self._token = 0
        self._submitted_wall = 0

    def task(self, task_id: bytes, row: int) -> Task:
        """Returns a new object for the task of a row."""
        task = Task.decode(task_id, self._head)
        self._token = task.token
        self._submitted_wall = task.submitted_wall
        return self._fill(task, task_id, row)

    def reused_task(self, task_id: bytes, row: int) -> Task:
        """Works like `task`, but the next call overwrites the object. That saves decoding."""
        task = self._reused
        if task is not None:
            return self._fill(task, task_id, row)
        task = self.task(task_id, row)
        self._reused = task
        return task

    def remove(self, row: int, count: int) -> None:
        """Removes one row and all obsolete rows. `count` is the number of rows in use."""
        rows = self._rows[-count * _ROW_LENGTH :]
        self._rows = rows
        offset = (count + row) * _ROW_LENGTH  # `row` is negative
        del rows[offset : offset + _ROW_LENGTH]
        head = Task.decode(b"", self._head)
        head.content = b""  # the shared head may contain the removed task's result
        self._head = head.encode()
        self.encoded = pack_array((self._head, rows))

    def _fill(self, task: Task, task_id: bytes, row: int) -> Task:
        """Overwrites `task`, which is a copy of the group's head, with the fields of a row."""
        rows = self._rows
        offset = row * _ROW_LENGTH
        token_delta: int = rows[offset + _TOKEN_DELTA]
        submitted_delta: int = rows[offset + _SUBMITTED_DELTA]
        task.token = self._token + token_delta
        task.submitted_wall = self._submitted_wall + submitted_delta
        task.payload_size = rows[offset + _PAYLOAD_SIZE]
        task.result_size = rows[offset + _RESULT_SIZE]
        task.content = rows[offset + _CONTENT]
        task.id = task_id
        task.place = b""
        return task


def _grouped(tasks: list[Task]) -> tuple[list[int], list[bytes]]:
    """Encodes consecutive similar tasks as groups. Returns (task counts, encoded groups)."""
    counts: list[int] = []
    groups: list[bytes] = []
    start = 0
    while start < len(tasks):
        first = tasks[start]
        end = start
        rows: list[object] = []
        while end < len(tasks) and _are_alike(first, tasks[end]):
            task = tasks[end]
            rows.append(task.token - first.token)
            rows.append(task.submitted_wall - first.submitted_wall)
            rows.append(task.payload_size)
            rows.append(task.result_size)
            rows.append(task.content)
            end += 1
        counts.append(end - start)
        groups.append(pack_array((first.encode(), rows)))
        start = end
    return counts, groups


def _are_alike(a: Task, b: Task) -> bool:
    """Returns whether two tasks can share a head.

    They may differ only in their ids, in the fields of a row, and in `place`. A completed task no
    longer needs `place`, which was its sort key in the queue.
    """
    return (
        a.started_ms == b.started_ms
        and a.started_wall == b.started_wall
        and a.worker == b.worker
        and a.ended_ms == b.ended_ms
        and a.ended_wall == b.ended_wall
        and a.reason == b.reason
        and a.name == b.name
        and a.queue == b.queue
        and a.priority == b.priority
        and a.head_size == b.head_size
        and a.history_size == b.history_size
        and a.due_clock == b.due_clock
        and a.due_ms == b.due_ms
        and a.due_sequence == b.due_sequence
        and a.ttl_left == b.ttl_left
        and a.ttl_deadline == b.ttl_deadline
        and a.timeout_ms == b.timeout_ms
        and a.keep_result == b.keep_result
        and a.max_retries == b.max_retries
        and a.retries == b.retries
        and a.expiries == b.expiries
        and a.backoff_ms == b.backoff_ms
        and a.backoff_max_ms == b.backoff_max_ms
        and a.attempt == b.attempt
        and a.unknown_releases == b.unknown_releases
        and a.state == b.state
        and a.outcome == b.outcome
        and a.outcome_state == b.outcome_state
        and a.cancel_requested == b.cancel_requested
        and a.line == b.line
        and a.delayed_size == b.delayed_size
        and a.renewed_wall == b.renewed_wall
        and a.steps == b.steps
        and a.parent == b.parent
        and a.has_output == b.has_output
        and a.moved_wall == b.moved_wall
        and (a.terms is b.terms or a.terms == b.terms)
        and (a.headers is b.headers or list(a.headers.items()) == list(b.headers.items()))
    )
