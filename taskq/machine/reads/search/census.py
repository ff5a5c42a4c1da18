"""The counts that the state keeps, as far as they answer a filter. No task is read for them."""

from __future__ import annotations

from collections.abc import Iterable
from operator import methodcaller

from taskq.machine.live.feature import Limit
from taskq.machine.live.names import NO_QUEUE, TaskNames
from taskq.machine.live.state import State
from taskq.machine.reads.name_ranges import covers, prefix_of
from taskq.machine.store.task import EXPIRED

# Tasks by state, at its number.
Counts = list[int]


def census(
    state: State, queue: str | None, name: str | None, limit: Limit | None
) -> dict[str | None, Counts] | None:
    """The tasks of a queue and a name, where these are given, that the asker may know of. They are
    by queue, or under None if all queues count. None if the state does not know them all."""
    if queue is None and name is None and limit is None:
        return {None: state.counters.states}
    names = state.names
    if names is None or names.counted_to is not None or NO_QUEUE in names.rests:
        return None
    if queue is None and limit is None:
        rows = filter(None, map(methodcaller("get", name), names.rows.values()))
        return None if names.rests else {None: _sum([row.states for row in rows])}
    found: dict[str | None, Counts] = {}
    for one in _queues(names, limit) if queue is None else [queue]:
        counts = _of_queue(names, one, name) if covers(limit, one) else _sum([])
        if counts is None:
            return None
        found[one] = counts
    return found


def queues_with_tasks(state: State, limit: Limit) -> list[str] | None:
    """The queues that the asker may know of, also deleted ones whose tasks are still kept. None if
    the state does not know them all."""
    names = state.names
    if names is None or names.counted_to is not None or NO_QUEUE in names.rests:
        return None
    return _queues(names, limit)


def _queues(names: TaskNames, limit: Limit | None) -> list[str]:
    alike = filter(methodcaller("startswith", prefix_of(limit)), names.rows.keys() | names.rests)
    return sorted(queue for queue in alike if covers(limit, queue))


def _of_queue(names: TaskNames, queue: str, name: str | None) -> Counts | None:
    rows, rest = names.rows.get(queue, {}), names.rests.get(queue)
    if name is None:
        return _sum([row.states for row in (*rows.values(), rest) if row is not None])
    if name in rows:
        return rows[name].states
    return _sum([]) if rest is None else None


def _sum(counts: Iterable[Counts]) -> Counts:
    return list(map(sum, zip([0] * (EXPIRED + 1), *counts, strict=True)))
