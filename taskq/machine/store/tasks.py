"""The store of tasks: load, save and delete. Only this folder knows where a task is.

    in memory   young (`young.py`), running (`leases.py`), or completed by the present entry
    on disk     in a head of its own (`task.py`), or in a bundle (`bundles.py`)

A large payload or result has a record of its own, and so has a payload that is kept after the end
of its task. A caller that changes a task must save it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from heapq import merge
from typing import Final

from taskq import levels
from taskq.limits import ATTEMPT_HISTORY_MAX, KIB
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack_raw, unpack_raw
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store import tag_index, timeline
from taskq.machine.store.bundles import Bundles
from taskq.machine.store.forgotten_ids import ForgottenIds
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.leases import Leases, Worker
from taskq.machine.store.task import COMPLETED, DEAD, HEADS_AT_ONCE, LEASED, READY, Task, read_heads
from taskq.machine.store.task_index import TaskIndex, TaskKind, Wanted
from taskq.machine.store.young import YoungTasks
from taskq.messages.terms import NO_TERMS, Terms

# A payload or result up to here stands in the head, so that most tasks have one record.
CONTENT_SIZE_IN_HEAD: Final[int] = KIB
# Payloads up to here are read with `get_many`, which on a busy node causes no merges of tables but
# also loads neighbouring records. A `get` of a larger one is too rare to cause many.
_ITERATED_SIZE_MAX: Final[int] = 16 * KIB

# Returns the ids that a caller will load next, at most so many.
Upcoming = Callable[[int], list[bytes]]


def has_payload_record(task: Task) -> bool:
    """Whether the payload of a task is in a record of its own."""
    if task.state >= COMPLETED and task.state != DEAD:
        return task.payload_size > 0 and task.keeps_payload
    return task.payload_size > CONTENT_SIZE_IN_HEAD


def _content_of(record: bytes | None) -> bytes:
    assert record is not None, "a task without its payload or result"
    return unpack_raw(record)


class TaskStore:
    """The one way to a task, wherever it is kept. `index`: None at feature level 1."""

    def __init__(self, view: View, workers: Mapping[bytes, Worker], forget_due: DueIndex) -> None:
        self._view = view
        self._late = LateWrites(view, self._write_out)
        self._young = YoungTasks(self._late)
        self._bundles = Bundles(view, self._young)
        self._ahead: dict[bytes, Task] = {}  # heads that the present entry has read ahead
        self.leases = Leases(self._late, workers)
        self.forgotten_ids = ForgottenIds(view, forget_due)
        self.index: TaskIndex | None = None
        self._is_loaded = False

    def follow_level(self, level: int) -> None:
        """Begins what a feature level brings. The first call loads it."""
        self._late.follow_level(level)
        self.forgotten_ids.follow_level(level)
        if self.index is None and level >= levels.TASK_INDEX:
            self.index = TaskIndex(self._view, self._bundles)
        if self.index is not None and self.index.timeline is None and level >= levels.TIMELINE:
            self.index.timeline = timeline.Timeline(self._view)
            if self._is_loaded:
                self.index.build_timeline(0, self.load)
        if self.index is not None:
            self.index.follow_level(level)
        self._is_loaded = True

    @property
    def is_indexing(self) -> bool:
        """Whether `index_older` has work to do."""
        index = self.index
        if index is None:
            return False
        return not index.complete or (index.timeline is not None and not self.knows_order)

    @property
    def knows_order(self) -> bool:
        """Whether `find_newest` can answer."""
        index = self.index
        return index is not None and index.timeline is not None and index.timeline.built_to is None

    def index_older(self, limit: int) -> None:
        """Indexes at most `limit` more tasks from before the feature level was raised."""
        if self.index is not None:
            self.index.build(limit)
            self.index.build_timeline(limit, self.load)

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

    def find_back(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """As `TaskIndex.find_back` for several sets. Until all tasks are indexed, it reads all."""
        index = self.index
        if index is not None and index.complete:
            yield from merge(*[index.find_back(one, before) for one in wanted], reverse=True)
            return
        edge = keys.TASK + before if before else None
        while found := self._view.scan_back(keys.TASK, edge, HEADS_AT_ONCE):
            yield from [key[1:] for key, _ in found]
            edge = found[-1][0]

    def find_newest(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """See `TaskIndex`. Only if the store `knows_order`."""
        assert self.index is not None, "no index"
        return self.index.find_newest(wanted, before)

    def tags_with(self, value: str, queue: str | None, count: int) -> list[str]:
        """See `tag_index.py`."""
        return tag_index.tags_with(self._view, value, queue, count)

    def tagged(self, tag: str, queue: str | None, before: bytes) -> Iterator[tuple[bytes, str]]:
        """See `tag_index.py`."""
        return tag_index.tagged(self._view, tag, queue, before)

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
        return not wanted.fits(TaskKind(LEASED, lease.task.queue, lease.task.name))

    def payload_of(self, task: Task) -> bytes:
        """The payload of a task that has not ended, is dead, or `keeps_payload`."""
        if task.payload_size > CONTENT_SIZE_IN_HEAD or (task.terms and has_payload_record(task)):
            key = keys.PAYLOAD + task.id
            if task.payload_size <= _ITERATED_SIZE_MAX:
                return _content_of(self._view.get_many([key])[0])
            return _content_of(self._view.get(key))
        return task.content if task.payload_size else b""

    def result_of(self, task: Task) -> bytes:
        """The result of a task that has one."""
        is_large = task.result_size > CONTENT_SIZE_IN_HEAD
        return _content_of(self._view.get(keys.RESULT + task.id)) if is_large else task.content

    def add(self, task: Task, payload: bytes) -> None:
        """Saves a new task, which is in its first state."""
        is_large = task.payload_size > CONTENT_SIZE_IN_HEAD
        if not is_large:
            task.content = payload
            self._late.compare(payload)
        self._young.create_head(task)
        if is_large:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(payload))
        if task.terms is not None:
            tag_index.add_tags(self._view, task)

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

    def save_progress(self, task: Task) -> None:
        """Saves of a running task: `steps`, `has_output`, its counts of failures, its TTL."""
        self._young.change_running_head(task)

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
            self._delete_payload(task)
            task.content = payload
        task.payload_size = len(payload)

    def replace_terms(self, task: Task, terms: Terms) -> None:
        """Gives a waiting task other terms. The caller saves the task."""
        has_other_tags = terms.tags != (task.terms or NO_TERMS).tags
        if has_other_tags:
            tag_index.remove_tags(self._view, task)
        task.terms = terms
        if has_other_tags:
            tag_index.add_tags(self._view, task)

    def release_payload(self, task: Task) -> None:
        """A task has ended, and is not dead: its payload is deleted, or moved out of the way of the
        result if it is kept. `payload_size` stays. The caller saves the task."""
        if task.terms is None or not task.keeps_payload:
            self._delete_payload(task)
        elif task.content:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(task.content))
            task.content = b""

    def restore_payload(self, task: Task) -> None:
        """Undoes `release_payload` for a task that has kept its payload and has no result. The
        caller moves the task to a waiting state, and saves it."""
        if 0 < task.payload_size <= CONTENT_SIZE_IN_HEAD:
            task.content = self.payload_of(task)
            self._view.delete(keys.PAYLOAD + task.id)

    def _delete_payload(self, task: Task) -> None:
        if task.payload_size > CONTENT_SIZE_IN_HEAD:
            self._view.delete(keys.PAYLOAD + task.id)
        task.content = b""

    def add_result(self, task: Task, result: bytes) -> None:
        """Gives a task whose payload is released its result. The caller saves the task."""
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
        is_bundled = task.state == COMPLETED and task.id not in self._ahead
        if is_bundled:
            self._bundles.drop_first()
        self._delete(task, known_until, is_bundled)

    def delete_ended(self, task: Task, known_until: int) -> None:
        """As `delete`, for any task from `load` that has ended, before its turn in retention."""
        self._delete(task, known_until, task.state == COMPLETED and self._bundles.remove(task.id))

    def _delete(self, task: Task, known_until: int, is_bundled: bool) -> None:
        view, task_id = self._view, task.id
        if self.index is not None:
            self.index.removed(task)
        if not is_bundled:
            self._ahead.pop(task_id, None)
            view.delete(keys.TASK + task_id)
        if has_payload_record(task):
            view.delete(keys.PAYLOAD + task_id)
        if task.terms is not None:
            tag_index.remove_tags(view, task)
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
