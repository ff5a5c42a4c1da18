"""The two times that the leader stamps on entries. It reads the clocks that it is given.

Cluster time (`elapsed_ms`) advances by the leader's monotonic clock, at most 500 ms per driver
round. So no lease ends because a machine was suspended. Cluster time never goes back.

Wall time (`wall_ms`) advances by the monotonic clock, too, and follows the clocks of a majority of
the members. If all clocks jump, nothing shows whether they were right before the jump or are right
after it (`chaos/models/wall_time.py`). So:

- Wall time never passes what a majority of the clocks show. If they show much less, it goes back to
  them at once: a task that waits too long can still be run, but one that ran early cannot be
  undone. At feature level 1 it stops instead, because nodes of that level assert that it never goes
  back.
- If the clocks show much more, wall time follows when they have run evenly for `HOLD_MS`.
- A small difference is made up by at most a tenth, or at once by a new leader.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

import structlog

ROUND_MAX_MS = 500
# One part in ten: how fast a small difference is made up.
SLEW = 10
# Clocks that differ by less have not jumped. A tenth makes up for it within a minute.
NEAR_MS = 5_000
# A new leader makes up for this much at once: no node counted time while all nodes were down.
RESTART_MS = 60_000
# How long clocks that have jumped forward must run evenly before they are followed. Schedules have
# to follow a corrected clock within a minute.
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
    """The clocks of most members have jumped ahead of the log's wall time by `by_ms`, and have run
    evenly since then for `held_ms`."""

    by_ms: float
    held_ms: float = 0.0
    # It was there at the election: perhaps no node has counted the time since the last entry.
    is_gap: bool = False


class ClusterClock:
    """The times of the next entry. `monotonic()` and `wall()` give seconds."""

    def __init__(self, monotonic: Callable[[], float], wall: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._wall = wall
        self._last = monotonic()
        self._elapsed = 0.0
        self._wall_ms = 0.0
        # The latest wall time so far: below it only where `may_go_back`.
        self._latest_ms = 0.0
        # Whether the cluster's feature level lets the log's wall time go back.
        self.may_go_back = False
        # Whether this node stamps entries. Only then does it follow the members' clocks.
        self._leads = False
        # Time since `_wall_ms` was last compared with them, ms.
        self._passed_ms = 0.0
        # Whether a new leader has yet to compare it.
        self._new = False
        self._compared = False  # whether it has compared it since its election
        # The newest applied entry: its cluster time, and when it was applied here, in seconds.
        self._applied = (-1, 0.0)
        # Clocks that are not believed yet.
        self.jump: Jump | None = None
        # Takes this node's wall time, returns the time that a majority of all clocks have reached.
        # In ms. `Leading` sets it.
        self.reached: Callable[[float], float] = _own

    @property
    def elapsed_ms(self) -> int:
        """Cluster time as of the last `advance`."""
        return int(self._elapsed)

    @property
    def wall_ms(self) -> int:
        """The log's wall time as of the last `advance`."""
        return int(self._wall_ms if self.may_go_back else self._latest_ms)

    @property
    def ahead_ms(self) -> int:
        """How far the log's wall time is ahead of the members' clocks and cannot go back, because
        the feature level is 1. Less than `NEAR_MS` is 0."""
        ahead = int(self._latest_ms - self._wall_ms)
        return ahead if ahead > NEAR_MS and not self.may_go_back else 0

    def own_wall_ms(self) -> int:
        """This machine's own clock."""
        return max(int(self._wall() * 1000), 0)

    def applied(self, elapsed_ms: int) -> None:
        """Once per driver round: the cluster time of the newest applied entry."""
        if elapsed_ms != self._applied[0]:
            self._applied = elapsed_ms, self._last

    def lead(self, elapsed_ms: int, wall_ms: int) -> None:
        """This node was elected. The time that it counted before is discarded, and these stamps are
        used until all of its log is applied. `goes_on` then tells the last stamps."""
        self._last = self._monotonic()
        self._elapsed = float(elapsed_ms)
        self._wall_ms = self._latest_ms = float(wall_ms)
        self._leads = False

    def goes_on(self, elapsed_ms: int, wall_ms: int) -> None:
        """The new leader has applied its whole log. These are the last stamps in it. The time since
        then is what this node counted, or what it heard from the last leader."""
        applied_ms, applied_at = self._applied
        since = (self._last - applied_at) * 1000 if applied_ms == elapsed_ms else 0.0
        self._passed_ms = max(since, self._elapsed - elapsed_ms, 0.0)
        self._elapsed = max(self._elapsed, float(elapsed_ms))
        self._wall_ms = self._latest_ms = float(wall_ms)
        self._leads = self._new = True
        self._compared = False
        self.jump = None
        self._follow(0.0)

    def ends(self) -> None:
        """This node does not lead any more."""
        self._leads = False
        self.jump = None

    def advance(self) -> None:
        """Once per driver round."""
        now = self._monotonic()
        passed = max(now - self._last, 0.0) * 1000
        self._last = now
        counted = min(passed, ROUND_MAX_MS)
        self._elapsed += counted
        if self._leads:
            self._passed_ms += passed
            self._new = self._new or passed > ROUND_MAX_MS
            self._follow(counted)

    def _at_once_ms(self, counted: float) -> float:
        """The largest difference that is made up at once. `counted`: cluster time of the round."""
        if not self._latest_ms:
            return inf  # a new cluster has nothing but the clocks to go by
        return RESTART_MS if self._new else counted / SLEW

    def _follow(self, counted: float) -> None:
        """Brings the wall time to now. `counted`: what the round adds to cluster time, ms."""
        reached = self.reached(self._wall() * 1000)
        if reached == -inf:
            return  # too few clocks are known
        at_once_ms = self._at_once_ms(counted)
        now = self._wall_ms + self._passed_ms
        self._passed_ms, self._new = 0.0, False
        is_first, self._compared = not self._compared, True
        ahead = reached - now
        if ahead < -NEAR_MS:
            self._go_back(reached, -ahead)
        elif ahead <= max(NEAR_MS, at_once_ms):
            self.jump = None
            now += max(min(ahead, at_once_ms), -at_once_ms)
            self._wall_ms = max(self._wall_ms, min(now, reached))
        else:
            self._wall_ms = now
            self._hold(ahead, counted, is_first)
        self._latest_ms = max(self._latest_ms, self._wall_ms)

    def _go_back(self, reached: float, by_ms: float) -> None:
        """The clocks show much less than the log's wall time."""
        self.jump = None
        before_ms, self._wall_ms = self._wall_ms, reached
        if before_ms - reached < NEAR_MS - ROUND_MAX_MS:
            return  # this leader was frozen, and has not heard the other clocks since
        by_secs = round(by_ms / 1000)
        if self.may_go_back:
            log.warning(
                "the cluster's wall time was ahead of the members' clocks and was set back. Tasks"
                " scheduled for a date follow the clocks again",
                by_secs=by_secs,
            )
        else:
            log.warning(
                "the cluster's wall time is ahead of the members' clocks and waits for them: tasks"
                " scheduled for a date run late. It can be set back at feature level 2 (taskq"
                " cluster upgrade)",
                by_secs=by_secs,
            )

    def _hold(self, ahead: float, counted: float, is_first: bool) -> None:
        """The clocks show much more than the log's wall time: follows them when they have run
        evenly for long enough."""
        if self.jump is None or abs(ahead - self.jump.by_ms) > NEAR_MS:
            self.jump = Jump(ahead, is_gap=is_first)
            say, text = (log.info, _GAP) if is_first else (log.warning, _JUMP)
            say(text, ahead_secs=round(ahead / 1000), wait_secs=HOLD_MS // 1000)
            return
        self.jump.held_ms += counted
        if self.jump.held_ms >= HOLD_MS:
            say = log.info if self.jump.is_gap else log.warning
            self.jump = None
            self._wall_ms += ahead
            say(
                "the clocks are stable: the cluster's wall time follows them again",
                ahead_secs=round(ahead / 1000),
            )


def _own(wall_ms: float) -> float:
    return wall_ms
