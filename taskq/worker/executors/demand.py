"""How many processes a pool needs if it starts them on demand.

Tasks are claimed only for processes that are ready, so that no task waits for a start hook while
its time limit runs. The pool must therefore grow before the next task arrives.
"""

from __future__ import annotations

from collections.abc import Sequence

from taskq.worker.executors.pool_process import PoolProcess

# A process is not needed after it has been idle for this many seconds, and for this many times
# as long as its start took. So a pool spends little of its time in slow start hooks.
IDLE_SECS = 60.0
IDLE_TIMES_START = 20
# This many idle processes always stay. With only one, the next task would make the pool grow.
IDLE_KEPT_COUNT = 2
# How often the pool looks for processes that it does not need.
CHECK_SECS = 1.0


def needed_count(ready: Sequence[PoolProcess]) -> int:
    """Twice as many processes as are ready if all of them are busy; otherwise as many."""
    if all(process.line for process in ready):
        return 2 * len(ready)
    return len(ready)


def unneeded_extra(ready: Sequence[PoolProcess], size: int, now: float) -> list[PoolProcess]:
    """The processes that should exit because they were started for extra slots."""
    return [process for process in ready[size:] if _has_long_been_idle(process, now)]


def unneeded(ready: Sequence[PoolProcess], now: float) -> list[PoolProcess]:
    """The processes that should exit. Tasks go to the first idle process, so the last ones do."""
    idle = [process for process in ready if not process.line]
    return [process for process in idle[IDLE_KEPT_COUNT:] if _has_long_been_idle(process, now)]


def _has_long_been_idle(process: PoolProcess, now: float) -> bool:
    idle_secs_max = max(IDLE_SECS, IDLE_TIMES_START * process.start_secs)
    return not process.line and now - process.since >= idle_secs_max
