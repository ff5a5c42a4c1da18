"""Computes how far back the cluster's history of ended tasks is complete.

A client needs this before it repeats an old submit. If the cluster does not know the id, the task
was either never submitted, or has ended and been deleted by retention.
"""

from typing import Final

from taskq.limits import MIB
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER, SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.rules.removal import small_dead_size, small_finished_size

# When tasks exceed their size limit, retention deletes only as many as necessary. That leaves at
# most one task's size free. If this many bytes are free, we conclude that no task was deleted
# because of the size limit.
_FREE_SIZE_MIN: Final = 64 * MIB


def kept_since_wall_ms(state: State) -> int:
    """Returns a wall time such that all tasks that ended later are still stored.

    The result may differ between nodes, so it must never affect the replicated state.
    """
    settings = state.settings
    # Large tasks have separate size limits, and are covered by `evicted_wall` below.
    finished_free = settings.retention_size_max - small_finished_size(state)
    dead_free = settings.dead_size_max - small_dead_size(state)
    return max(
        _kept_since(state, _oldest_finished(state), settings.retention_ms, finished_free),
        _kept_since(state, _oldest_dead(state), settings.dead_retention_ms, dead_free),
        # The latest end time of any task that this node has deleted since it started.
        state.removed_ended_wall,
        state.large.totals.evicted_wall,
        1,  # never return 0, which clients read as "unknown"
    )


def _kept_since(state: State, oldest_id: bytes | None, retention_ms: int, free_size: int) -> int:
    """Returns the start of the complete history for either finished or dead tasks.

    `oldest_id` is the oldest stored task of that kind, and `free_size` is the unused part of the
    size limit.
    """
    since = state.wall
    if free_size >= _FREE_SIZE_MIN or not state.counters.removed:
        # The size limit has not forced any deletion, so the whole retention period is stored.
        since -= retention_ms
    # Tasks do not age while the cluster is down, so the oldest task may have ended even earlier.
    oldest = None if oldest_id is None else state.tasks.load(oldest_id)
    if oldest is not None:
        since = min(since, oldest.ended_wall)
    return since


def _oldest_finished(state: State) -> bytes | None:
    """Returns the id of the oldest completed, cancelled or expired task, or None."""
    if state.finished.next() == NEVER:
        return None
    return state.finished.upcoming(1)[0]


def _oldest_dead(state: State) -> bytes | None:
    """Returns the id of the oldest dead task that retention may delete, or None."""
    died = state.indices[keys.DEAD].next()
    # Tasks that retention must keep have the large offset `SPARED` added to their time.
    if died >= SPARED:
        return None
    key, _ = state.view.scan(keys.DEAD, keys.DEAD + keys.u64(died), 1)[0]
    return key[-ID_SIZE:]
