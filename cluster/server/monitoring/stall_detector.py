"""Detects a wedged node: work that should move has stood still for too long (A14). Pure.

    driver     runs at least four times a second
    log, state a write that has begun comes to an end
    entries    committed entries are applied; if a majority can take them, proposed entries are
               committed

A node without a quorum, one that opens its folder again and one that waits for a snapshot are not
wedged: a restart would not help them.
"""

from __future__ import annotations

from cluster.vitals import Vitals

# Between two looks at most this time counts. A machine that was suspended has not stood still.
# Seconds.
LOOK_SECS_MAX = 1.0

DRIVER = "the replication loop makes no progress"
LOG = "a write to the log is stalled"
STATE = "a write to the state is stalled"
ENTRIES = "the applied index does not advance, although a majority is available"


class StallDetector:
    """See the module. `limit_secs`: how long work may make no progress."""

    def __init__(self, limit_secs: float) -> None:
        self._limit_secs = limit_secs
        self._looked_at: float | None = None
        self._seen: dict[str, tuple[int, ...]] = {}
        self._still_secs: dict[str, float] = {}

    def look(self, vitals: Vitals, now: float) -> None:
        """Takes the node's vitals at `now`, in seconds. Called at least twice a second."""
        passed = 0.0 if self._looked_at is None else now - self._looked_at
        passed = min(max(passed, 0.0), LOOK_SECS_MAX)
        self._looked_at = now
        owed = {} if vitals.obstacle else _owed(vitals)
        for what, moved in owed.items():
            still = self._still_secs.get(what, 0.0) + passed
            self._still_secs[what] = still if self._seen.get(what) == moved else 0.0
        self._still_secs = {what: secs for what, secs in self._still_secs.items() if what in owed}
        self._seen = owed

    def wedged(self) -> str:
        """What has stood still for too long, and for how long; or empty."""
        for what, secs in self._still_secs.items():
            if secs >= self._limit_secs:
                return f"{what}, for {secs:.0f} s"
        return ""


def _owed(vitals: Vitals) -> dict[str, tuple[int, ...]]:
    """Work that should move -> numbers that change when it does."""
    owed: dict[str, tuple[int, ...]] = {DRIVER: (vitals.rounds,)}
    for what, (writing, ended) in zip((LOG, STATE), vitals.writes, strict=True):
        if writing:
            owed[what] = (ended,)
    if vitals.owed:
        owed[ENTRIES] = vitals.moved
    return owed
