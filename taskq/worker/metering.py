"""Limits how many metered tasks a worker prefetches.

A task is metered if it has a lane (a tenant's share of a queue) or a named limit, such as a rate.
The cluster counts such a task as started when it is claimed. If the task then waited in the worker,
it could exceed its rate, start while its limit is paused, or take another tenant's turn.

So metered tasks are prefetched only while they finish faster than a request to the cluster. The
number that may be prefetched is called the window. Each prefetched task has a start deadline, which
counts from its arrival at the socket. If a task misses its deadline, the worker returns all waiting
tasks, and the cluster no longer counts them as started. The period between two such returns is
called a round.

Older clusters (below feature level 4) do not support these returns. A claim cannot exclude metered
tasks, so with such a cluster, a worker that expects them prefetches nothing.
"""

from __future__ import annotations

import math
import time
from collections import deque

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.worker_session import is_metered
from taskq.results import ClaimedTask
from taskq.worker.executors.executor import Deadline
from taskq.worker.executors.pace import AHEAD_MAX, Pace

# A worker expects more metered tasks for this long after the last one.
MEMORY_SECS = 600.0
# How long a metered task may wait in a worker. With 25 ms, the pauses of a busy machine cause a
# third of all tasks to be returned, which halves the throughput.
METERED_WAIT_SECS = 0.1
# Unmetered tasks may wait longer, because they can only delay a lane's turn.
PLAIN_WAIT_SECS = 0.2
# A tick records that the event loop is running. This is the interval while metered tasks arrive.
TICK_SECS = 0.005
# The interval between ticks at all other times.
IDLE_TICK_SECS = 0.05
# The window grows while the average run time is below this value. A lane is also charged for the
# time that its tasks wait in the worker, so prefetching longer tasks would distort its share.
SHORT_SECS = 0.001
WINDOW_MAX = 256
# The number of short runs that open the window. The same number of consecutive unmetered tasks
# restores normal prefetching.
STREAK = 64
# The change to the window for a task that has ended promptly, and for one that has ended late.
_PROMPT_STEP = 1
_LATE_STEP = -0.5


class Metering:
    """Adjusts `pace.ahead_max`, the prefetch limit. It does not affect a fixed `prefetch`.

    `expected` says whether the app defines metered tasks for the worker's queues.
    """

    def __init__(self, pace: Pace, *, expected: bool) -> None:
        # Whether metered tasks may arrive.
        self.is_expected = expected and not pace.is_fixed
        # Whether the cluster supports `ReturnTasks`.
        self.can_return = False
        self._round = 1
        self._pace = pace
        # The time until which metered tasks are expected.
        self._expected_until = math.inf if self.is_expected else -math.inf
        # A window of zero or less allows no prefetching.
        self._window: float = -STREAK
        # The number of unmetered tasks since the last metered task.
        self._plain_count = STREAK
        # The time by which each task of this round should end, by lease token. A later end means
        # that the window is too large.
        self._prompt_until: dict[int, float] = {}
        # The times of the last two ticks. The loop has read its sockets between them, so a reply
        # that is processed now must have arrived after the older tick.
        self._ticks: deque[float] = deque(maxlen=2)
        self._is_idle = False  # whether the ticks are too far apart to measure short waits
        self._metered_at = -math.inf  # when the last metered task arrived
        self._has_run = True  # whether a run has ended in this round
        self._update_prefetch_limit()

    async def keep_time(self) -> None:
        """Records ticks until cancelled, so that a stall of the process or loop can be detected."""
        while True:
            now = time.monotonic()
            self._ticks.append(now)
            if now < self._metered_at + PLAIN_WAIT_SECS:
                await real_sleep_async(TICK_SECS)
                self._is_idle = False
            else:
                self._is_idle = True
                await real_sleep_async(IDLE_TICK_SECS)

    def delayed(self) -> None:
        """Records that the next tasks to arrive may have been claimed long ago."""
        self._ticks.appendleft(-math.inf)  # `deadline` takes the older tick as their arrival time

    def claimed(self, tasks: list[ClaimedTask]) -> None:
        """Updates the prefetch limit for newly claimed tasks."""
        now = time.monotonic()
        self._plain_count += len(tasks)
        if any(map(is_metered, tasks)) and not self._pace.is_fixed:
            self._expected_until = max(self._expected_until, now + MEMORY_SECS)
            self._plain_count = 0
            self._metered_at = now
            if self._is_idle:
                self.close_window()
        self.is_expected = now < self._expected_until
        self._update_prefetch_limit()

    def deadline(self, task: ClaimedTask) -> Deadline | None:
        """Assigns and returns a task's start deadline. Returns None if the task needs none."""
        if not (self.is_expected and self.can_return):
            return None
        now = time.monotonic()
        if is_metered(task):
            wait_secs = METERED_WAIT_SECS
            arrived = self._ticks[0] if self._ticks else now
        else:
            wait_secs = PLAIN_WAIT_SECS
            arrived = now
        # Requiring `_has_run` lets a worker make progress even if it stalls at every claim.
        may_be_stale = now >= arrived + PLAIN_WAIT_SECS and self._has_run
        if not (self._pace.ahead_max or may_be_stale):
            return None  # nothing is prefetched, so the task has a free slot
        self._prompt_until[task.token] = now + wait_secs / 2
        return self._round, arrived + wait_secs

    def is_of_round(self, token: int) -> bool:
        """Returns whether a task was given a deadline in the current round."""
        return token in self._prompt_until

    def ended(self, token: int, secs: float) -> None:
        """Adjusts the window after a task has run for `secs`, which is 0 if it never started."""
        prompt_until = self._prompt_until.pop(token, math.inf)
        if secs > 0:
            self._has_run = True
        if secs and self.is_expected:
            step = _PROMPT_STEP if time.monotonic() < prompt_until else _LATE_STEP
            step -= secs / SHORT_SECS
            self._window = max(-STREAK, min(self._window + step, WINDOW_MAX))

    def end_round(self) -> None:
        """Starts a new round. Call it before all waiting tasks are returned."""
        self._round += 1
        self._has_run = False
        self._prompt_until.clear()
        self.close_window()

    def close_window(self) -> None:
        """Stops prefetching until short runs have opened the window again."""
        self._window = min(self._window, 0)
        self._plain_count = 0
        self._update_prefetch_limit()

    def _update_prefetch_limit(self) -> None:
        """Sets the prefetch limit from the current state."""
        if self.is_expected and not self.can_return:
            self._pace.ahead_max = 0
        elif self.is_expected and self._plain_count < STREAK:
            self._pace.ahead_max = max(0, int(self._window))
        else:
            self._pace.ahead_max = AHEAD_MAX
