"""Computes the two timestamps that the leader puts on each log entry.

*Cluster time* (`elapsed_ms`) measures durations such as leases, and never goes back. It follows the
leader's monotonic clock, but advances by at most 500 ms per call of `advance`. So no lease expires
merely because a machine was suspended.

*Wall time* (`wall_ms`) is the cluster's date and time. It also advances with the monotonic clock,
and is corrected towards the time that a majority of the members' system clocks have reached. If
those clocks jump, it is unknown whether they were right before the jump or after it. The correction
therefore depends on how they differ from wall time (see `chaos/models/wall_time.py`):

- If the clocks are far behind, wall time goes back immediately. This is the safe choice, because a
  scheduled task can still run late, but an early run cannot be undone. The entry that raises a
  cluster from feature level 1 keeps the later time, because that level asserts that wall time never
  goes back.
- If the clocks are far ahead, wall time follows once they have been stable for `HOLD_MS`.
- If the difference is small, wall time runs up to 10% faster or slower, without overtaking the
  clocks.

As an exception, a new leader immediately catches up with clocks that are up to `RESTART_MS` ahead.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

import structlog

# The most that cluster time advances in one step.
ROUND_MAX_MS = 500
# A small difference is corrected by 1 ms for every `SLEW` ms that pass.
SLEW = 10
# A difference up to this size counts as small. It is corrected within a minute.
NEAR_MS = 5_000
# A new leader corrects up to this much immediately. Wall time stands still while all nodes are
# down, so it is behind after a restart of the whole cluster.
RESTART_MS = 60_000
# How long clocks that have jumped forward must be stable before wall time follows. This must be
# short enough for schedules to follow a corrected clock within a minute.
HOLD_MS = 30_000

_JUMP = (
    "the members' clocks are far ahead of the cluster's wall time. Tasks scheduled for a date wait"
    " until the clocks have been stable for a while. Check the clocks"
)
_GAP = (
    "by the members' clocks, the last entry of the log is old. Tasks scheduled for a date wait"
    " until the clocks have been stable for a while"
)

log = structlog.get_logger(__name__)


@dataclass
class Jump:
    """A forward jump of most members' clocks, which wall time has not followed yet."""

    by_ms: float  # how far the clocks are ahead of wall time
    held_ms: float = 0.0  # how long they have been stable since the jump
    # Whether the difference existed at the election. The cluster may then simply have been down.
    is_gap: bool = False


class ClusterClock:
    """Provides the timestamps for the next log entry.

    `monotonic` and `wall` return this machine's monotonic time and system time, in seconds.
    """

    def __init__(self, monotonic: Callable[[], float], wall: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._wall = wall
        self._last = monotonic()  # the monotonic time of the last `advance`
        self._elapsed = 0.0  # cluster time, in ms
        self._wall_ms = 0.0
        # The highest wall time so far. Entries get this time if wall time must not go back.
        self._latest_ms = 0.0
        # Whether the cluster's feature level lets the log's wall time go back.
        self.may_go_back = False
        # Whether this node stamps entries. Only then does it follow the members' clocks.
        self._leads = False
        # The time that has passed since `_wall_ms` was last updated.
        self._passed_ms = 0.0
        # True right after an election, or after the machine was suspended. The next correction may
        # then be as large as `RESTART_MS`.
        self._has_just_resumed = False
        # Whether this leader has compared wall time with the members' clocks since its election.
        self._compared = False
        # The cluster time of the newest applied entry.
        self._applied_elapsed_ms = -1
        # The monotonic time at which this node applied that entry.
        self._applied_at = 0.0
        self.jump: Jump | None = None
        # Takes this node's system time, and returns the time that a majority of the members'
        # clocks have reached. Both are in ms. The result is -inf if too few clocks are known. A
        # leader replaces this function (see `leading.py`).
        self.reached: Callable[[float], float] = _own_time

    @property
    def elapsed_ms(self) -> int:
        """Cluster time as of the last `advance`."""
        return int(self._elapsed)

    @property
    def wall_ms(self) -> int:
        """The log's wall time as of the last `advance`."""
        return int(self._wall_ms if self.may_go_back else self._latest_ms)

    def own_wall_ms(self) -> int:
        """Returns this machine's system time."""
        return max(int(self._wall() * 1000), 0)

    def applied(self, elapsed_ms: int) -> None:
        """Records the cluster time of the newest applied entry."""
        if elapsed_ms != self._applied_elapsed_ms:
            self._applied_elapsed_ms = elapsed_ms
            self._applied_at = self._last

    def lead(self, elapsed_ms: int, wall_ms: int) -> None:
        """Sets provisional timestamps, because this node was elected.

        The node starts following the members' clocks only later, when it has applied its whole log
        and calls `resume`.
        """
        self._last = self._monotonic()
        self._elapsed = float(elapsed_ms)
        self._wall_ms = float(wall_ms)
        self._latest_ms = float(wall_ms)
        self._leads = False

    def resume(self, elapsed_ms: int, wall_ms: int) -> None:
        """Continues from the timestamps of the last entry, once the new leader has applied it.

        The time since that entry is added to wall time. The larger of two estimates is used:

        - The time that this node has measured since it applied the entry.
        - How far cluster time is beyond the entry's. The previous leader's heartbeats have kept
          reporting cluster time after that entry.
        """
        measured_ms = 0.0
        if self._applied_elapsed_ms == elapsed_ms:
            measured_ms = (self._last - self._applied_at) * 1000
        self._passed_ms = max(measured_ms, self._elapsed - elapsed_ms, 0.0)
        self._elapsed = max(self._elapsed, float(elapsed_ms))
        self._wall_ms = float(wall_ms)
        self._latest_ms = float(wall_ms)
        self._leads = True
        self._has_just_resumed = True
        self._compared = False
        self.jump = None
        self._follow(0.0)

    def ends(self) -> None:
        """Stops following the members' clocks, because this node is no longer the leader."""
        self._leads = False
        self.jump = None

    def advance(self) -> None:
        """Advances cluster time to the present. A leader also advances wall time."""
        now = self._monotonic()
        passed_ms = max(now - self._last, 0.0) * 1000
        self._last = now
        step_ms = min(passed_ms, ROUND_MAX_MS)
        self._elapsed += step_ms
        if self._leads:
            self._passed_ms += passed_ms
            # A gap longer than `ROUND_MAX_MS` is treated as a suspension of the machine.
            self._has_just_resumed = self._has_just_resumed or passed_ms > ROUND_MAX_MS
            self._follow(step_ms)

    def _correction_max_ms(self, step_ms: float) -> float:
        """Returns the largest correction that wall time may get in a step of `step_ms`."""
        if not self._latest_ms:
            return inf  # a new cluster has no wall time yet, so it adopts the clocks' time
        return RESTART_MS if self._has_just_resumed else step_ms / SLEW

    def _follow(self, step_ms: float) -> None:
        """Advances and corrects wall time, after cluster time has advanced by `step_ms`."""
        majority_ms = self.reached(self._wall() * 1000)
        if majority_ms == -inf:
            return  # too few clocks are known
        correction_max_ms = self._correction_max_ms(step_ms)
        new_wall_ms = self._wall_ms + self._passed_ms
        self._passed_ms = 0.0
        self._has_just_resumed = False
        is_first = not self._compared
        self._compared = True
        clocks_ahead_ms = majority_ms - new_wall_ms
        if clocks_ahead_ms < -NEAR_MS:
            self._go_back(majority_ms, -clocks_ahead_ms)
        elif clocks_ahead_ms <= max(NEAR_MS, correction_max_ms):
            self.jump = None
            # Move towards the clocks, by at most `correction_max_ms` in either direction.
            new_wall_ms += max(min(clocks_ahead_ms, correction_max_ms), -correction_max_ms)
            # A small correction neither overtakes the clocks nor moves wall time back.
            self._wall_ms = max(self._wall_ms, min(new_wall_ms, majority_ms))
        else:
            self._wall_ms = new_wall_ms
            self._hold(clocks_ahead_ms, step_ms, is_first)
        self._latest_ms = max(self._latest_ms, self._wall_ms)

    def _go_back(self, majority_ms: float, by_ms: float) -> None:
        """Sets wall time back to the members' clocks, which are far behind it."""
        self.jump = None
        before_ms = self._wall_ms
        self._wall_ms = majority_ms
        if before_ms - majority_ms < NEAR_MS - ROUND_MAX_MS:
            # Wall time was near the clocks before this step, so the step itself was long: this
            # leader was suspended. Its readings of the clocks are merely old, so it does not warn.
            return
        log.warning(
            "the cluster's wall time was ahead of the members' clocks and was set back. Tasks"
            " scheduled for a date follow the clocks again",
            by_secs=round(by_ms / 1000),
        )

    def _hold(self, clocks_ahead_ms: float, step_ms: float, is_first: bool) -> None:
        """Tracks clocks that are far ahead, and follows them once they have been stable.

        `is_first` is true for this leader's first comparison with the clocks.
        """
        if self.jump is None or abs(clocks_ahead_ms - self.jump.by_ms) > NEAR_MS:
            # The clocks have just jumped, or have jumped again, so the waiting period starts now.
            self.jump = Jump(clocks_ahead_ms, is_gap=is_first)
            write_log = log.info if is_first else log.warning
            text = _GAP if is_first else _JUMP
            write_log(text, ahead_secs=round(clocks_ahead_ms / 1000), wait_secs=HOLD_MS // 1000)
            return
        self.jump.held_ms += step_ms
        if self.jump.held_ms >= HOLD_MS:
            write_log = log.info if self.jump.is_gap else log.warning
            self.jump = None
            self._wall_ms += clocks_ahead_ms
            write_log(
                "the clocks are stable: the cluster's wall time follows them again",
                ahead_secs=round(clocks_ahead_ms / 1000),
            )


def _own_time(wall_ms: float) -> float:
    """Returns this node's time unchanged. This is the default for `ClusterClock.reached`."""
    return wall_ms
