"""Logs that there is no leader, and why: after some seconds, and then once a minute (A8)."""

from __future__ import annotations

from collections.abc import Callable

import structlog

from taskq.membership.condition import Condition
from taskq.membership.quorum import COUNTED, OUTSIDE, majority, missing, voters
from taskq.results import ClusterStatus, MemberRole, MemberView

log = structlog.get_logger(__name__)

# Elections and the founding of a cluster take less. Seconds.
WARN_AFTER_SECS = 5.0
AGAIN_SECS = 60.0
# A node that has just started may wait this long for the other founders, or for members of version
# 0.2.0: they dial it only by its name, and a name server may still give its former address.
START_SECS = 60.0
# A longer time between two looks was spent otherwise, as on reading the log at the start.
LOOK_SECS_MAX = 1.0
# This node may be the one that is cut off, while the others serve.
REMEDY = "run `taskq cluster status`: it queries all nodes and suggests what to do"
_FOUNDING = "waiting for the other nodes, to found or join the cluster"
_NOT_FOUND = "waiting for members to connect to this node: its name may still have an old address"


class LeaderWatch:
    """Measures how long this node has known no leader, and logs it.

    `status()`: the cluster as this node knows it.
    """

    def __init__(self, status: Callable[[], ClusterStatus], now: float) -> None:
        self._status = status
        self._since = now  # since when no leader is known
        self._missing = ""  # the missing members that were logged last
        self._said_at: float | None = None
        self._looked_at = now
        self._is_new = True  # it has not known a leader yet
        self._waits: set[str] = set()  # what it has logged that it waits for
        self._waited_at = now - WARN_AFTER_SECS

    def look(self, leader: str, now: float) -> None:
        """Twice a second. `leader`: empty if none is known. `now`: loop time."""
        if self._said_at is None:
            self._since += max(now - self._looked_at - LOOK_SECS_MAX, 0.0)
        self._looked_at = now
        if not leader:
            if now - self._since >= WARN_AFTER_SECS:
                self._say(now)
            return
        if self._said_at is not None:
            secs = round(now - self._since, 1)
            log.warning("there is a leader again", leader=leader, after_secs=secs)
        self._since, self._said_at, self._is_new = now, None, False

    def _say(self, now: float) -> None:
        status = self._status()
        members = status.members
        if any(one.node_id == status.node_id and one.role in OUTSIDE for one in members):
            # A node that is not a member hears no leader. Its own warning explains that.
            self._since, self._said_at = now, None
            return
        if self._is_starting(members, now):
            return
        gone = missing(members) or "none: an election is in progress"
        if self._said_at is not None and gone == self._missing and now - self._said_at < AGAIN_SECS:
            return
        self._said_at, self._missing = now, gone
        counted = sum(one.role in COUNTED for one in members)
        log.error(
            "NO LEADER is known to this node: it accepts no requests, and its clients wait",
            for_secs=round(now - self._since, 1),
            available=f"{counted} of {len(voters(members))} members",
            needed=majority(members),
            missing=gone,
            **({"remedy": REMEDY} if counted < majority(members) else {}),
        )

    def _is_starting(self, members: list[MemberView], now: float) -> bool:
        """Whether the node waits for something that is usual at a start. That is logged once."""
        if not self._is_new or now - self._since >= START_SECS:
            return False
        one_way = [one.node_id for one in members if one.condition == Condition.ONE_WAY]
        if any(one.role == MemberRole.FOUNDING for one in members):
            self._wait(_FOUNDING, missing(members), now)
        elif one_way:
            self._wait(_NOT_FOUND, ", ".join(one_way), now)
        return now - self._waited_at < WARN_AFTER_SECS  # an election may follow

    def _wait(self, text: str, members: str, now: float) -> None:
        self._waited_at = now
        if text not in self._waits:
            self._waits.add(text)
            log.info(text, members=members)
