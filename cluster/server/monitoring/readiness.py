"""Whether requests should be sent to a node. Pure.

    not ready --whole and caught up for 1 s; a leader at once--> ready
    ready --cannot serve (stopping, removed, disk, log lost)--> not ready, at once
          --no leader known, or behind, for 5 s--> not ready

So an election makes no node unready. A node that was just started becomes ready only after it has
kept up for a while.
"""

from __future__ import annotations

from cluster.vitals import Vitals

# A node that was behind is ready when it has kept up for this time. Seconds.
HELD_SECS = 1.0
# A node stays ready if it is behind, or knows no leader, for less than this: an election, or a
# burst of entries, is soon over. Seconds.
GRACE_SECS = 5.0
# A node under load may always be so far behind the leader's commit index. Entries.
LAG_MAX = 1_000
# A longer time between two looks counts as this: the process may have been stopped. Seconds.
LOOK_SECS_MAX = 0.75

LOST_LOG = "has no vote until it has caught up: it lost its log, or is not a member yet"
NO_LEADER = "no leader is known"


class Readiness:
    """See the module."""

    def __init__(self) -> None:
        self._ready = False
        self._looked_at: float | None = None
        self._held_secs = 0.0  # how long it has been behind, or has kept up
        self._lacks = ""

    def look(self, vitals: Vitals, refusal: str, now: float) -> None:
        """Takes the node's vitals at `now`, in seconds. Called at least twice a second. `refusal`:
        why new tasks are refused (the disk is full), or empty."""
        passed = 0.0 if self._looked_at is None else now - self._looked_at
        passed = min(max(passed, 0.0), LOOK_SECS_MAX)
        self._looked_at = now
        cannot = vitals.obstacle or refusal
        cannot = cannot or (LOST_LOG if vitals.lost_log else "")
        before, self._lacks = self._lacks, cannot or _waits_for(vitals)
        if bool(before) != bool(self._lacks):
            self._held_secs = 0.0
        else:
            self._held_secs += passed
        if cannot:
            self._ready = False
        elif self._lacks:
            self._ready = self._ready and self._held_secs < GRACE_SECS
        else:
            self._ready = self._ready or vitals.leads or self._held_secs >= HELD_SECS

    def lacking(self) -> str:
        """Why it is not ready, or empty."""
        if self._ready:
            return ""
        return self._lacks or f"caught up for {self._held_secs:.1f} s; ready after {HELD_SECS:g} s"


def _waits_for(vitals: Vitals) -> str:
    """What is missing and may come by itself within a moment; or empty."""
    if not vitals.leader:
        return NO_LEADER
    behind = vitals.target - vitals.applied
    if behind > LAG_MAX:
        return f"{behind} entries behind the leader"
    return ""
