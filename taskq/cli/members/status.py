"""The status of a cluster in words: tables, a document for `--json`, and a verdict in one sentence.

`taskq cluster status`, `taskq top` and the web page all use it, so that they never disagree. It
sends no request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from taskq.cli.terminal.quantity import count_text, list_text, size_text
from taskq.client.calls.moment import datetime_of
from taskq.compiled.choice import COMMAND, PURE
from taskq.membership.condition import Condition
from taskq.membership.quorum import (
    COUNTED,
    MENDABLE,
    OUTSIDE,
    REMEDY,
    majority,
    missing,
    relied_on,
    voters,
)
from taskq.membership.texts import parse_waiting_nodes
from taskq.results import ClockState, ClusterStatus, MemberRole, MemberView
from taskq.text.duration import duration_text

_RECOVERING = (
    "With a surviving node stopped, `taskq cluster recover --data-dir DIR` explains what would be"
    " lost, and changes nothing."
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


def drawn(
    status: ClusterStatus, unasked: Sequence[str] | None = None, silent: Sequence[str] | None = None
) -> list[Any]:
    """The status as tables, with a row for each member, and a sentence that sums it up. `unasked`,
    `silent`: see `verdict`."""
    from taskq.cli.terminal.table import pairs, table

    members = status.members
    facts = [
        ("cluster", status.cluster_id or "being founded"),
        (
            "leader",
            leader_text(status, silent) + (f", term {status.term}" if status.leader else ""),
        ),
        ("asked", status.node_id),
        ("committed", f"entry {count_text(status.commit_index)}"),
        ("cluster time", duration_text(status.elapsed_ms / 1000)),
        ("level", level_text(status, members)),
    ]
    if clocks := clock_text(status):
        facts.append(("clocks", clocks))
    if pure := [one.node_id for one in members if one.build == PURE]:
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
        "heard",
        "free",
        "log size",
        "",
    )
    said = verdict(status, members, unasked, silent)
    numbers = ("log", "applied", "lag", "heard", "free", "log size")
    return [
        pairs("Cluster", facts),
        "",
        table(
            "Members",
            columns,
            [_row(one) for one in members],
            numbers=numbers,
            keep=("node", "role"),
            spare=("log", "log size", "address", "free", "applied", "version"),
        ),
        said,
        *_waiting(members),
        *([_RECOVERING] if said.endswith(REMEDY) else []),
        *(
            _no_vote(one)
            for one in members
            if one.role == MemberRole.REMOVED and one.node_id != status.node_id
        ),
    ]


def _waiting(members: list[MemberView]) -> list[str]:
    """The leader's commands for nodes that wait to be added, one a line so that none is wrapped."""
    for member in members:
        commands = parse_waiting_nodes(member.state)
        if commands:
            return ["Nodes are waiting to be added:", *(f"  {command}" for command in commands)]
    return []


def _row(member: MemberView) -> tuple[Any, ...]:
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
        known_text(member.heard_ms_ago, lambda ms: f"{duration_text(ms / 1000)} ago"),
        known_text(member.free_bytes, size_text),
        known_text(member.log_bytes, size_text),
        "" if parse_waiting_nodes(member.state) else member.state,
    )


def known_text(value: int | None, as_text: Callable[[int], str]) -> str:
    """A number of a member as text; empty if the number is not known."""
    return "" if value is None else as_text(value)


def document_of(status: ClusterStatus, silent: Sequence[str] | None = None) -> dict[str, Any]:
    """The document for `--json`. Times are in seconds, as in all documents of the command line."""
    document = status._asdict()
    document["cluster_time"] = document.pop("elapsed_ms") / 1000
    document["clock_ahead_secs"] = document.pop("clock_ahead_ms") / 1000
    document["wall_set_at"] = datetime_of(document.pop("wall_set_wall_ms"))
    document["wall_set_by_secs"] = document.pop("wall_set_by_ms") / 1000
    members = [member._asdict() for member in status.members]
    for member in members:
        heard = member.pop("heard_ms_ago")
        member["heard_secs_ago"] = None if heard is None else heard / 1000
    document["members"] = members
    document["leader_unknown"] = bool(hiding_a_leader(status, silent))
    return document


def verdict(
    status: ClusterStatus,
    members: list[MemberView],
    unasked: Sequence[str] | None = None,
    silent: Sequence[str] | None = None,
) -> str:
    """A sentence that says whether the cluster serves, and how many more members it can lose.
    `unasked`: members that could not be asked, because their addresses are not known. None stands
    for all members without an address. `silent`: members that did not answer. None stands for those
    that the answering node cannot reach."""
    own = next((one for one in members if one.node_id == status.node_id), None)
    if own is not None and own.role in OUTSIDE:
        return _no_vote(own)
    hiding = hiding_a_leader(status, silent)
    if not status.cluster_id:
        text = (
            "The cluster is being founded. It accepts requests once all founding members have"
            " started."
        )
        if hiding:
            text += f" {list_text(hiding)} could not be asked, and may have a cluster already."
        return text
    if not status.leader:
        return _no_leader(status.node_id, members, unasked, hiding)
    leader = next((one for one in members if one.node_id == status.leader), None)
    if leader is not None and leader.condition in (Condition.DISK_STUCK, Condition.DISK_FULL):
        return _hampered(leader, members)
    count, needed = len(voters(members)), majority(members)
    healthy = sum(map(relied_on, voters(members)))
    if healthy == count == 1:
        return "The only node is healthy; the cluster stops if it fails."
    nodes = f"{healthy} of {count}" if healthy < count else f"All {count}"
    text = f"{nodes} nodes {'is' if healthy == 1 else 'are'} healthy"
    more = " more" if healthy < count else ""
    spare = healthy - needed
    if spare < 1:
        return f"{text}; the cluster stops if one{more} fails."
    return f"{text}; {'one' if spare == 1 else spare}{more} may fail."


def _hampered(leader: MemberView, members: list[MemberView]) -> str:
    """The sentence for a leader with a bad disk: its condition, and the way out if there is one."""
    able = any(map(relied_on, voters(members)))
    way_out = " `taskq cluster transfer` makes another node the leader." if able else ""
    return f"{leader.node_id} is the leader, but {leader.state}.{way_out}"


def _no_leader(
    asked: str, members: list[MemberView], unasked: Sequence[str] | None, hiding: Sequence[str]
) -> str:
    """The sentence for a cluster without a leader: which members are missing, and what to do. A
    command that loses data is named only if nothing else can help."""
    count, needed = len(voters(members)), majority(members)
    counted = sum(one.role in COUNTED for one in voters(members))
    gone = missing(members)
    if hiding:
        text = (
            f"LEADER UNKNOWN: {asked} knows no leader. {list_text(hiding)} could not be asked, and"
            " may be serving: run `taskq cluster status` there."
        )
    else:
        text = (
            f"NO LEADER: requests are waiting. {counted} of {count} nodes available; {needed} must"
            " reach each other to elect a leader."
        )
    text += f" Missing: {gone}." if gone else ""
    lost = [one for one in voters(members) if one.role not in COUNTED]
    if unasked is None:
        unasked = [one.node_id for one in lost if not one.address]
    if counted >= needed or any(one.condition in MENDABLE for one in lost):
        return text
    if unasked:
        were = "was" if len(unasked) == 1 else "were"
        return (
            f"{text} {list_text(unasked)} {were} not queried, because no node knows the client"
            " address. List all nodes in --url and try again."
        )
    return f"{text} They may also be down. {REMEDY}" if hiding else f"{text} {REMEDY}"


def _no_vote(member: MemberView) -> str:
    return f"{member.node_id} has no vote: {member.state or member.role}."


def leader_text(status: ClusterStatus, silent: Sequence[str] | None = None) -> str:
    """The leader's id, "none" or "unknown"."""
    return status.leader or ("unknown" if hiding_a_leader(status, silent) else "none")


def hiding_a_leader(status: ClusterStatus, silent: Sequence[str] | None = None) -> list[str]:
    """If the status has no leader: the members that did not answer, if they are enough to have one
    among themselves. `silent`: see `verdict`."""
    members = voters(status.members)
    if silent is None:
        others = [one for one in members if one.node_id != status.node_id]
        silent = [one.node_id for one in others if one.role == MemberRole.UNREACHABLE]
    return list(silent) if not status.leader and len(silent) >= majority(members) else []


def level_text(status: ClusterStatus, members: Sequence[MemberView]) -> str:
    """The level, and whether it can be raised."""
    text = f"{status.level}"
    silent = [member.node_id for member in members if not member.version]
    if not status.level_possible and silent:
        return f"{text} (no response from {list_text(silent)})"
    if status.level_possible > status.level:
        return (
            f"{text}; all members can run {status.level_possible}: taskq cluster upgrade raises it"
        )
    highest = max((member.level_max or 0 for member in members), default=0)
    # May be empty: a member can answer here, and yet be unknown to the leader.
    older = [one.node_id for one in members if (one.level_max or 0) < highest]
    if highest > status.level and older:
        return f"{text}; {list_text(older)} cannot run {highest} yet"
    return text


def clock_text(status: ClusterStatus) -> str:
    """A sentence about the clocks, or empty if they are right."""
    far = duration_text(abs(status.clock_ahead_ms) / 1000)
    if status.clock == ClockState.JUMPED:
        return (
            f"{far} ahead of the cluster's wall time: the clocks were changed, or all nodes were"
            " down. Tasks scheduled for a date wait until the clocks have been stable for 30 s"
        )
    if status.clock == ClockState.AHEAD:
        return (
            f"{far} behind the cluster's wall time: tasks scheduled for a date start too early."
            " Run taskq cluster upgrade to let the wall time be corrected"
        )
    when = datetime_of(status.wall_set_wall_ms)
    if when is None:
        return ""
    far = duration_text(abs(status.wall_set_by_ms) / 1000)
    if status.wall_set_by_ms < 0:
        return f"the cluster's wall time was set back by {far} at {when:%Y-%m-%d %H:%M} UTC"
    return (
        f"the cluster's wall time was set forward by {far} at {when:%Y-%m-%d %H:%M} UTC: the"
        " clocks were changed, or all nodes were down"
    )
