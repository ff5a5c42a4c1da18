"""Which members can be relied on, and which are missing, for a node's log and monitoring port, and
for the command line. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from taskq.membership.condition import Condition
from taskq.results import ClusterStatus, MemberRole, MemberView

# Members that can vote and accept entries now, as far as the answering node knows.
COUNTED = frozenset({MemberRole.LEADER, MemberRole.FOLLOWER, MemberRole.CANDIDATE})
# Nodes that the cluster knows but that are not members.
OUTSIDE = frozenset({MemberRole.LEARNER, MemberRole.REMOVED})
_WHY = {
    MemberRole.UNREACHABLE: "cannot be reached",
    MemberRole.NON_VOTING: "lost its log and does not vote",
    MemberRole.FOUNDING: "belongs to no cluster yet",
}
# A member reports its condition every 2 s. After a longer silence it may be frozen.
SILENT_MS = 6_000
# A member catches up with this many entries in a moment. If it lacks more, it is not up to date.
LAG_COUNT_MAX = 1_000
# With one of these conditions a member may vote, but the cluster may stop if it has to rely on it.
_UNRELIABLE = frozenset(Condition) - {Condition.TWICE}
# Conditions that a setting or a command can repair, so that no data has to be given up.
MENDABLE = frozenset(
    {
        Condition.ONE_WAY,
        Condition.OTHER_SECRET,
        Condition.OTHER_CERTIFICATE,
        Condition.OTHER_CLUSTER,
        Condition.WRONG_NODE,
        Condition.UNKNOWN_NODE,
        Condition.COPY,
        Condition.DISK_FAILED,
        Condition.SILENT,
    }
)
# The state of these is a whole sentence. Other states continue a sentence that begins with the
# name.
_SENTENCES = MENDABLE - {Condition.ONE_WAY, Condition.DISK_FAILED}
# Nodes of version 0.1.0 send no condition. Their states begin with these words instead.
_UNRELIABLE_WORDS = ("is being given the state", "its state is not that of")

# What to do if too few members answer to elect a leader (A8). Losing data comes last.
REMEDY = "Restart them. Only if their disks are permanently lost, use `taskq cluster recover`."


def voters(members: Sequence[MemberView]) -> list[MemberView]:
    """The members, without nodes that are being added or were removed."""
    return [one for one in members if one.role not in OUTSIDE]


def majority(members: Sequence[MemberView]) -> int:
    """How many members must reach each other to elect a leader."""
    return len(voters(members)) // 2 + 1


def relied_on(member: MemberView) -> bool:
    """Whether the cluster can rely on this member if it loses another one now."""
    if member.role not in COUNTED or member.condition in _UNRELIABLE:
        return False
    silent = member.heard_ms_ago is not None and member.heard_ms_ago > SILENT_MS
    behind = member.match_index and member.lag is not None and member.lag > LAG_COUNT_MAX
    return not silent and not behind and not member.state.startswith(_UNRELIABLE_WORDS)


class Headcount(NamedTuple):
    """How many members there are, can vote, and can be relied on, and how many more may fail."""

    members: int
    voting: int
    healthy: int
    spare: int


def headcount(nodes: Sequence[MemberView]) -> Headcount:
    """Counts the members among the nodes."""
    members = voters(nodes)
    voting, healthy = sum(one.role in COUNTED for one in members), sum(map(relied_on, members))
    return Headcount(len(members), voting, healthy, max(healthy - majority(members), 0))


def is_member(status: ClusterStatus) -> bool:
    """Whether the node that answered is a member of a cluster."""
    members = voters(status.members)
    return any(one.node_id == status.node_id and one.role != MemberRole.FOUNDING for one in members)


def missing(members: Sequence[MemberView]) -> str:
    """The members that cannot be counted on, each with the reason; empty if there are none. A
    reason that several share is named once."""
    found: dict[str, list[str]] = {}
    for member in voters(members):
        role = MemberRole(member.role)
        if role in COUNTED:
            continue
        if member.condition in _SENTENCES:
            found.setdefault(f": {member.state}", []).append(member.node_id)
        else:
            found[f"{member.node_id} {member.state or _WHY[role]}"] = []
    return "; ".join(" and ".join(names) + why for why, names in found.items())
