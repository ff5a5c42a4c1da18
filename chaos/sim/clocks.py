"""Simulates a machine's clocks, which have their own offsets and speeds, and can jump.

It also computes which wall times are acceptable in the log, given those clocks.
"""

from collections import deque
from collections.abc import Callable, Iterable
from math import inf

# What a right wall clock shows when a run begins.
WALL_START_SECS = 1_700_000_000.0


class Clock:
    """Reads `true()`, the world's time, through an offset and a rate. Seconds."""

    def __init__(self, true: Callable[[], float], offset: float, rate: float) -> None:
        self._true = true
        self._since = true()
        self._shown = offset
        self.rate = rate

    def read(self) -> float:
        """What it shows now."""
        return self._shown + (self._true() - self._since) * self.rate

    def true_at(self, shown: float) -> float:
        """The world's time at which it will show this, if nobody touches it."""
        return self._since + (shown - self._shown) / self.rate

    def jump(self, secs: float) -> None:
        """From now on it shows so much more (or less)."""
        self._shown, self._since = self.read() + secs, self._true()

    def run_at(self, rate: float) -> None:
        """From now on it runs at this rate."""
        self._shown, self._since, self.rate = self.read(), self._true(), rate


# By its own clock a leader holds back for 30 s, and that may be a tenth fast.
HELD_SECS = 27.0
# While it holds back it goes by that clock, and comes so far ahead of a right one.
DRIFT_SECS = 4.0
# What a new leader makes up for at once, and a second for what is on its way.
AT_ONCE_SECS = 61.0
# A leader looks at the clocks with each heartbeat, so it may miss a shorter break.
UNSEEN_SECS = 0.5


class Believable:
    """The latest wall time that the log may have: one that most clocks have reached, without a
    break, for as long as a leader has to wait. All in seconds ahead of the world's time."""

    def __init__(self) -> None:
        self._seen: deque[tuple[float, float]] = deque()
        self.ahead = -inf
        self._founded = False

    def look(self, now: float, sets: Iterable[list[float]], *, founded: bool) -> None:
        """After every change: what the clocks of the members show now, of each set of members that
        a leader may go by. Until the cluster is `founded` its log has no time, and any is
        believed."""
        ahead_by_set = [sorted(clocks, reverse=True)[len(clocks) // 2] - now for clocks in sets]
        ahead = max(ahead_by_set)
        while (
            self._seen and self._seen[-1][0] > now - UNSEEN_SECS and self._seen[-1][1] < ahead - 1
        ):
            self._seen.pop()
        self._seen.append((now, ahead))
        while len(self._seen) > 1 and self._seen[1][0] <= now - HELD_SECS:
            self._seen.popleft()
        if not self._founded:
            self.ahead = max(self.ahead, ahead)  # the first entry may have been stamped earlier
        self._founded = founded
        if self._seen[0][0] <= now - HELD_SECS:
            self.ahead = max(self.ahead, min(ahead for _, ahead in self._seen))
        # A new leader immediately follows clocks that are only a little ahead. It may use any of
        # the sets, so a set that is far ahead does not rule out the others.
        near = [secs for secs in ahead_by_set if secs - self.ahead <= AT_ONCE_SECS]
        self.ahead = max([self.ahead, *near])
