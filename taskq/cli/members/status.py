"""Formats the status of a cluster as tables, as JSON, and as a short verdict on its health.

`taskq cluster status`, `taskq top` and the web UI all use this module, so that they always agree.
The module sends no requests. The *reporting node* is the node from which a status was obtained.

A member's role is in `COUNTED` if the member currently counts toward a majority. The role is in
`OUTSIDE` if the node is still being added or has been removed.

A caller that has queried all nodes can pass two lists of node ids to several functions:

- `unasked`: the members that could not be queried because their address is unknown.
- `silent`: the members that gave no answer.

If a list is None, it is derived from the reporting node's view of the members.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from taskq.cli.terminal.quantity import count_text, list_text, size_text
from taskq.client.calls.moment import datetime_of
from taskq.compiled.choice import COMMAND, PURE
from taskq.levels import LEVEL_FLOOR, QUEUE_SHARES
from taskq.membership.condition import Condition
from taskq.membership.quorum import (
    COUNTED,
    MENDABLE,
    OUTSIDE,
    REMEDY,
    majority,
    missing,
    voters,
)
from taskq.membership.quorum import relied_on as is_healthy
from taskq.membership.texts import parse_waiting_nodes
from taskq.results import ClockState, ClusterStatus, MemberRole, MemberView
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType

_RECOVERY_HINT = (
    "With a surviving node stopped, `taskq cluster recover --data-dir DIR` explains what would be"
    " lost, and changes nothing."
)
_PROMISES_OF_LEVEL_7 = (
    "these need level 7: a member's older disk is recognised; unsuccessful work is kept, whatever"
    " the load; one queue cannot shut out the others"
)
_ROLE_STYLES = {
    MemberRole.LEADER: "bold green",
    MemberRole.FOLLOWER: "green",
    MemberRole.CANDIDATE: "yellow",
    MemberRole.NON_VOTING: "yellow",
    MemberRole.FOUNDING: "yellow",
    MemberRole.LEARNER: "yellow",
    MemberRole.REMOVED: "red",
    MemberRole.UNREACHABLE: "red",
}


def render_status(
    status: ClusterStatus, unasked: Sequence[str] | None = None, silent: Sequence[str] | None = None
) -> list[RenderableType]:
    """Returns the output of `taskq cluster status`: two tables, the verdict, and any advice."""
    from taskq.cli.terminal.table import pairs, table

    members = status.members
    leader = leader_text(status, silent)
    if status.leader:
        leader += f", term {status.term}"
    facts = [
        ("cluster", status.cluster_id or "being founded"),
        ("leader", leader),
        ("asked", status.node_id),
        ("committed", f"entry {count_text(status.commit_index)}"),
        ("cluster time", duration_text(status.elapsed_ms / 1000)),
        ("level", level_text(status, members)),
    ]
    if LEVEL_FLOOR <= status.level < QUEUE_SHARES:
        facts.append(("promises", _PROMISES_OF_LEVEL_7))
    clocks = clock_text(status)
    if clocks:
        facts.append(("clocks", clocks))
    pure = [member.node_id for member in members if member.build == PURE]
    if pure:
        remedy = f"install a compiled wheel or run `{COMMAND}` there, and restart"
        facts.append(("build", f"pure Python on {list_text(pure)}, which is slower: {remedy}"))
    columns = (
        "node",
        "role",
        "address",
        "version",
        "log",
        "applied",
        "lag",
        "behind",
        "heard",
        "free",
        "log size",
        "",
    )
    summary = verdict(status, members, unasked, silent)
    numbers = ("log", "applied", "lag", "behind", "heard", "free", "log size")
    parts: list[RenderableType] = [
        pairs("Cluster", facts),
        "",
        table(
            "Members",
            columns,
            [_row(member) for member in members],
            numbers=numbers,
            keep=("node", "role"),
            spare=("log", "log size", "address", "free", "applied", "lag", "version"),
        ),
        summary,
        *_waiting_node_lines(members),
    ]
    # The verdict may end with `REMEDY`, the advice to recover the cluster from a surviving node.
    if summary.endswith(REMEDY):
        parts.append(_RECOVERY_HINT)
    for member in members:
        if member.role == MemberRole.REMOVED and member.node_id != status.node_id:
            parts.append(_no_vote_text(member))
    return parts


def _waiting_node_lines(members: list[MemberView]) -> list[str]:
    """Returns a `taskq cluster add` command for each node that is waiting to become a member.

    The commands are extracted from `member.state`, a free-text status. Each gets a line of its own,
    so that it can be copied.
    """
    for member in members:
        commands = parse_waiting_nodes(member.state)
        if commands:
            return ["Nodes are waiting to be added:", *(f"  {command}" for command in commands)]
    return []


def _row(member: MemberView) -> tuple[object, ...]:
    from rich.text import Text

    styles: dict[str, str] = {role.value: style for role, style in _ROLE_STYLES.items()}
    return (
        member.node_id,
        Text(member.role, style=styles.get(member.role, "")),
        member.address,
        member.version,
        known_text(member.match_index, count_text),
        known_text(member.applied_index, count_text),
        known_text(member.lag, count_text),
        known_text(member.behind_ms, lambda ms: duration_text(ms // 1000)),
        known_text(member.heard_ms_ago, lambda ms: f"{duration_text(ms / 1000)} ago"),
        known_text(member.free_bytes, size_text),
        known_text(member.log_bytes, size_text),
        # A state that lists waiting nodes is printed below the table instead.
        "" if parse_waiting_nodes(member.state) else member.state,
    )


def known_text(value: int | None, as_text: Callable[[int], str]) -> str:
    """Formats `value` with `as_text`, or returns an empty string if the value is unknown."""
    return "" if value is None else as_text(value)


def document_of(status: ClusterStatus, silent: Sequence[str] | None = None) -> dict[str, Any]:
    """Returns the status as a document for `--json`, with durations converted to seconds."""
    document = status._asdict()
    document["cluster_time"] = document.pop("elapsed_ms") / 1000
    document["clock_ahead_secs"] = document.pop("clock_ahead_ms") / 1000
    document["wall_set_at"] = datetime_of(document.pop("wall_set_wall_ms"))
    document["wall_set_by_secs"] = document.pop("wall_set_by_ms") / 1000
    members = [member._asdict() for member in status.members]
    for member in members:
        heard = member.pop("heard_ms_ago")
        member["heard_secs_ago"] = None if heard is None else heard / 1000
        behind = member.pop("behind_ms")
        member["behind_secs"] = None if behind is None else behind / 1000
    document["members"] = members
    document["leader_unknown"] = bool(hiding_a_leader(status, silent))
    return document


def verdict(
    status: ClusterStatus,
    members: list[MemberView],
    unasked: Sequence[str] | None = None,
    silent: Sequence[str] | None = None,
) -> str:
    """Describes whether the cluster works, and how many more failures it can tolerate."""
    reporter = next((member for member in members if member.node_id == status.node_id), None)
    if reporter is not None and reporter.role in OUTSIDE:
        return _no_vote_text(reporter)
    possible_leaders = hiding_a_leader(status, silent)
    if not status.cluster_id:
        text = (
            "The cluster is being founded. It accepts requests once all founding members have"
            " started."
        )
        if possible_leaders:
            names = list_text(possible_leaders)
            text += f" {names} could not be asked, and may have a cluster already."
        return text
    if not status.leader:
        return _no_leader_text(status.node_id, members, unasked, possible_leaders)
    leader = next((member for member in members if member.node_id == status.leader), None)
    if leader is not None and leader.condition in (Condition.DISK_STUCK, Condition.DISK_FULL):
        return _disk_problem_text(leader, members)
    count = len(voters(members))
    needed = majority(members)
    healthy = len([member for member in voters(members) if is_healthy(member)])
    if healthy == count == 1:
        return "The only node is healthy; the cluster stops if it fails."
    if healthy < count:
        nodes = f"{healthy} of {count}"
        more = " more"  # As in "one more may fail".
    else:
        nodes = f"All {count}"
        more = ""
    text = f"{nodes} nodes {'is' if healthy == 1 else 'are'} healthy"
    tolerated_failures = healthy - needed
    if tolerated_failures < 1:
        return f"{text}; the cluster stops if one{more} fails."
    how_many = "one" if tolerated_failures == 1 else tolerated_failures
    return f"{text}; {how_many}{more} may fail."


def _disk_problem_text(leader: MemberView, members: list[MemberView]) -> str:
    """Returns the verdict for a leader with a full or stuck disk."""
    text = f"{leader.node_id} is the leader, but {leader.state}."
    if any(is_healthy(member) for member in voters(members)):
        text += " `taskq cluster transfer` makes another node the leader."
    return text


def _no_leader_text(
    reporter_id: str,
    members: list[MemberView],
    unasked: Sequence[str] | None,
    possible_leaders: Sequence[str],
) -> str:
    """Returns the verdict for a leaderless cluster: which members are missing, and what to do.

    The advice to recover the cluster (`REMEDY`) is a last resort, because a recovery can lose data.
    """
    count = len(voters(members))
    needed = majority(members)
    available_count = len([member for member in voters(members) if member.role in COUNTED])
    missing_text = missing(members)
    if possible_leaders:
        text = (
            f"LEADER UNKNOWN: {reporter_id} knows no leader. {list_text(possible_leaders)} could"
            " not be asked, and may be serving: run `taskq cluster status` there."
        )
    else:
        text = (
            f"NO LEADER: requests are waiting. {available_count} of {count} nodes available;"
            f" {needed} must reach each other to elect a leader."
        )
    if missing_text:
        text += f" Missing: {missing_text}."
    lost = [member for member in voters(members) if member.role not in COUNTED]
    if unasked is None:
        unasked = [member.node_id for member in lost if not member.address]
    has_fixable_member = any(member.condition in MENDABLE for member in lost)
    if available_count >= needed or has_fixable_member:
        return text
    if unasked:
        were = "was" if len(unasked) == 1 else "were"
        return (
            f"{text} {list_text(unasked)} {were} not queried, because no node knows the client"
            " address. List all nodes in --url and try again."
        )
    if possible_leaders:
        text += " They may also be down."
    return f"{text} {REMEDY}"


def _no_vote_text(member: MemberView) -> str:
    return f"{member.node_id} has no vote: {member.state or member.role}."


def leader_text(status: ClusterStatus, silent: Sequence[str] | None = None) -> str:
    """Returns the leader's id, "none", or "unknown" if the silent members may have a leader."""
    if status.leader:
        return status.leader
    return "unknown" if hiding_a_leader(status, silent) else "none"


def hiding_a_leader(status: ClusterStatus, silent: Sequence[str] | None = None) -> list[str]:
    """Returns the silent members if they may have elected a leader, and otherwise an empty list.

    That is possible if `status` names no leader and the silent members form a majority.
    """
    members = voters(status.members)
    if silent is None:
        others = [member for member in members if member.node_id != status.node_id]
        silent = [member.node_id for member in others if member.role == MemberRole.UNREACHABLE]
    if status.leader or len(silent) < majority(members):
        return []
    return list(silent)


def level_text(status: ClusterStatus, members: Sequence[MemberView]) -> str:
    """Describes the cluster's feature level, and whether it can be raised.

    The feature level determines which rules all members follow. Raising it is the last step of an
    upgrade.
    """
    text = f"{status.level}"
    # A member's version is empty if it has not responded. `level_possible` is the highest level
    # that all members support, or 0 if that is unknown.
    silent = [member.node_id for member in members if not member.version]
    if not status.level_possible and silent:
        return f"{text} (no response from {list_text(silent)})"
    if status.level_possible > status.level:
        return (
            f"{text}; all members can run {status.level_possible}: taskq cluster upgrade raises it"
        )
    highest = max((member.level_max or 0 for member in members), default=0)
    older = [member.node_id for member in members if (member.level_max or 0) < highest]
    if highest > status.level and older:
        return f"{text}; {list_text(older)} cannot run {highest} yet"
    return text


def clock_text(status: ClusterStatus) -> str:
    """Describes a clock problem or the last clock correction, or returns an empty string.

    The cluster has a shared date and time, its "wall time", which normally follows the members'
    system clocks. The text continues the label "clocks", as in "clocks: 5m ahead of ...".
    """
    offset = duration_text(status.clock_ahead_ms / 1000)
    if status.clock == ClockState.JUMPED:
        return (
            f"{offset} ahead of the cluster's wall time: the clocks were changed, or all nodes were"
            " down. Tasks scheduled for a date wait until the clocks have been stable for 30 s"
        )
    when = datetime_of(status.wall_set_wall_ms)
    if when is None:
        return ""
    offset = duration_text(abs(status.wall_set_by_ms) / 1000)
    if status.wall_set_by_ms < 0:
        return f"the cluster's wall time was set back by {offset} at {when:%Y-%m-%d %H:%M} UTC"
    return (
        f"the cluster's wall time was set forward by {offset} at {when:%Y-%m-%d %H:%M} UTC: the"
        " clocks were changed, or all nodes were down"
    )
