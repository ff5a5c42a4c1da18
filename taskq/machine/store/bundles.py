"""Where the heads of completed tasks go: into bundles, or into records of their own.

    the tasks that an entry completes, by millisecond --several--> b <millisecond>
                                                      --alone----> t <id>

A record costs every node several times as much as a row of a bundle: to make, to keep in memory
until the state is written, in LevelDB, and again when retention removes it. Ids begin with their
millisecond (UUIDv7), so the id of a task names the one bundle that may have it.

There are bundles only if the index is complete (`task_index.py`). Until then, building it and
listing tasks scan the records of heads.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE, MOMENT_SIZE, by_moment, position_of, split_ids
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import Task, read_heads
from taskq.machine.store.young import YoungTasks
from taskq.primitives.packing import pack_array, unpack_array

# A question about one task reads its whole bundle. This is room for over a thousand small tasks.
SIZE_MAX: Final = 32_768
# A bundle is written anew whenever it grows. A task that is added causes at most so many bytes.
REWRITE_SIZE_MAX: Final = 512

# Token and time of the submit, both less those of the head; payload size, result size, result.
_ROW_COUNT: Final = 5


class Bundles:
    """Finds completed tasks in their bundles, and writes the bundles at the end of an entry.
    `completed`: tasks of the present entry whose heads are not written yet.
    """

    __slots__ = ("_changed", "_last", "_moment", "_view", "_young", "completed")

    def __init__(self, view: View, young: YoungTasks) -> None:
        self._view = view
        self._young = young
        self.completed: dict[bytes, Task] = {}
        self._changed: dict[bytes, Bundle] = {}  # by millisecond, until `save`
        # The bundle that was looked at last: mostly the next id is of the same millisecond.
        self._moment = b""
        self._last = Bundle(None)

    def _bundle_of(self, task_id: bytes) -> Bundle:
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            bundle = self._changed.get(moment)
            self._last = Bundle(self._view.get(keys.BUNDLE + moment)) if bundle is None else bundle
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        return self._last

    def has(self, task_id: bytes) -> bool:
        """Whether the task is in a bundle."""
        return self._bundle_of(task_id).has(task_id)

    def find(self, task_id: bytes) -> Task | None:
        """The task if it is in a bundle. It must not be changed."""
        return self._bundle_of(task_id).find(task_id)

    def read(self, ids: list[bytes]) -> dict[bytes, Task]:
        """The tasks of those ids that have a head, in a bundle or not. At most `HEADS_AT_ONCE`."""
        found = {one: task for one in ids if (task := self.find(one)) is not None}
        found.update(read_heads(self._view, [one for one in ids if one not in found]))
        return found

    def first(self, task_id: bytes) -> Task | None:
        """For retention: the task that ended first of all, if it is in a bundle. It is valid until
        the next call."""
        return self._bundle_of(task_id).first(task_id)

    def drop_first(self) -> None:
        """Removes the task that `first` has just returned."""
        self._last.drop_first()
        self._changed[self._moment] = self._last

    def remove(self, task_id: bytes) -> bool:
        """Removes any task from its bundle. Returns false if it has a head of its own."""
        if task_id in self.completed:
            self.save()
        bundle = self._bundle_of(task_id)
        if not bundle.remove(task_id):
            return False
        self._changed[task_id[:MOMENT_SIZE]] = bundle
        return True

    def save(self) -> None:
        """Writes what an entry has completed or removed."""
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
        bundle = self._bundle_of(tasks[0].id)
        if bundle.size > REWRITE_SIZE_MAX * len(tasks) or not bundle.add(tasks, SIZE_MAX):
            return False
        self._changed[tasks[0].id[:MOMENT_SIZE]] = bundle
        return True

    def _write(self, key: bytes, bundle: Bundle) -> None:
        record = bundle.encode()
        if record is None:
            self._view.delete(key)
        elif bundle.size:
            self._view.put(key, record)
        else:
            self._view.create(key, record)
        bundle.size = 0 if record is None else len(record)


class Bundle:
    """The heads of completed tasks whose ids are of the same millisecond, in one record.

        record = [ids, how many tasks each group has, groups]
        group  = [the head of its first task, a row for each task]

    Tasks that were submitted and run together differ in little more than their ids. So a group has
    one head, and a row has what differs from it. Tasks are in the order in which they ended.
    Retention removes them in that order, which is cheap. To remove any other task, its group is
    written anew.

    The record is decoded only as far as needed. `size`: its bytes; 0 if there is no record.
    """

    __slots__ = ("_counts", "_groups", "_ids", "_last", "_start", "size")

    def __init__(self, record: bytes | None) -> None:
        self._ids = b""
        self._start = 0  # bytes of `_ids` that have left
        self._counts: list[int] = []
        self._groups: list[bytes] = []
        self._last: _Group | None = None  # the group that was read last
        self.size = 0
        if record is not None:
            self._ids, self._counts, self._groups = unpack(record)
            self.size = len(record)

    def encode(self) -> bytes | None:
        """The record; None if no task is left."""
        self._ids, self._start = self._ids[self._start :], 0
        return pack(self._ids, self._counts, self._groups) if self._counts else None

    def has(self, task_id: bytes) -> bool:
        """Whether the task is here."""
        return position_of(self._ids, task_id, self._start) >= 0

    def find(self, task_id: bytes) -> Task | None:
        """The task, or None."""
        at = position_of(self._ids, task_id, self._start)
        if at < 0:
            return None
        number, row = self._row_at(at)
        return self._group(number).task(task_id, row)

    def _row_at(self, at: int) -> tuple[int, int]:
        """The number of the group, and the row in it, of the id at a byte."""
        position = (at - self._start) // ID_SIZE
        number = 0
        while position >= self._counts[number]:
            position -= self._counts[number]
            number += 1
        return number, position - self._counts[number]

    def remove(self, task_id: bytes) -> bool:
        """Removes a task wherever it is, and all that the record has of it. Returns whether it was
        here."""
        at = position_of(self._ids, task_id, self._start)
        if at < 0:
            return False
        number, row = self._row_at(at)
        self._ids = self._ids[:at] + self._ids[at + ID_SIZE :]
        if self._counts[number] == 1:
            del self._counts[number], self._groups[number]
        else:
            group = self._group(number)
            group.remove(row, self._counts[number])
            self._groups[number] = group.encoded
            self._counts[number] -= 1
        return True

    def tasks(self) -> list[Task]:
        """All tasks, in the order in which they ended."""
        ids = split_ids(self._ids[self._start :])
        assert len(ids) == sum(self._counts), "a bundle with more or fewer ids than rows"
        found: list[Task] = []
        for number, count in enumerate(self._counts):
            for row in range(-count, 0):
                found.append(self._group(number).task(ids[len(found)], row))
        return found

    def first(self, task_id: bytes) -> Task | None:
        """The task that ended first, if it has this id. The next call may change the object."""
        if self._ids[self._start : self._start + ID_SIZE] != task_id:
            return None
        group = self._group(0)
        return group.fill(group.shared, task_id, -self._counts[0])

    def drop_first(self) -> None:
        """Removes the task that ended first."""
        self._start += ID_SIZE
        left = self._counts[0] = self._counts[0] - 1
        if not left:
            del self._counts[0], self._groups[0]

    def _group(self, number: int) -> _Group:
        group = self._last
        if group is None or group.encoded is not self._groups[number]:
            group = self._last = _Group(self._groups[number])
        return group

    def add(self, tasks: list[Task], size_max: int) -> bool:
        """Adds tasks that have just been completed, unless the record would get larger than
        `size_max`. Returns whether it did."""
        counts, groups = _grouped(tasks)
        size = self.size + ID_SIZE * len(tasks) + sum([len(group) for group in groups])
        if size > size_max:
            return False
        self._ids += b"".join([task.id for task in tasks])
        self._counts += counts
        self._groups += groups
        return True


class _Group:
    """A group, decoded. Rows are counted from the end, so the last is -1: the first group of a
    bundle keeps the rows of tasks that have left."""

    __slots__ = ("_head", "_rows", "_submitted_wall", "_token", "encoded", "shared")

    def __init__(self, encoded: bytes) -> None:
        self.encoded = encoded
        parts: list[Any] = unpack_array(encoded)
        self._head: bytes = parts[0]
        self._rows: list[Any] = parts[1]
        self.shared = Task.decode(b"", self._head)  # for callers that need one task at a time
        self._token, self._submitted_wall = self.shared.token, self.shared.submitted_wall

    def task(self, task_id: bytes, row: int) -> Task:
        return self.fill(Task.decode(task_id, self._head), task_id, row)

    def remove(self, row: int, count: int) -> None:
        """Removes a row, and those of tasks that have left; `count` rows were in use."""
        rows = self._rows = self._rows[-count * _ROW_COUNT :]
        at = (count + row) * _ROW_COUNT
        del rows[at : at + _ROW_COUNT]
        head = Task.decode(b"", self._head)
        head.content = b""  # it may be the result of that task
        self._head = head.encode()
        self.encoded = pack_array((self._head, rows))

    def fill(self, task: Task, task_id: bytes, row: int) -> Task:
        """Turns any task of this group into that of a row."""
        rows, at = self._rows, row * _ROW_COUNT
        token: int = rows[at]
        submitted_wall: int = rows[at + 1]
        task.token, task.submitted_wall = self._token + token, self._submitted_wall + submitted_wall
        task.payload_size, task.result_size, task.content = rows[at + 2], rows[at + 3], rows[at + 4]
        task.id, task.place = task_id, b""
        return task


def _grouped(tasks: list[Task]) -> tuple[list[int], list[bytes]]:
    counts: list[int] = []
    groups: list[bytes] = []
    start = 0
    while start < len(tasks):
        first, end = tasks[start], start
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
    """Whether the heads differ only in the fields of a row, and in their places. A completed task
    needs no place."""
    # fmt: off
    return (
        a.started_ms == b.started_ms and a.started_wall == b.started_wall and a.worker == b.worker
        and a.ended_ms == b.ended_ms and a.ended_wall == b.ended_wall and a.reason == b.reason
        and a.name == b.name and a.queue == b.queue and a.priority == b.priority
        and a.head_size == b.head_size and a.history_size == b.history_size
        and a.due_clock == b.due_clock and a.due_ms == b.due_ms and a.due_sequence == b.due_sequence
        and a.ttl_left == b.ttl_left and a.ttl_deadline == b.ttl_deadline
        and a.timeout_ms == b.timeout_ms and a.keep_result == b.keep_result
        and a.max_retries == b.max_retries and a.retries == b.retries and a.expiries == b.expiries
        and a.backoff_ms == b.backoff_ms and a.backoff_max_ms == b.backoff_max_ms
        and a.attempt == b.attempt and a.unknown_releases == b.unknown_releases
        and a.state == b.state and a.outcome == b.outcome and a.outcome_state == b.outcome_state
        and a.cancel_requested == b.cancel_requested and a.line == b.line
        and a.delayed_size == b.delayed_size and a.renewed_wall == b.renewed_wall
        and a.steps == b.steps and a.parent == b.parent and a.has_output == b.has_output
        and a.moved_wall == b.moved_wall and (a.terms is b.terms or a.terms == b.terms)
        and (a.headers is b.headers or list(a.headers.items()) == list(b.headers.items()))
    )
    # fmt: on
