"""Tells workers that stand in a queue from workers that are merely busy, or far from the disks.

The number of tasks in flight cannot tell them apart. It is also high if claims are large, or if a
slow disk or link makes every commit long. Holding back submits then helps nobody.

What a queue adds is *delay*. The quickest recent commit shows how long one takes without a queue,
and an entry is *late* once it has taken much longer. That holds whether it waits for the leader's
loop, a disk, a link or the followers. A single late entry is only a burst. The queue *stands* if
workers wait for late entries during more than a fifth of the time.
"""

from math import inf
from typing import Final

# An entry is late after this multiple of the quickest commit. Even without a queue, it may have to
# wait for one write of a follower's disk before its own.
LATE_FACTOR: Final = 2
# After this time, a commit under a light load replaces the quickest one, because a disk or link may
# have become slower. Under a heavy load, a lasting queue would come to count as normal.
QUICKEST_KEPT_SECS: Final = 2.0
# A queue builds up this many times as fast as it fades.
GROWTH_FACTOR: Final = 4
# A queue stands once it would need this long to fade. It ends at the latest this long after the
# last late entry.
STANDING_SECS: Final = 0.1


class Congestion:
    """Follows the commits of a leader. All times are those of the event loop."""

    def __init__(self) -> None:
        # When the standing queue ends, unless more entries are late. If it is past, none stands.
        self.ends_at = -inf
        self._quickest_secs = inf
        self._quickest_at = -inf
        self._heavy_at = -inf  # when the load was last heavy
        self.applied_at = 0.0  # when the last entry was applied

    def note(
        self, proposed_at: float, applied_at: float, *, is_load_light: bool, do_workers_wait: bool
    ) -> None:
        """Records the commit of an entry, and the load at its end."""
        secs = applied_at - proposed_at
        if not is_load_light:
            self._heavy_at = applied_at
        is_outdated = applied_at - self._quickest_at > QUICKEST_KEPT_SECS
        if secs <= self._quickest_secs or (is_outdated and self._heavy_at < proposed_at):
            self._quickest_secs = secs
            self._quickest_at = applied_at
        # Entries overlap, and no moment may count twice.
        late_from = max(proposed_at + LATE_FACTOR * self._quickest_secs, self.applied_at)
        self.applied_at = applied_at
        late_secs = applied_at - late_from
        if do_workers_wait and late_secs > 0:
            # The end comes nearer as time passes. Late time undoes that, and adds its growth.
            added_secs = (1 + GROWTH_FACTOR) * late_secs
            ends_at = max(self.ends_at, late_from - STANDING_SECS) + added_secs
            self.ends_at = min(ends_at, applied_at + STANDING_SECS)
