"""Which tasks there are by state, queue and name, so that a listing costs what it finds.

    a task changes its state --> noted: in memory and, once per entry, in a record of `j`
    8,192 are noted          --> the 8,192 before them go to their sets (`id_sets.py`)

A task that ends before its turn comes is moved once, whatever happened to it, and many tasks of
one moment cost few records. Until then the sets say what was: a noted task's `origin` is the state
under which they have it, NEW for none.

From feature level 5 on, several entries share that move. They take the tasks in the order of queue
and id, so that each record is still written about once, and store how far they have come.

A running task counts as ready, as in its head: its lease tells the difference.

The index came with feature level 2. Older tasks are added step by step (`build`), in the order
of their ids; those behind `built_to` are in no set, and nothing is noted of them.

From level 3 on, tasks can also be found in the order of time (`timeline.py`).
"""

from __future__ import annotations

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
from taskq.machine.store.bundles import Bundles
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

# Tasks that are moved to their sets together. Twice as many are in memory, 100 bytes for each.
GENERATION_COUNT = 8_192
# An entry moves so many tasks of a generation, or twice as many as it has noted. So the next
# generation grows by at most half meanwhile.
FILED_COUNT = 1_024
# Greater than every id: all tasks are in the index.
_ALL = b"\xff" * (ID_SIZE + 1)
# Heads read at once while the index is built. A step stops behind so many bytes of them: 32 headers
# make one 256 KiB.
_BUILD_COUNT = 500
_BUILD_SIZE_MAX = 1 << 22
# Tasks that one step adds to the timeline. Each may cost a random read.
_TIMELINE_COUNT_MAX = 256

# State -> what it is called in the index.
_INDEXED_AS = (NEW, SCHEDULED, READY, READY, RETRYING, COMPLETED, DEAD, CANCELLED, EXPIRED)
_STATES = tuple(sorted({*_INDEXED_AS} - {NEW}))

# A note on a task that is in the sets: its id and its origin.
_NOTE_SIZE = ID_SIZE + 1


class TaskKind(NamedTuple):
    """What a task is listed by. Compiled code would copy a plain tuple for each task."""

    state: int
    queue: str
    name: str


class Wanted(NamedTuple):
    """What a listing asks for; None: whatever it is."""

    state: int | None
    queue: str | None
    name: str | None

    def fits(self, kind: TaskKind) -> bool:
        """Whether a task of this kind is asked for."""
        return (
            (self.state is None or self.state == kind.state)
            and (self.queue is None or self.queue == kind.queue)
            and (self.name is None or self.name == kind.name)
        )


EVERYTHING = Wanted(None, None, None)
_shared_kind = lru_cache(maxsize=4_096)(TaskKind)


@lru_cache(maxsize=1_024)
def _set_name(state: int, queue: str | None, name: str | None) -> bytes:
    """The set of the tasks in a state, of a queue and of a name where these are given. Two that
    share a name by chance share their ids: the reader looks at each task."""
    words = [b"-" if word is None else b"=" + word.encode() for word in (queue, name)]
    return bytes((state,)) + blake2b(b"\0".join(words), digest_size=SET_SIZE - 1).digest()


@lru_cache(maxsize=4_096)
def sets_of(kind: TaskKind) -> tuple[bytes, ...]:
    """All sets that have a task of this kind: one for each question that could ask for it."""
    return tuple([_set_name(kind[0], one.queue, one.name) for one in _questions_for(kind)])


def _questions_for(kind: TaskKind) -> list[Wanted]:
    state, queue, name = kind
    return [
        Wanted(state, None, None),
        Wanted(state, queue, None),
        Wanted(state, None, name),
        Wanted(state, queue, name),
    ]


class IndexProgress(NamedTuple):
    """The record `l`. It has the last two fields only while a generation is partly filed."""

    built_to: bytes  # tasks up to this id are in the index
    # The notes of the older generation are void up to this queue, and in it up to this id.
    filed_queue: str = ""
    filed_id: bytes = b""


class Generation:
    """Tasks that were noted one after another. `kinds`: what they are now; `origins`: of those that
    are in the sets; `positions`: of those whose ids are not timely; `noted`: how many notes the
    records have, also of tasks that are gone."""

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
        self.kinds: dict[bytes, TaskKind] = {}
        self.origins: dict[bytes, int] = {}
        self.positions: dict[bytes, bytes] = {}
        self.records = 0
        self.noted = 0
        self.filed_to: tuple[str, bytes] | None = None  # queue and id of the last task taken
        self._unfiled: list[bytes] = []  # ids in the order of `take`; some may be gone

    def key(self, record: int) -> bytes:
        """Where one of its records stands; they count from 1."""
        return keys.NOTED + keys.place(self.number, record)

    def place(self, task: Task) -> None:
        """Keeps the position of a task that is noted, unless its id tells it."""
        if not is_timely(task.id, task.submitted_wall):
            self.positions[task.id] = position_of(task.id, task.submitted_wall)

    def take(self, count: int) -> Generation:
        """Removes the first `count` tasks by queue and id, and returns them."""
        if not self._unfiled:
            self._unfiled = self._by_queue_and_id()
        part = Generation(self.number)
        last_id = b""
        passed = 0
        for task_id in self._unfiled:
            if len(part.kinds) == count:
                break
            passed += 1
            kind = self.kinds.get(task_id)
            if kind is None:
                continue
            last_id = task_id
            part.kinds[task_id] = kind
            del self.kinds[task_id]
            if task_id in self.origins:
                part.origins[task_id] = self.origins.pop(task_id)
            if task_id in self.positions:
                part.positions[task_id] = self.positions.pop(task_id)
        del self._unfiled[:passed]
        if last_id:
            self.filed_to = (part.kinds[last_id].queue, last_id)
        return part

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
    """Notes the moves of tasks, files them in their sets later, and answers from both.

    `built_to`: tasks up to this id are in the index. `timeline`: None below feature level 3.

    `submitted` and `completed` are called once for every task there is: each line of theirs counts.
    """

    __slots__ = (
        *("_changed", "_done", "_fresh", "_gone", "_kinds", "_last", "_now", "_usual", "_view"),
        *("_gone_positions", "_level", "built_to", "complete", "timeline"),
    )

    def __init__(self, view: View, bundles: Bundles) -> None:
        """Reads what is noted, or begins the index of a state that has none."""
        self._view = view
        self._level: int = levels.TASK_INDEX
        self._now = Generation(1)
        self._last = Generation(0)
        self._kinds = self._now.kinds
        # What the last new and the last completed task were: mostly the next is the same.
        self._usual = TaskKind(NEW, "", "")
        self._done = TaskKind(COMPLETED, "", "")
        self._fresh: list[bytes] = []  # notes of this entry on new tasks
        self._changed: list[bytes] = []  # notes of this entry on tasks that are in the sets
        self._gone: dict[TaskKind, list[bytes]] = {}  # removed in this entry, as the sets have them
        self._gone_positions: dict[TaskKind, list[bytes]] = {}  # the same for the timeline
        self.timeline: Timeline | None = None
        self.built_to = b""
        self.complete = False  # whether all tasks are in the index: until then it answers nothing
        record = view.get(keys.INDEXED_TO)
        if record is None:
            self.build(0)
        else:
            progress = IndexProgress(*unpack(record))
            self.built_to = progress.built_to
            self.complete = self.built_to == _ALL
            self._load(bundles, progress)
            self._kinds = self._now.kinds

    def follow_level(self, level: int) -> None:
        """Tells the index the cluster's feature level."""
        self._level = level

    def _load(self, bundles: Bundles, progress: IndexProgress) -> None:
        for key, record in self._view.scan(keys.NOTED, None, 4 * GENERATION_COUNT):
            number, _ = keys.from_place(key[1:])
            if number > self._now.number:
                self._last, self._now = self._now, Generation(number)
            elif number < self._now.number:
                assert not self._now.records, "generations are out of order"
                self._now = Generation(number)
            self._load_record(record, bundles)
        if progress.filed_id:
            filed_to = (progress.filed_queue, progress.filed_id)
            self._last.filed_to = filed_to
            for task_id, kind in list(self._last.kinds.items()):
                if (kind.queue, task_id) <= filed_to:
                    self._forget(task_id)
        elif self._now.is_full:
            self._last, self._now = self._now, Generation(self._now.number + 1)

    def _load_record(self, record: bytes, bundles: Bundles) -> None:
        generation = self._now
        fresh, changed = unpack(record)
        notes = [(task_id, NEW) for task_id in split_ids(fresh)]
        for at in range(0, len(changed), _NOTE_SIZE):
            notes.append((changed[at : at + ID_SIZE], changed[at + ID_SIZE]))
        generation.records += 1
        generation.noted += len(notes)
        for first in range(0, len(notes), HEADS_AT_ONCE):
            some = notes[first : first + HEADS_AT_ONCE]
            tasks = bundles.read([task_id for task_id, _ in some])
            for task_id, origin in some:
                self._forget(task_id)  # it was removed and submitted again
                if task_id in tasks:
                    generation.kinds[task_id] = kind_of(tasks[task_id])
                    generation.place(tasks[task_id])
                    if origin != NEW:
                        generation.origins[task_id] = origin

    # --- changes ----------------------------------------------------------------------------------

    def submitted(self, task: Task, to: int) -> None:
        """A new task is in its first state."""
        task_id, kind = task.id, self._usual
        if task.name != kind.name or task.queue != kind.queue or to != kind.state:
            kind = self._usual = _shared_kind(to, task.queue, task.name)
        task.name = kind.name  # many tasks in memory share one text
        if self.complete or task_id <= self.built_to:
            self._kinds[task_id] = kind
            self._fresh.append(task_id)
            self._now.place(task)

    def completed(self, task: Task) -> None:
        """A running task is completed."""
        kind = self._done
        if task.name != kind.name or task.queue != kind.queue:
            kind = self._done = _shared_kind(COMPLETED, task.queue, task.name)
        self._move(task, READY, kind)

    def moved(self, task: Task, origin: int, to: int) -> None:
        """A task goes from one state to another in any other way. Claims need not be told."""
        self._move(task, _INDEXED_AS[origin], TaskKind(_INDEXED_AS[to], task.queue, task.name))

    def _move(self, task: Task, origin: int, kind: TaskKind) -> None:
        """Notes what a task is now; `origin`: what it was before."""
        task_id = task.id
        if task_id in self._kinds:
            self._kinds[task_id] = kind
        elif task_id in self._last.kinds:
            self._last.kinds[task_id] = kind
        elif task_id <= self.built_to:
            self._kinds[task_id] = kind
            self._now.origins[task_id] = origin
            self._now.place(task)
            self._changed.append(task_id + bytes((origin,)))

    def removed(self, task: Task) -> None:
        """An ended or dead task is deleted."""
        if task.id > self.built_to:
            return
        origin = self._forget(task.id)
        if origin is None:
            origin = task.state
        elif origin != NEW and self._changed:
            # The same id may be submitted again in this entry: its last note counts.
            note = task.id + bytes((origin,))
            self._changed = [one for one in self._changed if one != note]
        if origin == NEW:
            return
        kind, timeline = _shared_kind(origin, task.queue, task.name), self.timeline
        self._gone.setdefault(kind, []).append(task.id)
        if not is_timely(task.id, task.submitted_wall) and timeline and timeline.covers(task.id):
            position = position_of(task.id, task.submitted_wall)
            self._gone_positions.setdefault(kind, []).append(position)

    def _forget(self, task_id: bytes) -> int | None:
        """Nothing is noted of a task any more; its origin, if anything was."""
        generation = self._now if task_id in self._now.kinds else self._last
        if task_id not in generation.kinds:
            return None
        del generation.kinds[task_id]
        if generation.positions:
            generation.positions.pop(task_id, None)
        return generation.origins.pop(task_id, NEW)

    def save(self) -> None:
        """Writes what this entry has changed."""
        if self._gone:
            self._remove(self._gone, IDS)
            self._remove(self._gone_positions, POSITIONS)
            self._gone, self._gone_positions = {}, {}
        if self._fresh or self._changed:
            now = self._now
            now.records += 1
            count = len(self._fresh) + len(self._changed)
            now.noted += count
            record = pack(b"".join(self._fresh), b"".join(self._changed))
            self._view.create(now.key(now.records), record)
            self._fresh, self._changed = [], []
            if now.is_full:
                self._file_older(max(FILED_COUNT, 2 * count))

    def _file_older(self, count: int) -> None:
        """Files `count` tasks of the older generation, or below feature level 5 all of them. After
        its last task, a new generation begins."""
        older = self._last
        if self._level >= levels.GRADUAL_FILING and len(older.kinds) > count:
            self._file(older.take(count))
            self._save_progress()
            return
        self._file(older)
        for record in range(1, older.records + 1):
            self._view.delete(older.key(record))
        self._last = self._now
        self._now = Generation(self._last.number + 1)
        self._kinds = self._now.kinds
        if older.filed_to is not None:
            self._save_progress()

    def _save_progress(self) -> None:
        filed_to = self._last.filed_to
        if filed_to is None:
            self._view.put(keys.INDEXED_TO, pack(self.built_to))
        else:
            self._view.put(keys.INDEXED_TO, pack(self.built_to, filed_to[0], filed_to[1]))

    def _file(self, generation: Generation) -> None:
        """Brings the sets up to date for the tasks of a generation."""
        gone: dict[TaskKind, list[bytes]] = {}
        kinds, origins = generation.kinds, generation.origins
        moved: dict[int, dict[bytes, TaskKind]] = {}  # by origin
        for task_id, origin in origins.items():
            kind = kinds[task_id]
            if origin == kind.state:
                del kinds[task_id]
            else:
                moved.setdefault(origin, {})[task_id] = kind
        for origin, tasks in moved.items():
            for kind, ids in _by_kind(tasks).items():
                gone.setdefault(TaskKind(origin, kind.queue, kind.name), []).extend(ids)
        added = _by_kind(kinds)
        self._remove(gone, IDS)
        self._add(added, IDS)
        timeline = self.timeline
        if timeline is not None:
            positions = generation.positions
            self._remove(_positions_of(gone, positions, timeline), POSITIONS)
            self._add(_positions_of(added, positions, timeline), POSITIONS)
            timeline.save(list(filterfalse(positions.__contains__, kinds)))

    def _add(self, kinds: dict[TaskKind, list[bytes]], layout: Layout) -> None:
        """Adds tasks to all sets of their kinds."""
        if self._level < levels.SPARSE_SETS:
            self._change(id_sets.add, kinds, layout)
            return
        for name, ids in _by_set(kinds).items():
            id_sets.add_sparse(self._view, name, ids, layout)

    def _remove(self, kinds: dict[TaskKind, list[bytes]], layout: Layout) -> None:
        """Removes tasks from all sets of their kinds."""
        if self._level < levels.SPARSE_SETS:
            self._change(id_sets.remove, kinds, layout)
            return
        for name, ids in _by_set(kinds).items():
            id_sets.remove_sparse(self._view, name, ids, layout)

    def _change(
        self,
        act: Callable[[View, bytes, Places, Layout], None],
        kinds: dict[TaskKind, list[bytes]],
        layout: Layout,
    ) -> None:
        """Adds or removes tasks as feature levels 2 to 4 do; each record is written once.
        Sorted, because after a restart memory has another order."""
        sets: dict[bytes, Places] = {}
        for kind, ids in sorted(kinds.items()):
            ids.sort()
            places = by_place(ids, layout)
            for name in sets_of(kind):
                known = sets.setdefault(name, {})
                for place, some in places.items():
                    known[place] = known[place] + some if place in known else some
        for name, places in sets.items():
            act(self._view, name, places, layout)

    def build(self, limit: int) -> None:
        """Adds at most `limit` tasks that were there before the index."""
        if self.complete:
            return
        added: dict[TaskKind, list[bytes]] = {}
        size = 0
        while size < _BUILD_SIZE_MAX:
            count = min(limit, _BUILD_COUNT)
            # One more than is taken tells whether there are others.
            found = self._view.scan(keys.TASK, keys.TASK + self.built_to, count + 1)
            for key, head in found[:count]:
                self.built_to = key[1:]
                task = Task.decode(self.built_to, head)
                added.setdefault(kind_of(task), []).append(task.id)
                size += len(head)
            limit -= count
            if len(found) <= count:
                self.built_to, self.complete = _ALL, True
                break
            if not limit:
                break
        self._add(added, IDS)
        self._save_progress()

    def build_timeline(self, limit: int, load: Callable[[bytes], Task | None]) -> None:
        """Adds at most `limit` tasks that the sets had before there was a timeline."""
        timeline = self.timeline
        if timeline is None or timeline.built_to is None or not self.complete:
            return
        count = min(limit, _TIMELINE_COUNT_MAX)
        sets = [
            id_sets.ids_after(self._view, one, timeline.built_to) for one in _sets_for(EVERYTHING)
        ]
        ids = list(islice(merge(*sets), count + 1))
        added: dict[TaskKind, list[bytes]] = {}
        timely: list[bytes] = []
        size = done = 0
        while done < min(count, len(ids)) and size < _BUILD_SIZE_MAX:
            timeline.built_to = task_id = ids[done]
            task, done = load(task_id), done + 1
            if task is None or (origin := self._filed_as(task)) == NEW:
                continue  # this entry has removed it
            size += task.head_size
            if is_timely(task_id, task.submitted_wall):
                timely.append(task_id)
            else:
                kind = TaskKind(origin, task.queue, task.name)
                added.setdefault(kind, []).append(position_of(task_id, task.submitted_wall))
        if done == len(ids):
            timeline.built_to = None
        self._add(added, POSITIONS)
        timeline.save(timely)

    def _filed_as(self, task: Task) -> int:
        """The state under which the sets have a task; NEW if they do not have it."""
        for generation in (self._now, self._last):
            if task.id in generation.kinds:
                return generation.origins.get(task.id, NEW)
        return _INDEXED_AS[task.state]

    # --- questions --------------------------------------------------------------------------------

    def find(self, wanted: Wanted, after: bytes) -> Iterator[bytes]:
        """Ids greater than `after`, in order, of all tasks that are wanted, and maybe of a few
        others. Running tasks are among the ready ones. Between entries, once it is `complete`."""
        noted = self._noted(wanted.fits)
        sets = [id_sets.ids_after(self._view, name, after) for name in _sets_for(wanted)]
        return merge(noted[bisect_right(noted, after) :], self._not_noted(merge(*sets)))

    def find_back(self, wanted: Wanted, before: bytes) -> Iterator[bytes]:
        """As `find`: ids less than `before` (empty: all), the greatest first."""
        noted = self._noted(wanted.fits)
        if before:
            del noted[bisect_left(noted, before) :]
        sets = [id_sets.ids_before(self._view, name, before) for name in _sets_for(wanted)]
        return merge(reversed(noted), self._not_noted(merge(*sets, reverse=True)), reverse=True)

    def find_newest(self, wanted: list[Wanted], before: bytes) -> Iterator[bytes]:
        """As `find_back` for several sets, each of one state, with positions in place of ids. The
        timeline must be built. An id that is not timely may also come up at the position that it
        would have if it were."""
        timeline = self.timeline
        assert timeline is not None, "no timeline"
        names = [name for one in wanted for name in _sets_for(one)]
        asked = set(wanted)
        noted = self._noted(lambda kind: not asked.isdisjoint(_questions_for(kind)))
        placed = self._last.positions | self._now.positions
        timely = list(filterfalse(placed.__contains__, noted))
        others = sorted(filter(None, map(placed.get, noted)))
        if before:
            del timely[bisect_left(timely, timely_end(before)) :]
            del others[bisect_left(others, before) :]
        ids = merge(*[timeline.ids_before(name, before) for name in names], reverse=True)
        ids = merge(reversed(timely), self._not_noted(ids), reverse=True)
        filed = merge(*[timeline.positions_before(name, before) for name in names], reverse=True)
        rest = filter(lambda one: one[-ID_SIZE:] not in placed, filed)
        return merge(map(timely_position, ids), reversed(others), rest, reverse=True)

    def _noted(self, fits: Callable[[TaskKind], bool]) -> list[bytes]:
        """The ids of the noted tasks that are wanted, sorted. It reads two generations, however
        many tasks there are."""
        found: list[bytes] = []
        for kinds in (self._last.kinds, self._now.kinds):
            # There are few kinds: each is looked at once.
            fitting = set(filter(fits, set(kinds.values())))
            if fitting:
                found += compress(kinds, map(fitting.__contains__, kinds.values()))
        found.sort()
        return found

    def _not_noted(self, ids: Iterator[bytes]) -> Iterator[bytes]:
        rest = filterfalse(self._last.kinds.__contains__, ids)
        return filterfalse(self._now.kinds.__contains__, rest)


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


def _by_set(kinds: dict[TaskKind, list[bytes]]) -> dict[bytes, list[bytes]]:
    """Returns the sorted ids of each set. The order of the sets does not depend on that of `kinds`,
    which is different after a restart."""
    sets: dict[bytes, list[bytes]] = {}
    mixed: set[bytes] = set()  # the sets that have several kinds
    for kind, ids in sorted(kinds.items()):
        ids.sort()
        for name in sets_of(kind):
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
    """Of ids by their kind, the positions that belong into the timeline."""
    if not positions:
        return {}
    return {
        kind: [positions[one] for one in ids if one in positions and timeline.covers(one)]
        for kind, ids in kinds.items()
    }


def _sets_for(wanted: Wanted) -> list[bytes]:
    states = _STATES if wanted.state is None else (wanted.state,)
    return [_set_name(state, wanted.queue, wanted.name) for state in states]


def kind_of(task: Task) -> TaskKind:
    """What a task is listed by."""
    return _shared_kind(_INDEXED_AS[task.state], task.queue, task.name)
