"""The store of tasks: load, save and delete. Only this folder knows where a task is.

    in memory   young (`young.py`), running (`leases.py`), or completed by the present entry
    on disk     in a head of its own (`task.py`), or in a bundle (`bundles.py`)

A large payload or result has a record of its own. A caller that changes a task must save it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from taskq.limits import ATTEMPT_HISTORY_MAX, KIB
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack_raw, unpack_raw
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store.bundles import Bundles
from taskq.machine.store.forgotten_ids import ForgottenIds
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.leases import Leases
from taskq.machine.store.task import COMPLETED, DEAD, HEADS_AT_ONCE, LEASED, READY, Task, read_heads
from taskq.machine.store.task_index import SINCE_LEVEL, Kind, TaskIndex, Wanted
from taskq.machine.store.young import YoungTasks

if TYPE_CHECKING:
    from taskq.machine.live.worker import Workers

# A payload or result up to here stands in the head, so that most tasks have one record.
CONTENT_SIZE_IN_HEAD: Final[int] = KIB

# Returns the ids that a caller will load next, at most so many.
Upcoming = Callable[[int], list[bytes]]


class TaskStore:
    """See the module. `index`: None at feature level 1."""

    def __init__(self, view: View, workers: Workers, forget_due: DueIndex) -> None:
        self._view = view
        self._late = LateWrites(view, self._write_out)
        self._young = YoungTasks(self._late)
        self._bundles = Bundles(view, self._young)
        self._ahead: dict[bytes, Task] = {}  # heads that the present entry has read ahead
        self.leases = Leases(self._late, workers)
        self.forgotten_ids = ForgottenIds(view, forget_due)
        self.index: TaskIndex | None = None

    def follow_level(self, level: int) -> None:
        """Begins what a feature level brings."""
        self._late.follow_level(level)
        self.forgotten_ids.follow_level(level)
        if self.index is None and level >= SINCE_LEVEL:
            self.index = TaskIndex(self._view, self._bundles)

    def load(self, task_id: bytes) -> Task | None:
        """The task as it is now, or None."""
        task = self._in_memory(task_id)
        if task is not None:
            return task
        head = self._view.get(keys.TASK + task_id)
        return self._bundles.find(task_id) if head is None else Task.decode(task_id, head)

    def load_next(self, task_id: bytes, upcoming: Upcoming, count: int) -> Task | None:
        """As `load`, for the first of about `count` waiting tasks: they are read together."""
        task = self._in_memory(task_id) or self._ahead.get(task_id)
        if task is None:
            self._ahead = self._read([task_id, *upcoming(min(count, HEADS_AT_ONCE) - 1)])
            task = self._ahead.get(task_id) or self._bundles.find(task_id)
        return task

    def load_oldest(self, task_id: bytes, upcoming: Upcoming, count: int) -> Task:
        """As `load_next`, for retention. The task must be deleted before any other is loaded."""
        task = self._ahead.get(task_id) or self._bundles.first(task_id)
        if task is None:
            ids = [task_id, *upcoming(min(count, HEADS_AT_ONCE) - 1)]
            # The disk would be searched in vain for each head that is in a bundle.
            self._ahead = self._read([one for one in ids if not self._bundles.has(one)])
            task = self._ahead[task_id]
        return task

    def load_many(self, ids: list[bytes]) -> list[Task | None]:
        """As `load` for each of at most `HEADS_AT_ONCE` ids."""
        heads = self._read(ids)
        return [heads.get(one) or self.load(one) for one in ids]

    def _read(self, ids: list[bytes]) -> dict[bytes, Task]:
        return read_heads(self._view, [one for one in ids if self._in_memory(one) is None])

    def _in_memory(self, task_id: bytes) -> Task | None:
        task = self._young.held.get(task_id) or self._young.written.get(task_id)
        if task is not None:
            return task
        lease = self.leases.by_task.get(task_id)
        return self._bundles.completed.get(task_id) if lease is None else self.leases.task_of(lease)

    def knows(self, task_id: bytes) -> bool:
        """Whether the id belongs to a task, or is kept for the repeat window."""
        return (
            task_id in self._young.held
            or self._view.get(keys.TASK + task_id) is not None
            or self._bundles.has(task_id)
            or self.forgotten_ids.has(task_id)
        )

    def find(self, wanted: Wanted, after: bytes, count: int) -> Iterator[bytes]:
        """As `TaskIndex.find`. Until all tasks are indexed, it reads all, `count` at a time."""
        if self.index is not None and self.index.complete:
            yield from self.index.find(wanted, after)
            return
        for key, _ in pairs_of(self._view, keys.TASK, keys.TASK + after, count):
            yield key[1:]

    def scan(self, after: bytes | None, count: int, *, back: bool) -> Iterator[tuple[Task, int]]:
        """Until all tasks are indexed: at most `count` of them, each with the bytes read for it."""
        scan = self._view.scan_back if back else self._view.scan
        for key, head in scan(keys.TASK, None if after is None else keys.TASK + after, count):
            yield self._in_memory(key[1:]) or Task.decode(key[1:], head), len(head)

    def rules_out(self, wanted: Wanted, task_id: bytes) -> bool:
        """Whether it is known without a read that a listing does not want a task."""
        lease = self.leases.by_task.get(task_id)
        if lease is None:
            return wanted.state == LEASED
        if lease.task is None:
            return wanted.state == READY
        return not wanted.fits(Kind(LEASED, lease.task.queue, lease.task.name))

    def payload_of(self, task: Task) -> bytes:
        """The payload of a task that has not ended, or is dead."""
        is_large = task.payload_size > CONTENT_SIZE_IN_HEAD
        return self._large(keys.PAYLOAD + task.id) if is_large else task.content

    def result_of(self, task: Task) -> bytes:
        """The result of a task that has one."""
        is_large = task.result_size > CONTENT_SIZE_IN_HEAD
        return self._large(keys.RESULT + task.id) if is_large else task.content

    def _large(self, key: bytes) -> bytes:
        record = self._view.get(key)
        assert record is not None, "a task without its payload or result"
        return unpack_raw(record)

    def add(self, task: Task, payload: bytes) -> None:
        """Saves a new task, which is in its first state."""
        is_large = task.payload_size > CONTENT_SIZE_IN_HEAD
        if not is_large:
            task.content = payload
            self._late.compare(payload)
        self._young.create_head(task)
        if is_large:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(payload))

    def save(self, task: Task) -> None:
        """Saves a task that has changed. Of a running one only `cancel_requested` may change."""
        if self._ahead:
            self._ahead.pop(task.id, None)
        if task.state == COMPLETED and self.index is not None and self.index.complete:
            self._bundles.completed[task.id] = task
        elif task.state == LEASED:
            self.leases.request_cancel(task)
        else:
            self._young.change_head(task)

    def add_place(self, task: Task, prefix: bytes, ready_count: int) -> None:
        """Gives a ready task its key among so many that begin with `prefix`."""
        self._young.create_place(task, prefix, ready_count)

    def delete_place(self, task: Task, prefix: bytes) -> None:
        """Deletes that key."""
        self._young.delete_place(task, prefix)

    def replace_payload(self, task: Task, payload: bytes) -> None:
        """Gives a waiting task another payload. The caller saves the task."""
        if len(payload) > CONTENT_SIZE_IN_HEAD:
            self._view.put(keys.PAYLOAD + task.id, pack_raw(payload))
            task.content = b""
        else:
            self.delete_payload(task)
            task.content = payload
        task.payload_size = len(payload)

    def delete_payload(self, task: Task) -> None:
        """Deletes the payload; `payload_size` stays. The caller saves the task."""
        if task.payload_size > CONTENT_SIZE_IN_HEAD:
            self._view.delete(keys.PAYLOAD + task.id)
        task.content = b""

    def add_result(self, task: Task, result: bytes) -> None:
        """Gives a task whose payload is deleted its result. The caller saves the task."""
        if len(result) > CONTENT_SIZE_IN_HEAD:
            self._view.create(keys.RESULT + task.id, pack_raw(result))
        else:
            task.content = result

    def begin_retention(self) -> None:
        """Precedes `load_oldest`: tasks that the present entry has completed may be due."""
        self._bundles.save()

    def delete(self, task: Task, known_until: int) -> None:
        """Deletes a dead task, or one from `load_oldest`, with all its records. Its id stays known
        until `known_until`, unless that is 0. `forgotten_ids.save` must end the command."""
        view, task_id = self._view, task.id
        if self.index is not None:
            self.index.removed(task)
        is_bundled = task.state == COMPLETED and task_id not in self._ahead
        if is_bundled:
            self._bundles.drop_first()
        else:
            self._ahead.pop(task_id, None)
            view.delete(keys.TASK + task_id)
        if task.state == DEAD:
            self.delete_payload(task)
        if task.result_size > CONTENT_SIZE_IN_HEAD:
            view.delete(keys.RESULT + task_id)
        if task.attempt > 1 or task.state != COMPLETED:
            # A completed run has no record, so that of the attempt before the last 20 is there too.
            for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX), task.attempt + 1):
                view.delete(keys.attempt_key(task_id, number))
        if known_until:
            self.forgotten_ids.add_removed(task_id, known_until, is_bundled)

    def end_entry(self) -> None:
        """Writes what was collected during an entry."""
        self._ahead.clear()
        self.leases.save()
        self._bundles.save()
        if self.index is not None:
            self.index.save()
        self._late.end_entry()

    @property
    def held_back_count(self) -> int:
        """Tasks whose heads the view does not have yet. For the node, which writes the state."""
        return len(self._young.held)

    def _write_out(self, family: bytes) -> None:
        if not self._late.may_wait:
            return  # nothing is held back, also while the state is loaded
        if family == keys.CLAIM:
            self.leases.write_out()
        else:
            self._young.write_out(family)
