"""Decides when a process pool that starts its processes on demand should grow or shrink.

A worker claims tasks only for processes that are ready, so that a slow process start does not use
up a task's time limit. The pool must therefore grow before the next task arrives.
"""

from collections.abc import Sequence

from taskq.worker.executors.pool.pool_process import PoolProcess

# A process may exit after it has been idle for this long.
IDLE_SECS = 60.0
# It must also have been idle this many times as long as it took to start. This keeps the pool from
# repeating slow starts too often.
IDLE_TIMES_START = 20
# This many idle processes always stay. If only one stayed, the next task would make all processes
# busy, and the pool would grow again.
IDLE_KEPT_COUNT = 2
# How often the pool looks for processes that it does not need.
CHECK_SECS = 1.0


def needed_count(ready: Sequence[PoolProcess]) -> int:
    """Returns the desired pool size, which doubles whenever all ready processes are busy."""
    if all(process.assigned for process in ready):
        return 2 * len(ready)
    return len(ready)


def unneeded_extra(ready: Sequence[PoolProcess], size: int, now: float) -> list[PoolProcess]:
    """Returns the processes beyond the pool's regular `size` that have long been idle."""
    return [process for process in ready[size:] if _has_long_been_idle(process, now)]


def unneeded(ready: Sequence[PoolProcess], now: float) -> list[PoolProcess]:
    """Returns the processes that should exit.

    The idle processes at the front of `ready` stay, because new tasks go to them first.
    """
    idle = [process for process in ready if not process.assigned]
    return [process for process in idle[IDLE_KEPT_COUNT:] if _has_long_been_idle(process, now)]


def _has_long_been_idle(process: PoolProcess, now: float) -> bool:
    idle_secs_max = max(IDLE_SECS, IDLE_TIMES_START * process.start_secs)
    return not process.assigned and now - process.since >= idle_secs_max
