"""Finds out whether a run waits for a task that can only end after a waiting run has given up.

    a run is stuck             if a task that it waits for is
    a waiting task is stuck    if the run before it with its unique key is, or one of its rooms
    a room (lane or limit)     if stuck runs alone fill it

Everything counts as stuck at first. What is left after all that can go on was taken away waits in
a circle, or for one. For questions only.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator
from typing import NamedTuple

from taskq.machine.flow.limit import RunLimit
from taskq.machine.flow.line import Lane
from taskq.machine.flow.memory import Flow
from taskq.machine.flow.submits.unique import holder_before
from taskq.machine.live.state import State
from taskq.machine.store.task import COMPLETED, LEASED, Task

# Tasks that one question looks at. A greater deadlock is not found.
SEEN_COUNT_MAX = 2_000


class _Need(NamedTuple):
    """A task or room is stuck if at least `least` of the `others` are."""

    least: int
    others: list[Hashable]


def deadlocked(state: State, tasks: list[Task]) -> set[bytes]:
    """The ids of those tasks that a run waits for, and that are stuck."""
    needs: dict[Hashable, _Need] = {}
    awaited = [task.id for task in tasks if task.id in state.memory(Flow).waits.for_task]
    for task_id in awaited:
        _follow(state, needs, task_id)
    stuck = _stuck_among(needs)
    return {task_id for task_id in awaited if task_id in stuck}


def _follow(state: State, needs: dict[Hashable, _Need], first: bytes) -> None:
    """Adds the need of a task, and of all that it depends on."""
    ids = [first]
    while ids and len(needs) < SEEN_COUNT_MAX:
        task_id = ids.pop()
        task = None if task_id in needs else state.tasks.load(task_id)
        if task is None or task.state >= COMPLETED:
            continue
        if task.state == LEASED:
            tasks, rooms = list(state.memory(Flow).waits.of_run.get(task.token, ())), {}
        else:
            tasks = list(filter(None, [holder_before(state, task)]))
            rooms = dict(_full_rooms(state, task))
        needs[task_id] = _Need(1, [*tasks, *rooms])
        ids += tasks
        for (room, size), tokens in rooms.items():
            if (room, size) not in needs:
                runs = [state.leases.by_token[token].task_id for token in tokens]
                needs[room, size] = _Need(size, [*runs])
                ids += runs


def _full_rooms(state: State, task: Task) -> Iterator[tuple[tuple[Hashable, int], set[int]]]:
    """Those of its lane and limits that waiting runs fill: each with its size, and these runs."""
    if task.line:
        line = state.memory(Flow).lines[task.line]
        sizes: list[tuple[Lane | RunLimit, int]] = [(line.lane, line.concurrency)]
        sizes += [(limit, limit.concurrency) for limit in line.kind.limits]
        for room, size in sizes:
            if 0 < size <= len(room.waiting_runs) <= SEEN_COUNT_MAX:
                yield (room, size), room.waiting_runs


def _stuck_among(needs: dict[Hashable, _Need]) -> set[Hashable]:
    users: dict[Hashable, list[Hashable]] = defaultdict(list)
    for one, need in needs.items():
        for other in need.others:
            users[other].append(one)
    spare = {one: len(need.others) - need.least for one, need in needs.items()}
    free = [one for one in users if spare.get(one, -1) < 0]
    while free:
        for user in users[free.pop()]:
            spare[user] -= 1
            if spare[user] == -1:
                free.append(user)
    return {one for one, count in spare.items() if count >= 0}
