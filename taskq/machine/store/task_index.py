"""Indexes tasks by state, queue and name, so that a listing reads only matching tasks.

The index consists of stored *sets* of ids (`id_sets.py`). Updating them at every state change would
be slow, so changes are applied in two stages:

- A changed task is first *noted*, in memory and in one journal record per log entry. About 8,192
  notes form a *generation*.
- When a generation is full, the previous generation is *filed*, which moves its tasks to the right
  sets.

A short-lived task is therefore filed only once, in its final state. Until a task is filed, the sets
list it under an old state, its *origin*. The origin NEW means that it is in no set. Queries merge
the sets with the notes.

From feature level 5 on, filing is spread over several log entries. Tasks are filed in the order of
queue and id. Neighbouring ids share a record of a set, so each record is written about once.

A task is in four sets, or in two if its name is *separate* (`separate_names.py`).

Running tasks are indexed as READY, and only their leases distinguish them.

The index exists from feature level 2 on, and `build` gradually adds older tasks. From level 3 on, a
*timeline* also orders tasks by time (`timeline.py`). A *timely* id begins with its submission time,
so it already sorts by time. For every other id, the timeline stores a position.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from functools import lru_cache
from hashlib import blake2b
from heapq import merge
from itertools import compress, filterfalse, islice
from typing import NamedTuple

from taskq import levels
from taskq.machine.records import id_sets, keys
from taskq.machine.records.id_records import ID_SIZE, split_ids
from taskq.machine.records.id_sets import IDS, POSITIONS, SET_SIZE, Layout, Places, by_place
from taskq.machine.records.position import is_timely, position_of, timely_end, timely_position
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.separate_names import SeparateNames
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    EXPIRED,
    HEADS_AT_ONCE,
    NEW,
    READY,
    RETRYING,
    SCHEDULED,
    Task,
)
from taskq.machine.store.timeline import Timeline

# The number of notes in a generation. Two generations are in memory, at 100 bytes per task.
GENERATION_COUNT = 8_192
# During filing, a log entry files this many tasks, or two per new note if that is more. Filing is
# thus at least twice as fast as the growth of the current generation.
FILED_COUNT = 1_024
# A value greater than every id. When the build has reached it, the index is complete.
_ALL = b"\xff" * (ID_SIZE + 1)
# The number of task records that `build` reads in one scan.
_BUILD_COUNT = 500
# A build step stops after reading this many bytes. With 32 headers, one task can have 256 KiB.
_BUILD_SIZE_MAX = 1 << 22
# The maximum number of tasks that one step adds to the timeline. Each may cost a random read.
_TIMELINE_COUNT_MAX = 256
# The maximum number of keys that `TaskIndex._is_filed` caches.
_SEEN_KEY_COUNT_MAX = 1_024

# Maps each task state to the state under which it is indexed.
_INDEXED_AS = (NEW, SCHEDULED, READY, READY, RETRYING, COMPLETED, DEAD, CANCELLED, EXPIRED)
_STATES = tuple(sorted({*_INDEXED_AS} - {NEW}))

# The journal lists a new task by its id alone. Other notes have this size: the id, then the origin.
_NOTE_SIZE = ID_SIZE + 1

# Reads the existing tasks among up to `HEADS_AT_ONCE` ids, without applying their leases.
ReadTasks = Callable[[list[bytes]], dict[bytes, Task]]


class TaskKind(NamedTuple):
    """The attributes by which a task is indexed.

    Many tasks can share one instance. Compiled code would copy a plain tuple for each task.
    """

    state: int
    queue: str
    name: str


class Wanted(NamedTuple):
    """The filter of a listing. A field that is None matches every task."""

    state: int | None
    queue: str | None
    name: str | None
    # Names that are known to have no matching task. This only saves reading their sets.
    absent_names: tuple[str, ...] = ()

    def fits(self, kind: TaskKind) -> bool:
        """Returns whether tasks of this kind match the filter."""
        return (
            (self.state is None or self.state == kind.state)
            and (self.queue is None or self.queue == kind.queue)
            and (self.name is None or self.name == kind.name)
        )


EVERYTHING = Wanted(None, None, None)
# Creates a `TaskKind`, reusing an equal instance where possible.
_shared_kind = lru_cache(maxsize=4_096)(TaskKind)


@lru_cache(maxsize=1_024)
def _set_name(state: int, queue: str | None, name: str | None) -> bytes:
    """Returns the name of the set that answers a filter.

    A hash collision merges two sets. That is harmless, because readers check each task.
    """
    parts = [b"-" if value is None else b"=" + value.encode() for value in (queue, name)]
    return bytes((state,)) + blake2b(b"\0".join(parts), digest_size=SET_SIZE - 1).digest()


@lru_cache(maxsize=4_096)
def sets_of(kind: TaskKind) -> tuple[bytes, ...]:
    """Returns the names of the four sets that contain a task whose name is not separate."""
    state = kind[0]
    filters = _filters_for(kind)
    return tuple([_set_name(state, wanted.queue, wanted.name) for wanted in filters])


@lru_cache(maxsize=4_096)
def _sets_with_name(kind: TaskKind) -> tuple[bytes, ...]:
    """Returns the names of the two sets that contain a task whose name is separate."""
    return (_set_name(kind.state, None, kind.name), _set_name(kind.state, kind.queue, kind.name))


def _filters_for(kind: TaskKind) -> list[Wanted]:
    """Returns all filters that name a state and match a task of this kind."""
    state, queue, name = kind
    return [
        Wanted(state, None, None),
        Wanted(state, queue, None),
        Wanted(state, None, name),
        Wanted(state, queue, name),
    ]


class IndexProgress(NamedTuple):
    """The stored progress of building and filing the index."""

    built_to: bytes  # tasks up to this id are in the index
    # The last task filed so far. These fields are stored only while a generation is partly filed.
    filed_queue: str = ""
    filed_id: bytes = b""


class Generation:
    """A batch of changed tasks that the sets do not reflect yet."""

    __slots__ = (
        "_unfiled",
        "filed_to",
        "kinds",
        "noted",
        "number",
        "origins",
        "positions",
        "records",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        self.kinds: dict[bytes, TaskKind] = {}  # the current kind of each task, by id
        self.origins: dict[bytes, int] = {}  # only for tasks that are already in the sets
        self.positions: dict[bytes, bytes] = {}  # only for tasks whose ids are not timely
        self.records = 0  # the number of journal records
        self.noted = 0  # the number of notes in the journal, including those of deleted tasks
        self.filed_to: tuple[str, bytes] | None = None  # queue and id of the last task taken
        self._unfiled: list[bytes] = []  # ids in the order of `take`, including deleted tasks

    def key(self, record: int) -> bytes:
        """Returns the key of a journal record. The records are numbered from 1."""
        return keys.NOTED + keys.place(self.number, record)

    def place(self, task: Task) -> None:
        """Records the position of a noted task, unless its id is timely."""
        if not is_timely(task.id, task.submitted_wall):
            self.positions[task.id] = position_of(task.id, task.submitted_wall)

    def take(self, count: int) -> Generation:
        """Removes the first `count` tasks by queue and id, and returns them."""
        if not self._unfiled:
            self._unfiled = self._by_queue_and_id()
        batch = Generation(self.number)
        last_id = b""
        examined_count = 0
        for task_id in self._unfiled:
            if len(batch.kinds) == count:
                break
            examined_count += 1
            kind = self.kinds.get(task_id)
            if kind is None:
                continue
            last_id = task_id
            batch.kinds[task_id] = kind
            del self.kinds[task_id]
            if task_id in self.origins:
                batch.origins[task_id] = self.origins.pop(task_id)
            if task_id in self.positions:
                batch.positions[task_id] = self.positions.pop(task_id)
        del self._unfiled[:examined_count]
        if last_id:
            self.filed_to = (batch.kinds[last_id].queue, last_id)
        return batch

    def _by_queue_and_id(self) -> list[bytes]:
        by_queue: dict[str, list[bytes]] = {}
        for kind, ids in _by_kind(self.kinds).items():
            by_queue.setdefault(kind.queue, []).extend(ids)
        ordered: list[bytes] = []
        for queue in sorted(by_queue):
            ordered += sorted(by_queue[queue])
        return ordered

    @property
    def is_full(self) -> bool:
        """Whether the next task belongs to the next generation."""
        return self.noted >= GENERATION_COUNT


class TaskIndex:
    """Maintains the index as tasks change state, and finds tasks in it.

    `submitted` and `completed` run for every task, so they must stay fast.
    """

    __slots__ = (
        "_changed",
        "_completed_kind",
        "_current",
        "_fresh",
        "_gone",
        "_gone_positions",
        "_kinds",
        "_level",
        "_previous",
        "_seen_keys",
        "_submitted_kind",
        "_view",
        "built_to",
        "complete",
        "separate_names",
        "timeline",
    )

    def __init__(self, view: View, read: ReadTasks) -> None:
        """Loads the notes from the journal, or starts a new index if the state has none."""
        self._view = view
        self._level: int = levels.TASK_INDEX
        self._current = Generation(1)
        self._previous = Generation(0)
        self._kinds = self._current.kinds  # a shortcut for the hot paths
        # The kinds of the last submitted and completed tasks. The next task usually has the same.
        self._submitted_kind = TaskKind(NEW, "", "")
        self._completed_kind = TaskKind(COMPLETED, "", "")

        # The changes of the current log entry, which `save` writes.
        self._fresh: list[bytes] = []  # the ids of new tasks
        self._changed: list[bytes] = []  # the notes for tasks that are already in the sets
        self._gone: dict[TaskKind, list[bytes]] = {}  # ids to remove from the sets
        self._gone_positions: dict[TaskKind, list[bytes]] = {}  # likewise, for the timeline

        self.separate_names = SeparateNames(view)
        self._seen_keys: dict[bytes, bytes] = {}  # the cache of `_is_filed`, by set
        self.timeline: Timeline | None = None  # None below feature level 3
        self.built_to = b""  # tasks with a greater id are neither in the sets nor noted
        self.complete = False  # whether all tasks are indexed, which queries require
        record = view.get(keys.INDEXED_TO)
        if record is None:
            self.build(limit=0)
        else:
            progress = IndexProgress(*unpack(record))
            self.built_to = progress.built_to
            self.complete = self.built_to == _ALL
            self._load(read, progress)
            self._kinds = self._current.kinds

    def follow_level(self, level: int) -> None:
        """Tells the index the cluster's feature level."""
        self._level = level

    def _load(self, read: ReadTasks, progress: IndexProgress) -> None:
        """Rebuilds both generations from the journal."""
        # The limit is high enough to read the whole journal. There are two generations, each with
        # fewer than `2 * GENERATION_COUNT` records.
        for key, record in self._view.scan(keys.NOTED, None, 4 * GENERATION_COUNT):
            number, _ = keys.from_place(key[1:])
            if number > self._current.number:
                self._previous = self._current
                self._current = Generation(number)
            elif number < self._current.number:
                # Keys ascend, so this happens only if the journal begins with generation 0.
                assert not self._current.records, "generations are out of order"
                self._current = Generation(number)
            self._load_record(record, read)
        # The journal still lists the tasks of a partly filed generation. Drop the filed ones.
        if progress.filed_id:
            filed_to = (progress.filed_queue, progress.filed_id)
            self._previous.filed_to = filed_to
            for task_id, kind in list(self._previous.kinds.items()):
                if (kind.queue, task_id) <= filed_to:
                    self._forget(task_id)
        elif self._current.is_full:
            # The last generation in the journal is full, and its predecessor is completely filed.
            # So a new generation had begun, although it has no journal records yet.
            self._previous = self._current
            self._current = Generation(self._current.number + 1)

    def _load_record(self, record: bytes, read: ReadTasks) -> None:
        """Adds the tasks of one journal record to the current generation."""
        generation = self._current
        fresh, changed = unpack(record)
        notes = [(task_id, NEW) for task_id in split_ids(fresh)]
        for offset in range(0, len(changed), _NOTE_SIZE):
            notes.append((changed[offset : offset + ID_SIZE], changed[offset + ID_SIZE]))
        generation.records += 1
        generation.noted += len(notes)
        for first in range(0, len(notes), HEADS_AT_ONCE):
            batch = notes[first : first + HEADS_AT_ONCE]
            tasks = read([task_id for task_id, _ in batch])
            for task_id, origin in batch:
                self._forget(task_id)  # an id has an earlier note if it was deleted and reused
                if task_id in tasks:
                    generation.kinds[task_id] = kind_of(tasks[task_id])
                    generation.place(tasks[task_id])
                    if origin != NEW:
                        generation.origins[task_id] = origin

    # --- changes ----------------------------------------------------------------------------------

    def submitted(self, task: Task, to: int) -> None:
        """Notes a new task, whose first state is `to`."""
        task_id = task.id
        kind = self._submitted_kind
        if task.name != kind.name or task.queue != kind.queue or to != kind.state:
            kind = _shared_kind(to, task.queue, task.name)
            self._submitted_kind = kind
        task.name = kind.name  # share one string object to save memory
        if self.complete or task_id <= self.built_to:
            self._kinds[task_id] = kind
            self._fresh.append(task_id)
            self._current.place(task)

    def completed(self, task: Task) -> None:
        """Notes that a running task has completed."""
        kind = self._completed_kind
        if task.name != kind.name or task.queue != kind.queue:
            kind = _shared_kind(COMPLETED, task.queue, task.name)
            self._completed_kind = kind
        self._move(task, READY, kind)

    def moved(self, task: Task, origin: int, to: int) -> None:
        """Notes any other state change. Moves to LEASED need not be reported."""
        self._move(task, _INDEXED_AS[origin], TaskKind(_INDEXED_AS[to], task.queue, task.name))

    def _move(self, task: Task, origin: int, kind: TaskKind) -> None:
        """Notes the new kind of a task whose previous state was `origin`."""
        task_id = task.id
        if task_id in self._kinds:
            self._kinds[task_id] = kind
        elif task_id in self._previous.kinds:
            self._previous.kinds[task_id] = kind
        elif task_id <= self.built_to:
            self._kinds[task_id] = kind
            self._current.origins[task_id] = origin
            self._current.place(task)
            self._changed.append(task_id + bytes((origin,)))

    def removed(self, task: Task) -> None:
        """Removes an ended or dead task that is being deleted."""
        if task.id > self.built_to:
            return
        origin = self._forget(task.id)
        if origin is None:
            origin = task.state  # the task has no note, so the sets list it under its current state
        elif origin != NEW and self._changed:
            # Drop the unsaved note, because the same id may be submitted again in this log entry.
            note = task.id + bytes((origin,))
            self._changed = [other for other in self._changed if other != note]
        if origin == NEW:
            return  # the task was never filed
        kind = _shared_kind(origin, task.queue, task.name)
        timeline = self.timeline
        self._gone.setdefault(kind, []).append(task.id)
        if not is_timely(task.id, task.submitted_wall) and timeline and timeline.covers(task.id):
            position = position_of(task.id, task.submitted_wall)
            self._gone_positions.setdefault(kind, []).append(position)

    def _forget(self, task_id: bytes) -> int | None:
        """Removes a task from its generation. Returns its origin, or None if it was not noted."""
        generation = self._current if task_id in self._current.kinds else self._previous
        if task_id not in generation.kinds:
            return None
        del generation.kinds[task_id]
        if generation.positions:
            generation.positions.pop(task_id, None)
        return generation.origins.pop(task_id, NEW)

    def save(self) -> None:
        """Writes the changes of the current log entry, and files tasks if a generation is full."""
        if self._gone:
            self._remove(self._gone, IDS)
            self._remove(self._gone_positions, POSITIONS)
            self._gone = {}
            self._gone_positions = {}
        if self._fresh or self._changed:
            current = self._current
            current.records += 1
            count = len(self._fresh) + len(self._changed)
            current.noted += count
            record = pack(b"".join(self._fresh), b"".join(self._changed))
            self._view.create(current.key(current.records), record)
            self._fresh = []
            self._changed = []
            if current.is_full:
                self._file_older(max(FILED_COUNT, 2 * count))  # see `FILED_COUNT`
        self.separate_names.save()

    def _file_older(self, count: int) -> None:
        """Files `count` tasks of the previous generation, or all of them below feature level 5.

        After the last task, a new generation begins.
        """
        older = self._previous
        if self._level >= levels.GRADUAL_FILING and len(older.kinds) > count:
            self._file(older.take(count))
            self._save_progress()
            return
        self._file(older)
        for record in range(1, older.records + 1):
            self._view.delete(older.key(record))
        self._previous = self._current
        self._current = Generation(self._previous.number + 1)
        self._kinds = self._current.kinds
        if older.filed_to is not None:
            self._save_progress()  # clears the stored progress of the generation just filed

    def _save_progress(self) -> None:
        filed_to = self._previous.filed_to
        if filed_to is None:
            self._view.put(keys.INDEXED_TO, pack(self.built_to))
        else:
            self._view.put(keys.INDEXED_TO, pack(self.built_to, filed_to[0], filed_to[1]))

    def _file(self, generation: Generation) -> None:
        """Brings the sets up to date for the tasks of a generation."""
        gone: dict[TaskKind, list[bytes]] = {}
        kinds = generation.kinds
        origins = generation.origins
        moved: dict[int, dict[bytes, TaskKind]] = {}  # by origin
        for task_id, origin in origins.items():
            kind = kinds[task_id]
            if origin == kind.state:
                # The task is back in its old state, so the sets are already correct.
                del kinds[task_id]
            else:
                moved.setdefault(origin, {})[task_id] = kind
        for origin, tasks in moved.items():
            for kind, ids in _by_kind(tasks).items():
                gone.setdefault(TaskKind(origin, kind.queue, kind.name), []).extend(ids)
        added = _by_kind(kinds)
        # This must precede the removals, so that ids and positions leave the same sets.
        if self._level >= levels.SEPARATE_NAMES and generation.positions:
            for state, counts in _untimely_counts(generation).items():
                self.separate_names.admit(state, counts, self._is_filed)
        self._remove(gone, IDS)
        self._add(added, IDS)
        timeline = self.timeline
        if timeline is not None:
            positions = generation.positions
            self._remove(_positions_of(gone, positions, timeline), POSITIONS)
            self._add(_positions_of(added, positions, timeline), POSITIONS)
            # Only ids that are not timely have an entry in `positions`.
            timely_ids = list(filterfalse(positions.__contains__, kinds))
            timeline.save(timely_ids)

    def _is_filed(self, state: int, name: str) -> bool:
        """Returns whether the sets of a state contain a task with this name.

        A scan makes a node sort all its unwritten keys of the index. To avoid that, the record that
        the last scan found is tried first.
        """
        set_name = _set_name(state, None, name)
        key = self._seen_keys.get(set_name)
        if key is not None and self._view.get(key) is not None:
            return True
        key = id_sets.first_key(self._view, set_name)
        if key is None:
            return False
        if len(self._seen_keys) >= _SEEN_KEY_COUNT_MAX:
            self._seen_keys.clear()
        self._seen_keys[set_name] = key
        return True

    def _add(self, kinds: dict[TaskKind, list[bytes]], layout: Layout) -> None:
        """Adds tasks to all sets of their kinds."""
        if self._level < levels.SPARSE_SETS:
            self._change(id_sets.add, kinds, layout)
            return
        for name, ids in _by_set(kinds, self.separate_names).items():
            id_sets.add_sparse(self._view, name, ids, layout)
        if layout == IDS:
            for kind, ids in kinds.items():
                self.separate_names.count(kind.state, kind.name, len(ids))

    def _remove(self, kinds: dict[TaskKind, list[bytes]], layout: Layout) -> None:
        """Removes tasks from all sets of their kinds."""
        if self._level < levels.SPARSE_SETS:
            self._change(id_sets.remove, kinds, layout)
            return
        for name, ids in _by_set(kinds, self.separate_names).items():
            id_sets.remove_sparse(self._view, name, ids, layout)
        if layout == IDS:
            for kind, ids in kinds.items():
                self.separate_names.count(kind.state, kind.name, -len(ids))

    def _change(
        self,
        operation: Callable[[View, bytes, Places, Layout], None],
        kinds: dict[TaskKind, list[bytes]],
        layout: Layout,
    ) -> None:
        """Adds or removes tasks in the format of feature levels 2 to 4, writing each record once.

        The kinds are sorted to keep the writes deterministic. Their order in memory differs after a
        restart.
        """
        sets: dict[bytes, Places] = {}
        for kind, ids in sorted(kinds.items()):
            ids.sort()
            # Group the ids by "place", which identifies the record of a set that stores them.
            places = by_place(ids, layout)
            for name in sets_of(kind):
                set_places = sets.setdefault(name, {})
                for place, place_ids in places.items():
                    if place in set_places:
                        set_places[place] += place_ids
                    else:
                        set_places[place] = place_ids
        for name, places in sets.items():
            operation(self._view, name, places, layout)

    def build(self, limit: int) -> None:
        """Adds up to `limit` tasks from before the index existed, in the order of their ids."""
        if self.complete:
            return
        added: dict[TaskKind, list[bytes]] = {}
        size = 0
        while size < _BUILD_SIZE_MAX:
            count = min(limit, _BUILD_COUNT)
            # Read one extra record to find out whether more tasks follow.
            found = self._view.scan(keys.TASK, keys.TASK + self.built_to, count + 1)
            for key, head in found[:count]:
                self.built_to = key[1:]
                task = Task.decode(self.built_to, head)
                added.setdefault(kind_of(task), []).append(task.id)
                size += len(head)
            limit -= count
            if len(found) <= count:
                self.built_to = _ALL
                self.complete = True
                break
            if not limit:
                break
        self._add(added, IDS)
        self._save_progress()

    def build_timeline(self, limit: int, load: Callable[[bytes], Task | None]) -> None:
        """Extends the timeline by up to `limit` tasks that were filed before it existed."""
        timeline = self.timeline
        if timeline is None or timeline.built_to is None or not self.complete:
            return
        count = min(limit, _TIMELINE_COUNT_MAX)
        sets = [
            id_sets.ids_after(self._view, name, timeline.built_to)
            for name in self._sets_for(EVERYTHING)
        ]
        # Read one extra id to find out whether more tasks follow.
        ids = list(islice(merge(*sets), count + 1))
        added: dict[TaskKind, list[bytes]] = {}
        timely: list[bytes] = []
        size = 0
        done = 0
        while done < min(count, len(ids)) and size < _BUILD_SIZE_MAX:
            task_id = ids[done]
            timeline.built_to = task_id
            task = load(task_id)
            done += 1
            if task is None:
                continue  # the current log entry has deleted the task
            origin = self._filed_as(task)
            if origin == NEW:
                continue  # the current log entry has deleted the task, and reused its id
            size += task.head_size
            if is_timely(task_id, task.submitted_wall):
                timely.append(task_id)
            else:
                kind = TaskKind(origin, task.queue, task.name)
                added.setdefault(kind, []).append(position_of(task_id, task.submitted_wall))
        if done == len(ids):
            timeline.built_to = None  # marks the timeline as complete
        self._add(added, POSITIONS)
        timeline.save(timely)

    def _filed_as(self, task: Task) -> int:
        """Returns the state under which the sets list a task, or NEW if they do not list it."""
        for generation in (self._current, self._previous):
            if task.id in generation.kinds:
                return generation.origins.get(task.id, NEW)
        return _INDEXED_AS[task.state]

    # --- queries ----------------------------------------------------------------------------------

    def find(self, wanted: Wanted, after: bytes) -> Iterator[bytes]:
        """Iterates over the ids of matching tasks that are greater than `after`, in order.

        The result may include a few tasks that do not match. Call this only between log entries,
        and only if the index is `complete`.
        """
        noted = self._noted(wanted.fits)
        sets = [id_sets.ids_after(self._view, name, after) for name in self._sets_for(wanted)]
        return merge(noted[bisect_right(noted, after) :], self._not_noted(merge(*sets)))

    def find_back(self, wanted: Wanted, before: bytes) -> Iterator[bytes]:
        """Works like `find`, but descends from `before`. An empty `before` selects all ids."""
        noted = self._noted(wanted.fits)
        if before:
            del noted[bisect_left(noted, before) :]
        sets = [id_sets.ids_before(self._view, name, before) for name in self._sets_for(wanted)]
        return merge(reversed(noted), self._not_noted(merge(*sets, reverse=True)), reverse=True)

    def find_newest(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """Iterates over the positions of the tasks that match any filter, newest first.

        Each filter must name a state, and the timeline must be complete. `before` is an exclusive
        upper bound, or empty.

        A task whose id is not timely may appear twice. One position is correct. The other comes
        from treating the id as if it were timely (`timely_position`).
        """
        timeline = self.timeline
        assert timeline is not None, "no timeline"
        names = [name for task_filter in wanted for name in self._sets_for(task_filter)]
        filters = {task_filter._replace(absent_names=()) for task_filter in wanted}

        # Collect the matching tasks that have not been filed yet. `noted_timely` gets the ids that
        # are absent from `noted_positions`. `noted_untimely` gets the positions of the other ids.
        noted = self._noted(lambda kind: not filters.isdisjoint(_filters_for(kind)))
        noted_positions = self._previous.positions | self._current.positions
        noted_timely = list(filterfalse(noted_positions.__contains__, noted))
        noted_untimely = sorted(filter(None, map(noted_positions.get, noted)))
        if before:
            # `timely_end` converts the bound from a position to an id.
            del noted_timely[bisect_left(noted_timely, timely_end(before)) :]
            del noted_untimely[bisect_left(noted_untimely, before) :]

        # Merge them with the sets, skipping the stale entries of noted tasks.
        ids = merge(*[timeline.ids_before(name, before) for name in names], reverse=True)
        ids = merge(reversed(noted_timely), self._not_noted(ids), reverse=True)
        filed = merge(*[timeline.positions_before(name, before) for name in names], reverse=True)
        filed_untimely = filter(lambda position: position[-ID_SIZE:] not in noted_positions, filed)
        return merge(
            map(timely_position, ids), reversed(noted_untimely), filed_untimely, reverse=True
        )

    def _sets_for(self, wanted: Wanted) -> list[bytes]:
        """Returns the names of the sets that together answer a filter. No task is in two."""
        states = _STATES if wanted.state is None else (wanted.state,)
        sets: list[bytes] = []
        for state in states:
            sets.append(_set_name(state, wanted.queue, wanted.name))
            if wanted.name is None:
                for name in self.separate_names.of_state(state):
                    if name not in wanted.absent_names:
                        sets.append(_set_name(state, wanted.queue, name))
        return sets

    def _noted(self, fits: Callable[[TaskKind], bool]) -> list[bytes]:
        """Returns the sorted ids of the noted tasks whose kind satisfies `fits`."""
        found: list[bytes] = []
        for kinds in (self._previous.kinds, self._current.kinds):
            # There are few distinct kinds, so test each kind only once.
            distinct = set(kinds.values())
            fitting = set(filter(fits, distinct))
            if len(fitting) == len(distinct):
                found.extend(kinds)
            elif fitting:
                # Select the ids whose kind fits, without a loop in Python.
                found += compress(kinds, map(fitting.__contains__, kinds.values()))
        found.sort()
        return found

    def _not_noted(self, ids: Iterator[bytes]) -> Iterator[bytes]:
        """Filters out the ids of noted tasks."""
        rest = filterfalse(self._previous.kinds.__contains__, ids)
        return filterfalse(self._current.kinds.__contains__, rest)


def _by_kind(kinds: dict[bytes, TaskKind]) -> dict[TaskKind, list[bytes]]:
    """Groups ids by their kinds. Neighbours often share the same object, which saves a lookup."""
    found: dict[TaskKind, list[bytes]] = {}
    previous: TaskKind | None = None
    ids: list[bytes] = []
    for task_id, kind in kinds.items():
        if kind is not previous:
            previous = kind
            ids = found.setdefault(kind, [])
        ids.append(task_id)
    return found


def _by_set(
    kinds: dict[TaskKind, list[bytes]], separate_names: SeparateNames
) -> dict[bytes, list[bytes]]:
    """Returns the sorted ids of each set.

    The order of the result is deterministic, although the order of `kinds` differs after a restart.
    """
    sets: dict[bytes, list[bytes]] = {}
    mixed: set[bytes] = set()  # the sets that have several kinds
    for kind, ids in sorted(kinds.items()):
        ids.sort()
        is_separate = separate_names.has(kind.state, kind.name)
        names = _sets_with_name(kind) if is_separate else sets_of(kind)
        for name in names:
            if name in sets:
                sets[name].extend(ids)
                mixed.add(name)
            else:
                sets[name] = ids.copy()
    for name in mixed:
        sets[name].sort()
    return sets


def _positions_of(
    kinds: dict[TaskKind, list[bytes]], positions: dict[bytes, bytes], timeline: Timeline
) -> dict[TaskKind, list[bytes]]:
    """Replaces each id by its position, and drops the ids that the timeline does not store."""
    if not positions:
        return {}
    return {
        kind: [
            positions[task_id]
            for task_id in ids
            if task_id in positions and timeline.covers(task_id)
        ]
        for kind, ids in kinds.items()
    }


def _untimely_counts(generation: Generation) -> dict[int, dict[str, int]]:
    """Counts the tasks whose ids are not timely, by state and name."""
    by_state: dict[int, dict[str, int]] = {}
    for task_id, kind in generation.kinds.items():
        if task_id in generation.positions:
            counts = by_state.setdefault(kind.state, {})
            counts[kind.name] = counts.get(kind.name, 0) + 1
    return by_state


def kind_of(task: Task) -> TaskKind:
    """Returns the kind under which a task is indexed."""
    return _shared_kind(_INDEXED_AS[task.state], task.queue, task.name)
