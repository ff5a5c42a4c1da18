"""The time by which finished and dead tasks grow old: the order of their keys, and retention.

    feature level 1   the log's wall time
    from level 2 on   cluster time, counted on from the wall time at which the level was raised

So nothing is dropped because clocks were wrong. A time in which no node ran makes nothing older.
Both are of one scale and never go back, so keys that were written at level 1 keep their place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq.machine.records import keys
from taskq.machine.store.task import Task

if TYPE_CHECKING:
    from taskq.machine.live.state import State


def age_time(state: State, elapsed: int, wall: int) -> int:
    """The time by which tasks grow old, at a moment that both clocks tell."""
    return wall if state.age_offset is None else elapsed + state.age_offset


def now(state: State) -> int:
    """The same at the entry that is being applied."""
    return age_time(state, state.elapsed, state.wall)


def died_at(state: State, task: Task) -> int:
    """The time in a dead task's key."""
    since_level_2 = age_time(state, task.ended_ms, task.ended_wall)
    if state.view.get(keys.DEAD + keys.u64(since_level_2) + task.id) is not None:
        return since_level_2
    return task.ended_wall  # it died at level 1
