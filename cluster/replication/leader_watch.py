"""Logs an error when this node has known no Raft leader for several seconds.

The message names the missing members. It is repeated once a minute, and whenever the kind of
their problem changes.
"""

from collections.abc import Callable

import structlog

from taskq.membership.condition import Condition
from taskq.membership.quorum import COUNTED, OUTSIDE, majority, missing, voters
from taskq.results import ClusterStatus, MemberRole, MemberView

log = structlog.get_logger(__name__)

# An election, or the founding of a cluster, normally takes less time than this.
WARN_AFTER_SECS = 5.0
AGAIN_SECS = 60.0  # how often an unchanged error is repeated
# Two causes of having no leader are normal for this long after startup, and are not errors:
# - The other nodes of a new cluster are not running yet.
# - DNS still returns this node's old address.
START_SECS = 60.0
# The longest normal gap between two checks. A longer gap means that the node was busy, for example
# with reading its log at startup. The excess does not count as time without a leader.
CHECK_GAP_SECS_MAX = 1.0
# The advice in the error message. It suggests no repair, because this node may merely be cut off
# while the other members work normally.
REMEDY = "run `taskq cluster status`: it queries all nodes and suggests what to do"
_FOUNDING = "waiting for the other nodes, to found or join the cluster"
_NOT_FOUND = "waiting for members to connect to this node: its name may still have an old address"


class LeaderWatch:
    """Measures how long this node has known no leader, and logs it.

    `status` returns this node's view of the cluster. All times are those of the event loop.
    """

    def __init__(self, status: Callable[[], ClusterStatus], now: float) -> None:
        self._status = status
        self._since = now  # when a leader was last known
        self._problems: set[tuple[str, str, str]] = set()  # see `_problems`; as logged last
        self._logged_at: float | None = None  # when the current outage was last logged
        self._checked_at = now
        self._is_new = True  # true until this process has known a leader
        self._logged_delays: set[str] = set()  # the startup messages that were already logged
        # When a normal startup delay was last seen. The initial value is too old to have an effect.
        self._waited_at = now - WARN_AFTER_SECS

    def look(self, leader: str, now: float) -> None:
        """Checks for an outage.

        Call this twice a second, with an empty `leader` if none is known.
        """
        if self._logged_at is None:
            # Time during which this node was too busy to check does not count as an outage.
            busy_secs = max(now - self._checked_at - CHECK_GAP_SECS_MAX, 0.0)
            self._since += busy_secs
        self._checked_at = now
        if not leader:
            if now - self._since >= WARN_AFTER_SECS:
                self._log_outage(now)
            return
        if self._logged_at is not None:
            secs = round(now - self._since, 1)
            log.warning("there is a leader again", leader=leader, after_secs=secs)
        self._since = now
        self._logged_at = None
        self._is_new = False

    def _log_outage(self, now: float) -> None:
        """Logs that there is no leader, unless that is expected or was logged recently."""
        status = self._status()
        members = status.members
        if any(member.node_id == status.node_id and member.role in OUTSIDE for member in members):
            # This node is not a member, so it gets no heartbeats and cannot know the leader.
            # `Membership` logs a warning for that case.
            self._since = now
            self._logged_at = None
            return
        if self._is_starting(members, now):
            return
        problems = _problems(members)
        if (
            self._logged_at is not None
            and problems == self._problems
            and now - self._logged_at < AGAIN_SECS
        ):
            return
        self._logged_at = now
        self._problems = problems
        # `COUNTED` has the roles in which a member can currently vote.
        counted = sum(1 for member in members if member.role in COUNTED)
        advice = {"remedy": REMEDY} if counted < majority(members) else {}
        log.error(
            "NO LEADER is known to this node: it accepts no requests, and its clients wait",
            for_secs=round(now - self._since, 1),
            available=f"{counted} of {len(voters(members))} members",
            needed=majority(members),
            missing=missing(members) or "none: an election is in progress",
            **advice,
        )

    def _is_starting(self, members: list[MemberView], now: float) -> bool:
        """Returns whether a normal startup delay explains why there is no leader."""
        if not self._is_new or now - self._since >= START_SECS:
            return False
        # The members that this node can reach, but that have not connected back to it.
        one_way = [member.node_id for member in members if member.condition == Condition.ONE_WAY]
        if any(member.role == MemberRole.FOUNDING for member in members):
            self._note_delay(_FOUNDING, missing(members), now)
        elif one_way:
            self._note_delay(_NOT_FOUND, ", ".join(one_way), now)
        # Allow time for an election after the delay has ended.
        return now - self._waited_at < WARN_AFTER_SECS

    def _note_delay(self, text: str, members: str, now: float) -> None:
        """Records a startup delay, and logs each kind of delay once."""
        self._waited_at = now
        if text not in self._logged_delays:
            self._logged_delays.add(text)
            log.info(text, members=members)


def _problems(members: list[MemberView]) -> set[tuple[str, str, str]]:
    """Returns (id, role, condition) of each member that cannot vote.

    The description is left out, because it may contain a duration that grows with every check.
    """
    return {
        (member.node_id, member.role, member.condition)
        for member in voters(members)
        if member.role not in COUNTED
    }
