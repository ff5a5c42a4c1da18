"""Logs that there is no leader, and why: after some seconds, and then once a minute (A8)."""

from __future__ import annotations

from collections.abc import Callable

import structlog

from taskq.quorum import COUNTED, OUTSIDE, majority, missing, voters
from taskq.results import ClusterStatus, MemberView

log = structlog.get_logger(__name__)

# Elections and the founding of a cluster take less. Seconds.
WARN_AFTER_SECS = 5.0
AGAIN_SECS = 60.0
# This node may be the one that is cut off, while the others serve.
REMEDY = "run `taskq cluster status`: it queries all nodes and suggests what to do"


class LeaderWatch:
    """See the module. `status()`: the cluster as this node knows it."""

    def __init__(self, status: Callable[[], ClusterStatus], now: float) -> None:
        self._status = status
        self._since = now  # since when no leader is known
        self._missing = ""  # the missing members that were logged last
        self._said_at: float | None = None

    def look(self, leader: str, now: float) -> None:
        """Twice a second. `leader`: empty if none is known. `now`: loop time."""
        if not leader:
            if now - self._since >= WARN_AFTER_SECS:
                self._say(now)
            return
        if self._said_at is not None:
            secs = round(now - self._since, 1)
            log.warning("there is a leader again", leader=leader, after_secs=secs)
        self._since, self._said_at = now, None

    def _say(self, now: float) -> None:
        status = self._status()
        members = [MemberView(*one) for one in status.members]
        if any(one.node_id == status.node_id and one.role in OUTSIDE for one in members):
            return  # not a member: it hears no leader, and has logged that it is none
        gone = missing(members) or "none: an election is in progress"
        if self._said_at is not None and gone == self._missing and now - self._said_at < AGAIN_SECS:
            return
        self._said_at, self._missing = now, gone
        counted = sum(one.role in COUNTED for one in members)
        log.error(
            "NO LEADER: the cluster accepts no requests, and clients wait",
            for_secs=round(now - self._since, 1),
            available=f"{counted} of {len(voters(members))} members",
            needed=majority(members),
            missing=gone,
            **({"remedy": REMEDY} if counted < majority(members) else {}),
        )
