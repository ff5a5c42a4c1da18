"""Keeps a worker from claiming tasks with a lane or limits ahead.

The cluster counts a claim as the start of a run, and charges a lane until the outcome. If such
tasks waited in a worker, they could start in a burst above their rate, or while their limit is
closed, or before the task of a tenant whose turn it is. A claim cannot choose its tasks, so then
nothing is claimed ahead.
"""

from __future__ import annotations

import math

from taskq.limits import LANE_HEADER, LIMITS_HEADER
from taskq.results import ClaimedTask
from taskq.worker.executors.pace import Pace

# A worker expects more such tasks for so long after the last one. Long, because a surprise costs:
# a task that is given back has used a start of its rate.
MEMORY_SECS = 600.0


class Metering:
    """Restrains `pace`. `expected`: the app defines such tasks for the worker's queues. A worker
    with a fixed `prefetch` is left alone."""

    def __init__(self, pace: Pace, *, expected: bool) -> None:
        self._pace = pace
        self._until = math.inf if expected else -math.inf
        pace.is_metered = expected

    def must_start(self, task: ClaimedTask, now: float) -> bool:
        """Takes note of a claimed task. True if it must start now or be given back."""
        metered = LANE_HEADER in task.headers or LIMITS_HEADER in task.headers
        if metered:
            self._until = max(self._until, now + MEMORY_SECS)
        self._pace.is_metered = now < self._until
        return metered and not self._pace.is_fixed
