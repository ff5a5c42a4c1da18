"""Estimates how long tasks take, and decides how many a worker should prefetch.

With short tasks, a worker must prefetch, or it spends most of its time waiting for the cluster.
With long tasks, it must not prefetch, because other workers may be free.

The estimates are cautious: one long run raises them at once, but short runs lower them gradually.
This module reads no clock. The caller measures all times, in seconds.
"""

# The worker prefetches only as many tasks as it expects to start within this time.
HORIZON_SECS = 0.05
# Prefetching more tasks than this does not make a worker faster (measured with no-op tasks).
AHEAD_MAX = 512
# The minimum time that a run is assumed to take, including overhead.
FLOOR_SECS = 20e-6
# The estimates are cleared when there are this many task names. Some workers accept tasks of any
# name, so the number of estimates could otherwise grow without limit.
NAMES_MAX = 1_000
# A shorter run lowers an estimate by this fraction of the difference.
_DECAY = 0.2


class Pace:
    """The estimates for a worker with `concurrency` slots, each of which runs one task at a time.

    If `prefetch` is set, the worker prefetches that many tasks regardless of the estimates.
    """

    def __init__(self, concurrency: int, prefetch: int | None) -> None:
        self._concurrency = concurrency
        self._prefetch = prefetch
        self._by_name: dict[str, float] = {}  # the estimated seconds for each task name
        # The estimated seconds for tasks of any name. Infinity means that no task has ended yet.
        self._typical = float("inf")
        # The prefetch limit. `Metering` lowers it for tasks that must start soon after their claim.
        self.ahead_max = AHEAD_MAX
        # Whether prefetching is allowed at all, even with a fixed `prefetch`. It is turned off
        # while all running tasks are waiting for other tasks.
        self.may_claim_ahead = True
        # Whether tasks with `at_most_once` may arrive. This also turns off all prefetching.
        self.expects_at_most_once = False

    def ended(self, name: str, secs: float) -> None:
        """Records that a task with this name took `secs` seconds."""
        secs = max(secs, FLOOR_SECS)
        estimate = self._by_name.get(name)
        if estimate is None and len(self._by_name) >= NAMES_MAX:
            self._by_name.clear()
        self._by_name[name] = _updated_estimate(estimate, secs)
        typical = None if self._typical == float("inf") else self._typical
        self._typical = _updated_estimate(typical, secs)

    def expect(self, name: str) -> float:
        """Returns the estimated seconds for a task name, or infinity if there is no estimate."""
        return self._by_name.get(name, float("inf"))

    def claimable(self, held: int, silent_secs: float, missing: int = 0) -> int:
        """Returns how many more tasks the worker may claim.

        - `held`: the number of claimed tasks that have not ended.
        - `silent_secs`: the time since a task last started or ended. If all slots have been busy
          for longer than `HORIZON_SECS`, nothing is prefetched.
        - `missing`: the number of slots that currently have no process.
        """
        slots = self._concurrency - missing
        stalled = held >= slots and silent_secs > HORIZON_SECS
        if self.expects_at_most_once or not self.may_claim_ahead:
            ahead = 0
        elif self._prefetch is not None:
            ahead = self._prefetch
        elif stalled:
            ahead = 0
        else:
            ahead = min(self.ahead_max, int(slots * HORIZON_SECS / self._typical))
        return max(0, slots + ahead - held)

    @property
    def is_fixed(self) -> bool:
        """Whether `prefetch` was set. If so, prefetched tasks may wait without a timeout."""
        return self._prefetch is not None


def _updated_estimate(estimate: float | None, secs: float) -> float:
    if estimate is None or secs >= estimate:
        return secs
    return estimate + _DECAY * (secs - estimate)
