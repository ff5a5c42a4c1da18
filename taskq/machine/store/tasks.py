"""Loads, saves and deletes tasks, and hides from the command handlers where a task is stored.

A task is in memory if it was submitted recently (`young.py`), is running (`leases.py`), or was
completed by the current log entry. On disk, a task has one of these forms:

- Its own record, called its *head* (`task.py`).
- A part of a *bundle* of completed tasks (`bundles.py`).
- A *row* of a page, if it has joined a backlog (`pages/`).

A large payload or result has a separate record. So does a payload that is kept after its task has
ended.

A caller that changes a task must save it.
"""

from collections.abc import Callable, Iterator, Mapping
from heapq import heappop, heappush, merge
from typing import Final

from taskq import levels
from taskq.limits import ATTEMPT_HISTORY_MAX, KIB
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack_raw, unpack_raw
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store import tag_index, timeline
from taskq.machine.store.bundles import Bundles
from taskq.machine.store.counters import StateCounts
from taskq.machine.store.forgotten_ids import ForgottenIds
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.leases import Leases, Worker
from taskq.machine.store.pages.locators import POINTER
from taskq.machine.store.pages.page import is_payload_in_page
from taskq.machine.store.pages.rows import OnPlace, Rows, wants_row
from taskq.machine.store.task import COMPLETED, DEAD, HEADS_AT_ONCE, LEASED, READY, Task
from taskq.machine.store.task_index import TaskIndex, TaskKind, Wanted
from taskq.machine.store.young import YoungTasks
from taskq.messages.terms import NO_TERMS, Terms

# A payload or result up to this size is stored in the head, so that most tasks have one record.
CONTENT_SIZE_IN_HEAD: Final[int] = KIB
# Payloads up to this size are read with `get_many`, because frequent calls of `get` make LevelDB
# compact its files. Larger payloads use `get`, because `get_many` would also load their large
# neighbours. They are read too rarely to cause many compactions.
ITERATED_SIZE_MAX: Final[int] = 16 * KIB

# A callback for prefetching. It returns up to the given number of ids that will be loaded next.
Upcoming = Callable[[int], list[bytes]]


def has_payload_record(task: Task) -> bool:
    """Returns whether the payload of a task is stored in a separate record."""
    if is_payload_in_page(task):
        return False
    if task.state >= COMPLETED and task.state != DEAD:
        return task.payload_size > 0 and task.keeps_payload
    return task.payload_size > CONTENT_SIZE_IN_HEAD


def _reads_payload_record(task: Task) -> bool:
    """Works like `has_payload_record` for a task whose payload is known to exist."""
    if is_payload_in_page(task):
        return False
    # A large payload always has its own record. A small payload may have one after the task has
    # ended, but only if the task has options (`terms`).
    is_large = task.payload_size > CONTENT_SIZE_IN_HEAD
    return is_large or (task.terms is not None and has_payload_record(task))


def _content_of(record: bytes | None) -> bytes:
    assert record is not None, "a task without its payload or result"
    return unpack_raw(record)


class TaskStore:
    """Provides access to all tasks, wherever they are stored."""

    def __init__(
        self,
        view: View,
        workers: Mapping[bytes, Worker],
        forget_due: DueIndex,
        counts: StateCounts,
        on_place: OnPlace,
    ) -> None:
        """Loads the leases.

        - `counts`: the numbers of the cluster's tasks, which the caller keeps up to date.
        - `on_place`: is called if a ready task gets its place key later than in `add_place`.
        """
        self._view = view
        self._counts = counts
        self._late = LateWrites(view, self._write_out)
        self._young = YoungTasks(self._late)
        self._bundles = Bundles(view, self._young)
        self._rows = Rows(self._late, on_place)
        self._has_pages = False  # whether the feature level allows pages
        self._prefetched: dict[bytes, Task] = {}  # never rows; cleared after each log entry
        self.leases = Leases(self._late, workers, self._read_stored)
        self.forgotten_ids = ForgottenIds(view, forget_due)
        self.index: TaskIndex | None = None  # None at feature level 1
        self._is_loaded = False  # whether `follow_level` has been called before

    def follow_level(self, level: int) -> None:
        """Activates the components of a feature level. Called at startup and at each upgrade."""
        self._late.follow_level(level)
        self.forgotten_ids.follow_level(level)
        self._has_pages = level >= levels.PAGES
        if self.index is None and level >= levels.TASK_INDEX:
            self.index = TaskIndex(self._view, self._read_all_stored)
        if self.index is not None and self.index.timeline is None and level >= levels.TIMELINE:
            self.index.timeline = timeline.Timeline(self._view)
            if self._is_loaded:
                # This is an upgrade. Store the new timeline's record, but add no tasks yet.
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
        """Whether the index by time is complete, which `find_newest` requires."""
        index = self.index
        return index is not None and index.timeline is not None and index.timeline.built_to is None

    def index_older(self, limit: int) -> None:
        """Indexes at most `limit` more tasks from before the feature level was raised."""
        if self.index is not None:
            self.index.build(limit)
            self.index.build_timeline(limit, self.load)

    def load(self, task_id: bytes) -> Task | None:
        """Returns the current version of a task, or None if the task does not exist."""
        return self._in_memory(task_id) or self._read_stored(task_id)

    def _read_stored(self, task_id: bytes) -> Task | None:
        """Reads a task in any of its stored forms, without applying its lease."""
        task = self._rows.cached(task_id) or self._bundles.cached(task_id)
        if task is not None:
            return task
        head = self._view.get(keys.TASK + task_id)
        if head is None:
            return self._rows.located(task_id) or self._bundles.find(task_id)
        if head[0] == POINTER:
            return self._rows.pointed_to(head)
        return Task.decode(task_id, head)

    def _read_all_stored(self, ids: list[bytes]) -> dict[bytes, Task]:
        """Works like `_read_stored` for up to `HEADS_AT_ONCE` ids, and omits missing tasks."""
        found: dict[bytes, Task] = {}
        for task_id in ids:
            task = self._rows.find(task_id) or self._bundles.find(task_id)
            if task is not None:
                found[task_id] = task
        found.update(self._read_heads([task_id for task_id in ids if task_id not in found]))
        return found

    def load_next(self, task_id: bytes, upcoming: Upcoming, count: int) -> Task | None:
        """Loads a waiting task. If that needs a read, it prefetches up to `count` tasks in all."""
        task = self._in_memory(task_id) or self._prefetched.get(task_id) or self._rows.find(task_id)
        if task is None:
            next_ids = upcoming(min(count, HEADS_AT_ONCE) - 1)
            self._prefetched = self._read([task_id, *next_ids])
            task = self._prefetched.get(task_id) or self._bundles.find(task_id)
        return task

    def load_oldest(self, task_id: bytes, upcoming: Upcoming, count: int) -> Task:
        """Loads the next task that retention will delete, prefetching like `load_next`.

        The caller must delete the task before it loads another task.
        """
        task = (
            self._prefetched.get(task_id)
            or self._rows.cached(task_id)
            or self._bundles.first(task_id)
            or self._rows.find(task_id)
        )
        if task is None:
            ids = [task_id, *upcoming(min(count, HEADS_AT_ONCE) - 1)]
            # Skip bundled tasks, to avoid searching the disk for heads that do not exist.
            self._prefetched = self._read(
                [next_id for next_id in ids if not self._bundles.has(next_id)]
            )
            task = self._prefetched[task_id]
        return task

    def load_many(self, ids: list[bytes]) -> list[Task | None]:
        """Loads up to `HEADS_AT_ONCE` tasks in one batch. A missing task gives None."""
        tasks = [self._in_memory(task_id) or self._rows.cached(task_id) for task_id in ids]
        unread = [index for index, task in enumerate(tasks) if task is None]
        heads = self._read_heads([ids[index] for index in unread])
        for index in unread:
            tasks[index] = heads.get(ids[index]) or self._read_stored(ids[index])
        return tasks

    def _read(self, ids: list[bytes]) -> dict[bytes, Task]:
        """Reads the heads of the tasks that are not in memory."""
        return self._read_heads(
            [
                task_id
                for task_id in ids
                if self._in_memory(task_id) is None and not self._rows.is_cached(task_id)
            ]
        )

    def _read_heads(self, ids: list[bytes]) -> dict[bytes, Task]:
        """Reads heads, without applying their leases. Ids without a head are omitted."""
        records = self._view.get_many([keys.TASK + task_id for task_id in ids])
        return {
            ids[position]: Task.decode(ids[position], record)
            for position, record in enumerate(records)
            if record is not None and record[0] != POINTER
        }

    def _in_memory(self, task_id: bytes) -> Task | None:
        # Recent tasks are in `held` until their heads are written, and in `written` afterwards.
        task = self._young.held.get(task_id) or self._young.written.get(task_id)
        if task is not None:
            return task
        lease = self.leases.by_task.get(task_id)
        if lease is None:
            return self._bundles.completed.get(task_id)
        return self.leases.task_of(lease)

    def knows(self, task_id: bytes) -> bool:
        """Returns whether the id belongs to a task, or is still remembered for deduplication."""
        return (
            task_id in self._young.held
            or self._rows.is_cached(task_id)
            or self._view.get(keys.TASK + task_id) is not None
            or self._rows.located(task_id) is not None
            or self._bundles.has(task_id)
            or self.forgotten_ids.has(task_id)
        )

    def ready_in_order(
        self, prefix: bytes, low: bytes, scan_count: int
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields (place, id) of the ready tasks whose keys start with `prefix`, in order.

        No such task may have a place below `low`. Each scan reads `scan_count` keys.
        """
        # A heap of the rows behind the fronts that were yielded. These rows have no keys.
        rows: list[tuple[bytes, bytes]] = []
        for key, task_id in pairs_of(self._view, prefix, prefix + keys.before(low), scan_count):
            place = key[len(prefix) :]
            while rows and rows[0][0] < place:
                yield heappop(rows)
            yield place, task_id
            for row in self._rows.behind(task_id):
                heappush(rows, row)
        yield from sorted(rows)

    def find(self, wanted: Wanted, after: bytes, count: int) -> Iterator[bytes]:
        """Yields the ids of tasks that may match a filter, in ascending order after `after`.

        While the index is incomplete, it yields all tasks, and reads `count` of them at a time.
        """
        if self.index is not None and self.index.complete:
            yield from self.index.find(wanted, after)
            return
        for key, _ in pairs_of(self._view, keys.TASK, keys.TASK + after, count):
            yield key[1:]

    def find_back(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """Works like `find` for several filters, but descends from `before` if that is given."""
        index = self.index
        if index is not None and index.complete:
            yield from merge(
                *[index.find_back(task_filter, before) for task_filter in wanted], reverse=True
            )
            return
        cursor = keys.TASK + before if before else None
        while found := self._view.scan_back(keys.TASK, cursor, HEADS_AT_ONCE):
            yield from [key[1:] for key, _ in found]
            cursor = found[-1][0]

    def find_newest(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """Finds tasks by time, as `TaskIndex.find_newest` does. Requires `knows_order`."""
        assert self.index is not None, "no index"
        return self.index.find_newest(wanted, before)

    def tags_with(self, value: str, queue: str | None, count: int) -> list[str]:
        """Returns up to `count` distinct tags with this value. See `tag_index.tags_with`."""
        return tag_index.tags_with(self._view, value, queue, count)

    def tagged(self, tag: str, queue: str | None, before: bytes) -> Iterator[tuple[bytes, str]]:
        """Iterates over the tasks with a tag, newest first. See `tag_index.tagged`."""
        return tag_index.tagged(self._view, tag, queue, before)

    def scan(self, after: bytes | None, count: int, *, back: bool) -> Iterator[tuple[Task, int]]:
        """Yields up to `count` pairs (task, bytes read), for use while the index is incomplete."""
        scan = self._view.scan_back if back else self._view.scan
        cursor = None if after is None else keys.TASK + after
        for key, head in scan(keys.TASK, cursor, count):
            task_id = key[1:]
            task = self._in_memory(task_id) or Task.decode(task_id, head)
            yield task, len(head)

    def rules_out(self, wanted: Wanted, task_id: bytes) -> bool:
        """Returns true if the leases alone show that a task does not match, which saves a read."""
        lease = self.leases.by_task.get(task_id)
        if lease is None:
            return wanted.state == LEASED
        # After a node restarts, `lease.task` is not loaded yet, so its queue and name are unknown.
        # But the lease proves that the task is not READY, although the index lists it as READY.
        if lease.task is None:
            return wanted.state == READY
        return not wanted.fits(TaskKind(LEASED, lease.task.queue, lease.task.name))

    def payload_of(self, task: Task) -> bytes:
        """Returns a task's payload. The task must be unfinished, dead, or have `keeps_payload`."""
        if is_payload_in_page(task):
            return self._rows.payload_of(task)
        if _reads_payload_record(task):
            key = keys.PAYLOAD + task.id
            if task.payload_size <= ITERATED_SIZE_MAX:
                return _content_of(self._view.get_many([key])[0])
            return _content_of(self._view.get(key))
        # If the payload is empty, `content` may hold the result instead.
        return task.content if task.payload_size else b""

    def payloads_of(self, tasks: list[Task]) -> list[bytes]:
        """Works like `payload_of` for tasks with small payloads, and reads them in one batch."""
        wanted = [keys.PAYLOAD + task.id for task in tasks if _reads_payload_record(task)]
        records = iter(self._view.get_many(wanted))
        return [
            _content_of(next(records)) if _reads_payload_record(task) else self.payload_of(task)
            for task in tasks
        ]

    def result_of(self, task: Task) -> bytes:
        """Returns a task's result, which must exist."""
        if task.result_size > CONTENT_SIZE_IN_HEAD:
            return _content_of(self._view.get(keys.RESULT + task.id))
        return task.content

    def add(self, task: Task, payload: bytes) -> None:
        """Saves a new task, which must already have been moved to its first state."""
        if task.row:
            self._rows.add_payload(task, payload)
            if not is_payload_in_page(task):
                self._view.create(keys.PAYLOAD + task.id, pack_raw(payload))
            return
        is_large = task.payload_size > CONTENT_SIZE_IN_HEAD
        if not is_large:
            task.content = payload
            # The head may never be written, so add the payload to the checksum that nodes compare.
            self._late.compare(payload)
        self._young.create_head(task)
        if is_large:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(payload))
        if task.terms is not None:
            tag_index.add_tags(self._view, task)

    def save(self, task: Task) -> None:
        """Saves a changed task. For a running task, only `cancel_requested` is saved."""
        if self._prefetched:
            self._prefetched.pop(task.id, None)
        if task.row and task.state != LEASED:
            if task.state == COMPLETED and not task.steps and not task.has_output:
                self._rows.complete(task)
                return
            self._evict(task)
        if task.state == COMPLETED and self.index is not None and self.index.complete:
            self._bundles.completed[task.id] = task
        elif task.state == LEASED:
            self.leases.request_cancel(task)
        else:
            self._young.change_head(task)

    def save_progress(self, task: Task) -> None:
        """Saves a running task's `steps`, `has_output`, failure counts, timers and `reason`."""
        if task.row:
            self._evict(task)
        self._young.change_running_head(task)

    def _evict(self, task: Task) -> None:
        """Replaces a task's row by the records that its submit would have created without pages.

        The payload is left out if `release_payload` has deleted it.
        """
        payload = b""
        if is_payload_in_page(task) and (task.state < COMPLETED or task.state == DEAD):
            payload = self._rows.payload_of(task)
        submitted = self._rows.evict(task)
        if len(payload) > CONTENT_SIZE_IN_HEAD:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(payload))
        elif payload:
            submitted.content = payload
            task.content = payload
        self._view.create(keys.TASK + task.id, submitted.encode())

    def add_place(self, task: Task, prefix: bytes, ready_count: int) -> None:
        """Inserts a task among the `ready_count` ready tasks whose keys start with `prefix`."""
        self._young.create_place(task, prefix, ready_count)

    def add_first_place(self, task: Task, prefix: bytes, ready_count: int) -> bool:
        """Works like `add_place` for a new task. Returns False if it gets its key only later."""
        if self._has_pages and wants_row(task, ready_count, self._counts.ready):
            # Listings find a row only through the index.
            index = self.index
            if index is not None and index.complete:
                return self._rows.add(task)
        self._young.create_place(task, prefix, ready_count)
        return True

    def delete_place(self, task: Task, prefix: bytes) -> None:
        """Takes a task out of the ready tasks whose keys start with `prefix`."""
        if not task.row or not self._rows.leave_queue(task):
            self._young.delete_place(task, prefix)

    def replace_payload(self, task: Task, payload: bytes) -> None:
        """Replaces the payload of a waiting task. The caller must save the task."""
        if task.row:
            self._evict(task)
        if len(payload) > CONTENT_SIZE_IN_HEAD:
            self._view.put(keys.PAYLOAD + task.id, pack_raw(payload))
            task.content = b""
        else:
            self._delete_payload(task)
            task.content = payload
        task.payload_size = len(payload)

    def replace_terms(self, task: Task, terms: Terms) -> None:
        """Sets a waiting task's options and reindexes its tags. The caller must save the task."""
        has_other_tags = terms.tags != (task.terms or NO_TERMS).tags
        if has_other_tags:
            tag_index.remove_tags(self._view, task)
        task.terms = terms
        if has_other_tags:
            tag_index.add_tags(self._view, task)

    def release_payload(self, task: Task) -> None:
        """Deletes the payload of a task that is completed, cancelled or expired.

        A payload that must be kept moves to a separate record instead, which frees `content` for
        the result. `payload_size` is unchanged. The caller must save the task.
        """
        if task.terms is None or not task.keeps_payload:
            self._delete_payload(task)
        elif task.content:
            self._view.create(keys.PAYLOAD + task.id, pack_raw(task.content))
            task.content = b""

    def restore_payload(self, task: Task) -> None:
        """Reverses `release_payload` for a task that has kept its payload and has no result.

        The caller must move the task to a waiting state, and save it.
        """
        if 0 < task.payload_size <= CONTENT_SIZE_IN_HEAD:
            task.content = self.payload_of(task)
            self._view.delete(keys.PAYLOAD + task.id)

    def _delete_payload(self, task: Task) -> None:
        if task.payload_size > CONTENT_SIZE_IN_HEAD and not is_payload_in_page(task):
            self._view.delete(keys.PAYLOAD + task.id)
        task.content = b""

    def add_result(self, task: Task, result: bytes) -> None:
        """Stores a task's result, after `release_payload`. The caller must save the task."""
        if len(result) > CONTENT_SIZE_IN_HEAD:
            self._view.create(keys.RESULT + task.id, pack_raw(result))
        else:
            task.content = result

    def begin_retention(self) -> None:
        """Writes newly completed tasks so that `load_oldest` can find them. Call this first."""
        self._bundles.save()

    def delete(self, task: Task, known_until: int) -> None:
        """Deletes all records of a task that is dead, or that `load_oldest` returned.

        The id is remembered for deduplication until `known_until`, unless that is 0. The caller
        must call `forgotten_ids.save` before its command ends.
        """
        # A completed task came from `load_oldest`, which took it from its row, from `_prefetched`
        # or from the front of its bundle.
        is_bundled = task.state == COMPLETED and not task.row and task.id not in self._prefetched
        if is_bundled:
            self._bundles.drop_first()
        self._delete(task, known_until, is_bundled)

    def delete_ended(self, task: Task, known_until: int) -> None:
        """Works like `delete`, but accepts any ended task that `load` returned."""
        is_bundled = task.state == COMPLETED and not task.row and self._bundles.remove(task.id)
        self._delete(task, known_until, is_bundled)

    def _delete(self, task: Task, known_until: int, is_bundled: bool) -> None:
        view = self._view
        task_id = task.id
        if self.index is not None:
            self.index.removed(task)
        # Whether the task shares a record with tasks whose ids have about the same time.
        has_neighbours = is_bundled
        if task.row:
            has_neighbours = self._rows.remove(task)
        elif not is_bundled:
            self._prefetched.pop(task_id, None)
            view.delete(keys.TASK + task_id)
        if has_payload_record(task):
            view.delete(keys.PAYLOAD + task_id)
        if task.terms is not None:
            tag_index.remove_tags(view, task)
        if task.result_size > CONTENT_SIZE_IN_HEAD:
            view.delete(keys.RESULT + task_id)
        # Delete the records of the last `ATTEMPT_HISTORY_MAX` unsuccessful attempts. The final
        # attempt may have no record, so the range includes one extra number. A task that completed
        # at its first attempt has no such records.
        if task.attempt > 1 or task.state != COMPLETED:
            for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX), task.attempt + 1):
                view.delete(keys.attempt_key(task_id, number))
        if known_until:
            self.forgotten_ids.add_removed(task_id, known_until, has_neighbours)

    def end_entry(self) -> None:
        """Writes the changes that were buffered during a log entry."""
        self._prefetched.clear()
        self.leases.save()
        self._bundles.save()
        self._rows.save()
        if self.index is not None:
            self.index.save()
        self._late.end_entry()

    @property
    def held_back_count(self) -> int:
        """The number of new tasks whose heads have not been written yet."""
        return len(self._young.held)

    @property
    def held_back_size(self) -> int:
        """The approximate bytes of the changed pages that have not been written yet."""
        return self._rows.unwritten_size

    def _write_out(self, family: bytes) -> None:
        """Flushes the deferred writes of the keys whose first byte is `family`."""
        if not self._late.may_wait:
            return  # no writes are deferred; this is also the case while the state is loading
        if family == keys.CLAIM:
            self.leases.write_out()
        elif family == keys.PAGE:
            self._rows.write_out()
        else:
            self._young.write_out(family)
            if family == keys.READY:
                self._rows.write_places()
