"""Chooses the index from which a search reads its candidates, the tasks that may match.

    the filter asks for    the candidates come from
    a tag                  the tag index, unless the tag is common and the other criteria are rare
    suspended workflows    the index of what workflows wait for
    running tasks          the leases, if there are few enough to sort
    anything else          the task index, which has a *set* of ids per state, queue and name

A candidate is identified by its position (`records/position.py`). The task index has positions only
from feature level 3 on, once all older tasks have been added. Until then, its candidates are plain
ids, sorted by id.

A `scope` names the queues that the client's API key may see. None means all queues.
"""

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

# The maximum number of index ranges that a search merges. If it would need more, it reads a broader
# index instead, and filters the tasks afterwards.
_MERGED_COUNT_MAX = 200
# The same limit for the additional sets of separate names (`store/separate_names.py`). The sets of
# a single queue never reach it.
_SEPARATE_SET_COUNT_MAX = 400
# A filter's criteria besides the tag are rare if they match fewer than 1 in this many tasks.
_NARROW_SHARE = 8
# A search for running tasks sorts all leases in memory, but only if there are at most
# `_SORTED_SHARE * LIST_SCAN_MAX` leases.
_SORTED_SHARE = 4

# A task's position or id, and its queue. The queue is None if the index does not store it.
Candidate = tuple[bytes, str | None]

_ALL_STATES = tuple(range(SCHEDULED, EXPIRED + 1))  # from the lowest state to the highest

# Task counts, indexed by state.
Counts = list[int]


class Plan:
    """Chooses the index for a filter, and reads the `candidates` from it."""

    def __init__(self, state: State, wanted: Filter, scope: KeyScope | None) -> None:
        self._state = state
        self._wanted = wanted
        self._scope = scope
        self._queue = asked_queue(wanted.queue, scope)
        self.states = _states_of(wanted)  # the task states that the filter allows
        self._counts = _stored_counts(state, self._queue, wanted.name, scope)
        # The number of tasks that match the filter's state, queue, name and `waits_for`.
        # None means that the stored counts do not provide this number.
        self.known_count = _count(self._counts, self.states)
        # An estimate of how many tasks the whole search examines, or None if that is unknown.
        self.total = self.known_count
        self.only_suspended = wanted.state == ONLY_SUSPENDED or wanted.waits_for is not None
        if self.only_suspended and self.known_count != 0:
            self.known_count = self._suspended_count()
            if state.knows_waits:
                # The index of suspended workflows is complete, so no other task is examined.
                self.total = self.known_count
        self._queues = self._queues_to_read()
        self._sets_have_positions = state.tasks.knows_order
        self._tags = None if wanted.tag is None else self._tags_to_read(wanted.tag)
        # Whether the candidates come from the tag index.
        self.by_tag = self._tags is not None and self._prefers_tag()

    def _suspended_count(self) -> int | None:
        """Returns the number of matching suspended workflows, or None if it is not stored.

        Two kinds of counts are stored: one per queue, and one per combination of queue, task name
        and `waits_for`.
        """
        state = self._state
        queue = self._queue
        name = self._wanted.name
        wait = self._wanted.waits_for
        if name is None and wait is None:
            queues = state.queues.by_name
            # Select all queues, or just the requested queue if it exists.
            queue_names = queues if queue is None else queues.keys() & {queue}
            allowed = filter(self.allows_queue, queue_names)
            return sum(queues[queue_name].suspended for queue_name in allowed)
        if not queue or name is None or not wait:
            return None
        if state.knows_waits and self.allows_queue(queue):
            return state.waits.count_of(queue, name, wait)
        return None

    def _queues_to_read(self) -> list[str | None]:
        """Returns the queues whose indexes to read. `[None]` selects the cluster-wide index."""
        if self._queue is not None or self._scope is None:
            return [self._queue]
        queues = _queues_with_tasks(self._state, self._scope)
        if queues is None or len(queues) > _MERGED_COUNT_MAX:
            return [None]
        return list(queues)

    def _tags_to_read(self, tag: str) -> list[tuple[str, str | None]] | None:
        """Returns the (tag, queue) pairs to look up, or None if there are too many.

        A tag has a label and a value. `ANY_LABEL` expands to all labels that occur with the value.
        """
        label, value = split_tag(tag)
        if label != ANY_LABEL:
            return [(tag, queue) for queue in self._queues]
        pairs: list[tuple[str, str | None]] = []
        for queue in self._queues:
            limit = _MERGED_COUNT_MAX + 1 - len(pairs)  # one extra, to detect an excess
            for stored_tag in self._state.tasks.tags_with(value, queue, limit):
                pairs.append((stored_tag, queue))
        return pairs if len(pairs) <= _MERGED_COUNT_MAX else None

    def _prefers_tag(self) -> bool:
        """Returns whether the tag index is the best source. If so, also updates `total`."""
        if self._scope is not None and self._queues == [None]:
            self.total = None  # a count would include tasks outside the scope
            return True
        # A tag counts as common if at least this many tasks have it.
        count_max = LIST_SCAN_MAX // 2
        tagged_count = sum(1 for _ in islice(self._tagged(before=b""), count_max))
        is_common = tagged_count == count_max
        if is_common and self._sets_have_positions and self.known_count is not None:
            counts = _stored_counts(self._state, self._queue, name=None, scope=self._scope)
            task_count = _count(counts, _ALL_STATES) or 0
            if self.known_count * _NARROW_SHARE < task_count:
                return False
        self.total = None if is_common else tagged_count
        return True

    def can_follow(self, after: bytes | None) -> bool:
        """Returns whether this plan can continue from the cursor `after`, a position or an id."""
        if after is None:
            return True
        if len(after) == POSITION_SIZE:
            return self.by_tag or self._sets_have_positions
        return len(after) == ID_SIZE and not self.by_tag

    def candidates(self, after: bytes) -> Iterator[Candidate]:
        """Iterates over the tasks that may match, newest first.

        `after` is the cursor of the previous page, or empty for the first page.
        """
        wanted = self._wanted
        if not self.states or self.known_count == 0:
            return iter(())
        # A search that has begun in the order of ids must continue in that order.
        needs_id_order = len(after) == ID_SIZE or not self._sets_have_positions
        if needs_id_order and not self.by_tag:
            return zip(self._by_id(after), repeat(None))

        # The order is descending, so the cursor is an upper bound.
        # The time in a position may be up to `EARLY_MS` before the submission, or `LATE_MS` after
        # it. The filter's time range is widened by these amounts.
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
        lowest_position = start_of(wanted.since_wall_ms - EARLY_MS)
        return takewhile(lambda candidate: candidate[0] >= lowest_position, found)

    def _tagged(self, before: bytes) -> Iterator[Candidate]:
        """Iterates over the candidates from the tag index, newest first."""
        found = [self._state.tasks.tagged(tag, queue, before) for tag, queue in self._tags or ()]
        # `groupby` removes the duplicates of a task that has several of the tags.
        return (candidate for candidate, _ in groupby(merge(*found, reverse=True)))

    def _by_time(self, before: bytes) -> Iterable[bytes]:
        """Returns positions from the task index or the leases, newest first."""
        leases = self._state.leases
        wants_only_running = self.states == (LEASED,)
        use_leases = wants_only_running and len(leases.by_task) <= _SORTED_SHARE * LIST_SCAN_MAX
        if not use_leases:
            return self._state.tasks.find_newest(self._sets(), before)
        tasks = map(leases.task_of, leases.by_task.values())
        allowed = (task for task in tasks if self.allows_queue(task.queue))
        positions = [position_of(task.id, task.submitted_wall) for task in allowed]
        if before:
            positions = [position for position in positions if position < before]
        return sorted(positions, reverse=True)

    def allows_queue(self, queue: str) -> bool:
        """Returns whether both the filter and the scope allow a queue."""
        return self._queue in (None, queue) and (self._scope is None or self._scope.covers(queue))

    def _by_id(self, before: bytes) -> Iterable[bytes]:
        """Returns ids from the task index or the leases, in descending order."""
        if self.states == (LEASED,):
            return self._state.leases.task_ids().descending(before or None)
        return self._state.tasks.find_back(self._sets(), before)

    def _sets(self) -> list[Wanted]:
        """Returns the sets of the task index that the search must read."""
        sets: list[Wanted] = []
        for queue in self._queues:
            sets += self._sets_of(queue)
        if len(sets) > _MERGED_COUNT_MAX:
            return list(self._sets_of(queue=None))
        narrowed: list[Wanted] = []
        separate_set_count = 0
        for wanted in sets:
            names = self._separate_names(wanted)
            absent_names = tuple(name for name in names if self._is_absent(wanted, name))
            narrowed.append(wanted._replace(absent_names=absent_names))
            separate_set_count += len(names) - len(absent_names)
            if separate_set_count > _SEPARATE_SET_COUNT_MAX:
                return list(self._sets_of(queue=None))
        return narrowed

    def _separate_names(self, wanted: Wanted) -> list[str]:
        """Returns the task names whose sets the index merges with the set `wanted`."""
        index = self._state.tasks.index
        if index is None or wanted.name is not None:
            return []
        assert wanted.state is not None, "a set without a state"
        return index.separate_names.of_state(wanted.state)

    def _is_absent(self, wanted: Wanted, name: str) -> bool:
        """Returns whether the counts show that no task with this name matches `wanted`."""
        names = self._state.names
        if wanted.queue is None or names is None or not names.is_complete:
            return False
        counts = _queue_counts(names, wanted.queue, name)
        if counts is None:
            return False
        if wanted.state == READY and counts[LEASED]:
            return False  # the index lists running tasks under READY
        assert wanted.state is not None, "a set without a state"
        return not counts[wanted.state]

    def _sets_of(self, queue: str | None) -> set[Wanted]:
        """Returns the sets for a queue, or for the cluster. Omits sets known to be empty."""
        counts = None if self._counts is None else self._counts.get(queue)
        sets = set()
        for task_state in self.states:
            if counts is None or counts[task_state]:
                # The index lists running tasks under READY.
                indexed_state = READY if task_state == LEASED else task_state
                sets.add(Wanted(indexed_state, queue, self._wanted.name))
        return sets


def _states_of(wanted: Filter) -> tuple[int, ...]:
    """Returns the states in which a task can match the filter."""
    by_failure = wanted.error is not None or wanted.message is not None
    states = (RETRYING, DEAD) if by_failure else _ALL_STATES
    if wanted.waits_for is not None:
        # Only suspended workflows match, and they are stored as SCHEDULED.
        states = () if by_failure else (SCHEDULED,)
    wanted_state = stored_state(wanted.state)
    return tuple(task_state for task_state in states if wanted_state in (None, task_state))


def _count(by_queue: dict[str | None, Counts] | None, states: tuple[int, ...]) -> int | None:
    """Returns the total number of tasks in these states, or None if the counts are unknown."""
    if by_queue is None:
        return None
    return sum(counts[task_state] for counts in by_queue.values() for task_state in states)


def _stored_counts(
    state: State, queue: str | None, name: str | None, scope: KeyScope | None
) -> dict[str | None, Counts] | None:
    """Returns the task counts of each queue in the scope, without reading any task.

    `queue` and `name` are optional filters. If all queues are selected, the result has their total
    under the single key None. Returns None if the stored counts are insufficient.
    """
    if queue is None and name is None and scope is None:
        return {None: state.counters.states}
    # `names.rows[queue][name]` counts the tasks of one name in one queue. The number of rows is
    # limited, so further names share the overflow rows in `names.rests`.
    names = state.names
    if names is None or not names.is_complete:
        return None
    if queue is None and scope is None:
        if names.rests:
            return None  # some tasks are in overflow rows, which are not split by name
        rows = [queue_rows[name] for queue_rows in names.rows.values() if name in queue_rows]
        return {None: _sum([row.states for row in rows])}
    by_queue: dict[str | None, Counts] = {}
    queue_names = _queues(names, scope) if queue is None else [queue]
    for queue_name in queue_names:
        if not covers(scope, queue_name):
            by_queue[queue_name] = _zero_counts()
            continue
        counts = _queue_counts(names, queue_name, name)
        if counts is None:
            return None
        by_queue[queue_name] = counts
    return by_queue


def _queues_with_tasks(state: State, scope: KeyScope) -> list[str] | None:
    """Returns the scope's queues, including deleted queues whose ended tasks are still stored.

    Returns None if the state does not know all such queues.
    """
    names = state.names
    if names is None or not names.is_complete:
        return None
    return _queues(names, scope)


def _queues(names: TaskNames, scope: KeyScope | None) -> list[str]:
    """Returns the sorted names of the queues that have counts and are in the scope."""
    all_queues = names.rows.keys() | names.rests
    # Testing the prefix first is cheaper than matching the scope's pattern against every name.
    with_prefix = filter(methodcaller("startswith", prefix_of(scope)), all_queues)
    return sorted(queue for queue in with_prefix if covers(scope, queue))


def _queue_counts(names: TaskNames, queue: str, name: str | None) -> Counts | None:
    """Returns a queue's counts, optionally for one task name. Returns None if they are unknown."""
    rows = names.rows.get(queue, {})
    overflow_row = names.rests.get(queue)  # counts the tasks whose names have no row
    if name is None:
        return _sum([row.states for row in (*rows.values(), overflow_row) if row is not None])
    if name in rows:
        return rows[name].states
    # If there is an overflow row, it may include tasks with this name.
    return _zero_counts() if overflow_row is None else None


def _zero_counts() -> Counts:
    # The list is indexed by state, and EXPIRED is the highest state.
    return [0] * (EXPIRED + 1)


def _sum(counts: Iterable[Counts]) -> Counts:
    """Adds up several lists of counts, state by state."""
    return list(map(sum, zip(_zero_counts(), *counts, strict=True)))
