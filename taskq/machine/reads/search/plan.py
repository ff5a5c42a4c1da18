"""Which tasks a search has to examine, and in which order. The index rules out the others.

a tag                    its keys, unless it has many tasks and the rest of the filter few
suspended workflows      the index of their waits
the state `leased`       the leases, if they are few enough to be sorted
anything else            the sets of the states, queues and names that the filter allows

All of these give positions (`records/position.py`). Below feature level 3, and until older tasks
are indexed after the upgrade, the sets give ids. The order is then that of the ids.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import groupby, islice, repeat, takewhile
from operator import methodcaller

from taskq.limits import LIST_SCAN_MAX
from taskq.machine.live.names import TaskNames
from taskq.machine.live.scope import KeyScope, asked_queue, covers, prefix_of
from taskq.machine.live.state import State
from taskq.machine.reads.queries import stored_state
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import EARLY_MS, LATE_MS, POSITION_SIZE, position_of, start_of
from taskq.machine.store.task import DEAD, EXPIRED, LEASED, READY, RETRYING, SCHEDULED
from taskq.machine.store.task_index import Wanted
from taskq.messages.search import Filter
from taskq.results import ONLY_SUSPENDED
from taskq.text.tag import ANY_LABEL, split_tag

# Sets, queues or labels that are read side by side. With more, a search passes the tasks of all.
_MERGED_COUNT_MAX = 200
# A tag with many tasks is not used if the rest of the filter leaves less than this part of all.
_NARROW_SHARE = 8
# Leases are sorted if they are at most so many times the tasks that a page examines.
_SORTED_SHARE = 4

# A position or an id, and the queue of its task if the index tells it.
Candidate = tuple[bytes, str | None]

_ALL_STATES = tuple(range(SCHEDULED, EXPIRED + 1))

# Tasks by state, at its number.
Counts = list[int]


class Plan:
    """Chooses the index for a filter, and reads the `candidates` from it.

    `states`: those that the filter allows. `known_count`: how many tasks have such a state, the
    queue, the name and the wait, if the state knows it. `total`: about how many tasks the search
    examines. `by_tag`: the candidates are the tasks with the tag.
    """

    def __init__(self, state: State, wanted: Filter, scope: KeyScope | None) -> None:
        self._state = state
        self._wanted = wanted
        self._scope = scope
        self._queue = asked_queue(wanted.queue, scope)
        self.states = _states_of(wanted)
        self._census = _census(state, self._queue, wanted.name, scope)
        self.total = self.known_count = _count(self._census, self.states)
        self.only_suspended = wanted.state == ONLY_SUSPENDED or wanted.waits_for is not None
        if self.only_suspended and self.known_count != 0:
            self.known_count = self._suspended_count()
            self.total = self.known_count if state.knows_waits else self.total
        self._queues = self._queues_to_read()
        self._sets_have_order = state.tasks.knows_order
        self._tags = None if wanted.tag is None else self._tags_to_read(wanted.tag)
        self.by_tag = self._tags is not None and self._prefers_tag()

    def _suspended_count(self) -> int | None:
        """Queues count their suspended workflows, and the index those of a queue, name and wait."""
        state, queue = self._state, self._queue
        name, wait = self._wanted.name, self._wanted.waits_for
        if name is None and wait is None:
            queues = state.queues.by_name
            names = filter(self.is_in_sight, queues if queue is None else queues.keys() & {queue})
            return sum(queues[one].suspended for one in names)
        if queue and name is not None and wait and state.knows_waits and self.is_in_sight(queue):
            return state.waits.count_of(queue, name, wait)
        return None

    def _queues_to_read(self) -> list[str | None]:
        """None stands for all."""
        if self._queue is not None or self._scope is None:
            return [self._queue]
        queues = _queues_with_tasks(self._state, self._scope)
        return [None] if queues is None or len(queues) > _MERGED_COUNT_MAX else [*queues]

    def _tags_to_read(self, tag: str) -> list[tuple[str, str | None]] | None:
        """Each with its queue. None if a value has too many labels."""
        label, value = split_tag(tag)
        if label != ANY_LABEL:
            return [(tag, queue) for queue in self._queues]
        found: list[tuple[str, str | None]] = []
        for queue in self._queues:
            room = _MERGED_COUNT_MAX + 1 - len(found)
            found += [(one, queue) for one in self._state.tasks.tags_with(value, queue, room)]
        return found if len(found) <= _MERGED_COUNT_MAX else None

    def _prefers_tag(self) -> bool:
        """Also sets `total` if it does."""
        if self._scope is not None and self._queues == [None]:
            self.total = None  # it would count the tasks of others
            return True
        most = LIST_SCAN_MAX // 2
        count = sum(1 for _ in islice(self._tagged(b""), most))
        if count == most and self._sets_have_order and self.known_count is not None:
            in_all = _count(_census(self._state, self._queue, None, self._scope), _ALL_STATES)
            if self.known_count * _NARROW_SHARE < (in_all or 0):
                return False
        self.total = count if count < most else None
        return True

    def can_follow(self, after: bytes | None) -> bool:
        """Whether a search can go on from a cursor."""
        if after is None:
            return True
        if len(after) == POSITION_SIZE:
            return self.by_tag or self._sets_have_order
        return len(after) == ID_SIZE and not self.by_tag

    def candidates(self, after: bytes) -> Iterator[Candidate]:
        """The tasks that may match, the newest first; those behind `after`, unless it is empty."""
        wanted = self._wanted
        if not self.states or self.known_count == 0:
            return iter(())
        if not self.by_tag and (len(after) == ID_SIZE or not self._sets_have_order):
            return zip(self._by_id(after), repeat(None))
        before = after
        if wanted.until_wall_ms:
            end = start_of(wanted.until_wall_ms + LATE_MS)
            before = min(after or end, end)
        found: Iterator[Candidate]
        if self.by_tag:
            found = self._tagged(before)
        elif self.only_suspended and self._state.knows_waits:
            found = self._state.waits.newest(wanted.waits_for or "", before)
        else:
            found = zip(self._by_time(before), repeat(None))
        first = start_of(wanted.since_wall_ms - EARLY_MS)
        return takewhile(lambda candidate: candidate[0] >= first, found)

    def _tagged(self, before: bytes) -> Iterator[Candidate]:
        """A task that has the value under several labels comes once."""
        found = [self._state.tasks.tagged(tag, queue, before) for tag, queue in self._tags or ()]
        return (candidate for candidate, _ in groupby(merge(*found, reverse=True)))

    def _by_time(self, before: bytes) -> Iterable[bytes]:
        leases = self._state.leases
        if self.states != (LEASED,) or len(leases.by_task) > _SORTED_SHARE * LIST_SCAN_MAX:
            return self._state.tasks.find_newest(self._sets(), before)
        tasks = map(leases.task_of, leases.by_task.values())
        own = (one for one in tasks if self.is_in_sight(one.queue))
        positions = [position_of(task.id, task.submitted_wall) for task in own]
        return sorted((one for one in positions if not before or one < before), reverse=True)

    def is_in_sight(self, queue: str) -> bool:
        """Whether both the filter and the asker's key allow a queue."""
        return self._queue in (None, queue) and (self._scope is None or self._scope.covers(queue))

    def _by_id(self, before: bytes) -> Iterable[bytes]:
        if self.states == (LEASED,):
            return self._state.leases.task_ids().descending(before or None)
        return self._state.tasks.find_back(self._sets(), before)

    def _sets(self) -> list[Wanted]:
        """The sets to read. Running tasks are in those of the ready ones."""
        name, counts = self._wanted.name, self._census

        def sets_of(queue: str | None) -> set[Wanted]:
            known = None if counts is None else counts.get(queue)
            states = [one for one in self.states if known is None or known[one]]
            return {Wanted(READY if one == LEASED else one, queue, name) for one in states}

        sets = [one for queue in self._queues for one in sets_of(queue)]
        return sets if len(sets) <= _MERGED_COUNT_MAX else [*sets_of(None)]


def _states_of(wanted: Filter) -> tuple[int, ...]:
    by_failure = wanted.error is not None or wanted.message is not None
    states = (RETRYING, DEAD) if by_failure else _ALL_STATES
    if wanted.waits_for is not None:
        states = () if by_failure else (SCHEDULED,)
    return tuple(one for one in states if stored_state(wanted.state) in (None, one))


def _count(counts: dict[str | None, Counts] | None, states: tuple[int, ...]) -> int | None:
    return None if counts is None else sum(of[one] for of in counts.values() for one in states)


def _census(
    state: State, queue: str | None, name: str | None, scope: KeyScope | None
) -> dict[str | None, Counts] | None:
    """Counts the tasks of a queue and a name, where these are given, that the asker may know of. It
    uses the counts that the state keeps, and reads no task. They are by queue, or under None if all
    queues count. Returns None if the state does not know them all.
    """
    if queue is None and name is None and scope is None:
        return {None: state.counters.states}
    names = state.names
    if names is None or not names.is_complete:
        return None
    if queue is None and scope is None:
        rows = filter(None, map(methodcaller("get", name), names.rows.values()))
        return None if names.rests else {None: _sum([row.states for row in rows])}
    found: dict[str | None, Counts] = {}
    for one in _queues(names, scope) if queue is None else [queue]:
        counts = _of_queue(names, one, name) if covers(scope, one) else _sum([])
        if counts is None:
            return None
        found[one] = counts
    return found


def _queues_with_tasks(state: State, scope: KeyScope) -> list[str] | None:
    """The queues that the asker may know of, also deleted ones whose tasks are still kept. None if
    the state does not know them all."""
    names = state.names
    if names is None or not names.is_complete:
        return None
    return _queues(names, scope)


def _queues(names: TaskNames, scope: KeyScope | None) -> list[str]:
    alike = filter(methodcaller("startswith", prefix_of(scope)), names.rows.keys() | names.rests)
    return sorted(queue for queue in alike if covers(scope, queue))


def _of_queue(names: TaskNames, queue: str, name: str | None) -> Counts | None:
    rows, rest = names.rows.get(queue, {}), names.rests.get(queue)
    if name is None:
        return _sum([row.states for row in (*rows.values(), rest) if row is not None])
    if name in rows:
        return rows[name].states
    return _sum([]) if rest is None else None


def _sum(counts: Iterable[Counts]) -> Counts:
    return list(map(sum, zip([0] * (EXPIRED + 1), *counts, strict=True)))
