"""How far back the cluster still knows every task that has ended.

A sender that repeats an old submit needs this: an id that the cluster does not know was either
never submitted, or belongs to a task that has been removed.
"""

from __future__ import annotations

from typing import Final

from taskq.limits import MIB
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER, SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.rules.removal import small_dead_size, small_finished_size

# Retention by bytes stops as soon as the rest fits, so it frees at most one task's size too much.
# With this many bytes free, it has not been at work.
_FREE_SIZE_MIN: Final = 64 * MIB


def kept_since_wall_ms(state: State) -> int:
    """A wall time such that all tasks which ended later are still kept. It may differ between
    nodes, so it is for answers only."""
    settings = state.settings
    finished_free = settings.retention_size_max - small_finished_size(state)
    dead_free = settings.dead_size_max - small_dead_size(state)
    return max(
        _kept_since(state, _oldest_finished(state), settings.retention_ms, finished_free),
        _kept_since(state, _oldest_dead(state), settings.dead_retention_ms, dead_free),
        state.removed_ended_wall,
        state.large.totals.evicted_wall,
        1,  # 0 stands for "unknown"
    )


def _kept_since(state: State, oldest_id: bytes | None, retention_ms: int, free_size: int) -> int:
    """The same for one kind of ended tasks. Retention removes them in the order of their ends."""
    since = state.wall
    if free_size >= _FREE_SIZE_MIN or not state.counters.removed:
        since -= retention_ms
    # Tasks do not age while the cluster is down, so the oldest can be from before that time.
    oldest = None if oldest_id is None else state.tasks.load(oldest_id)
    if oldest is not None:
        since = min(since, oldest.ended_wall)
    return since


def _oldest_finished(state: State) -> bytes | None:
    if state.finished.next() == NEVER:
        return None
    return state.finished.upcoming(1)[0]


def _oldest_dead(state: State) -> bytes | None:
    died = state.indices[keys.DEAD].next()
    if died >= SPARED:
        return None
    key, _ = state.view.scan(keys.DEAD, keys.DEAD + keys.u64(died), 1)[0]
    return key[-ID_SIZE:]
