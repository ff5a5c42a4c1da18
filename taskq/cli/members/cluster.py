"""`taskq cluster status` and `transfer`, and the group of all commands about the members."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import CommandGroup, Failure, pass_client, report, sentence
from taskq.cli.members.clocks import clock_text
from taskq.cli.members.members import add_member, remove_member, replace_member
from taskq.cli.members.recover import examine_command, recover_command
from taskq.cli.members.resize import resize_cluster
from taskq.cli.members.survey import survey
from taskq.cli.members.upgrade import level_text, upgrade_cluster
from taskq.cli.terminal.output import note, print_answer, print_json, print_json_line, show
from taskq.cli.terminal.quantity import count_text, list_text, size_text
from taskq.client import Client
from taskq.client.calls.moment import datetime_of
from taskq.commands import GetCluster, TransferLeadership
from taskq.compiled.choice import COMMAND, PURE
from taskq.condition import WAITING, Condition
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError, Unavailable
from taskq.quorum import (
    COUNTED,
    MENDABLE,
    OUTSIDE,
    REMEDY,
    majority,
    missing,
    relied_on,
    voters,
)
from taskq.results import ClusterStatus, MemberRole, MemberView
from taskq.text.duration import duration_text

# How long to wait for the leader, before the answer of the connected node is shown. Seconds.
LEADER_TIMEOUT_SECS = 2.0
WATCH_SECS = 1.0
# So begins the state of a node that was not added when it wrote it. It may be a member by now.
# How nodes of every version begin this state (`cluster/replication/links/note.py`).
NO_MEMBER_YET = "no member yet"
_RECOVERING = (
    "With a surviving node stopped, `taskq cluster recover --data-dir DIR` explains what would be"
    " lost, and changes nothing."
)
_CLEAR = "\x1b[H\x1b[2J"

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


@click.group("cluster", cls=CommandGroup)
def cluster_command() -> None:
    """Show, add and remove members, change the leader, finish an upgrade."""


for command in (
    add_member,
    remove_member,
    replace_member,
    resize_cluster,
    upgrade_cluster,
    examine_command,
    recover_command,
):
    cluster_command.add_command(command)


@cluster_command.command("status")
@click.option("--watch", is_flag=True, help="Refresh every second until Ctrl-C.")
@pass_client
@click.pass_context
def cluster_status(ctx: click.Context, client: Client, watch: bool, as_json: bool) -> None:
    """Show the members, the leader, and how up to date each member is.

    Asks all nodes in the URL and all members. If no leader is found, the exit code is 1. With
    --watch and --json, it prints one JSON document a line.
    """
    if watch:
        _watch_json(client) if as_json else _watch(client)
    found = survey(client, _ask_leader(client))
    status = found.status
    if as_json:
        print_json(document_of(status, found.silent))
    else:
        show(*drawn(status, found.unasked, found.silent), *found.remarks)
    ctx.exit(exits.OK if status.leader else exits.FAILED)


@cluster_command.command("transfer")
@click.argument("node", default="")
@pass_client
def transfer_lead(client: Client, node: str, as_json: bool) -> None:
    """Make NODE the leader, or the member that is most up to date.

    No request fails meanwhile. The command ends when another node is the leader.
    """
    if node:
        _check_target(node, ask(client))
    done = client.call(TransferLeadership(node))
    print_answer(done, f"{done.leader} is now the leader (term {done.term}).", as_json)


def _check_target(node: str, status: ClusterStatus) -> None:
    """Raises Failure for a node that cannot lead."""
    members = [MemberView(*member) for member in status.members]
    found = [member.role for member in members if member.node_id == node]
    if not found:
        names = list_text(member.node_id for member in members)
        raise Failure(f"{node} is not a member of the cluster; the members are {names}.")
    if found[0] in (MemberRole.UNREACHABLE, MemberRole.NON_VOTING, *OUTSIDE):
        raise Failure(f"{node} cannot become the leader now: it is {found[0]}.")


def ask(client: Client) -> ClusterStatus:
    """The leader's answer. If it does not answer, or cannot reach a member, the answers of all
    nodes are merged. Raises TaskqError."""
    status = _ask_leader(client)
    members = voters([MemberView(*one) for one in status.members])
    if status.leader == status.node_id and all(map(relied_on, members)):
        return status
    return survey(client, status).status


def _ask_leader(client: Client) -> ClusterStatus:
    """The leader's answer, or else that of the connected node. If that node was removed, it is
    shown beside the members. Raises TaskqError."""
    near: ClusterStatus = client.call(GetCluster(stale=True))
    removed = _removed(near)
    if removed is None and near.leader in ("", near.node_id):
        return _up_to_date(near)
    try:
        far: ClusterStatus = client.call(GetCluster(), LEADER_TIMEOUT_SECS)
    except (Unavailable, ConnectionFailed, OutcomeUnknown):
        if removed is None:
            return _up_to_date(near)
        far = _of_another(client, near)
    if removed is not None and all(one[0] != removed.node_id for one in far.members):
        far = far._replace(members=[*far.members, removed])
    return _up_to_date(far)


def _removed(status: ClusterStatus) -> MemberView | None:
    """The node that answered, if it was removed from the cluster."""
    for one in status.members:
        view = MemberView(*one)
        if view.node_id == status.node_id and view.role == MemberRole.REMOVED:
            return view
    return None


def _of_another(client: Client, near: ClusterStatus) -> ClusterStatus:
    """The answer of another node: the client has left the removed one, which serves no requests."""
    try:
        other: ClusterStatus = client.call(GetCluster(stale=True))
    except (Unavailable, ConnectionFailed, OutcomeUnknown):
        return near
    return other


def _up_to_date(status: ClusterStatus) -> ClusterStatus:
    """The status without old states of members that were added meanwhile."""
    members = [MemberView(*one) for one in status.members]
    return status._replace(
        members=[
            one._replace(state="")
            if one.role not in OUTSIDE and one.state.startswith(NO_MEMBER_YET)
            else one
            for one in members
        ]
    )


def document_of(status: ClusterStatus, silent: Sequence[str] | None = None) -> dict[str, Any]:
    """The document for `--json`. Times are in seconds, as in all documents of the command line."""
    document = status._asdict()
    document["cluster_time"] = document.pop("elapsed_ms") / 1000
    document["clock_ahead_secs"] = document.pop("clock_ahead_ms") / 1000
    document["wall_set_at"] = datetime_of(document.pop("wall_set_wall_ms"))
    document["wall_set_by_secs"] = document.pop("wall_set_by_ms") / 1000
    members = [MemberView(*member)._asdict() for member in status.members]
    for member in members:
        heard = member.pop("heard_ms_ago")
        member["heard_secs_ago"] = None if heard is None else heard / 1000
    document["members"] = members
    document["leader_unknown"] = bool(hiding_a_leader(status, silent))
    return document


def hiding_a_leader(status: ClusterStatus, silent: Sequence[str] | None = None) -> list[str]:
    """If the status has no leader: the members that did not answer, if they are enough to have one
    among themselves. `silent`: see `verdict`."""
    members = voters([MemberView(*one) for one in status.members])
    if silent is None:
        others = [one for one in members if one.node_id != status.node_id]
        silent = [one.node_id for one in others if one.role == MemberRole.UNREACHABLE]
    return list(silent) if not status.leader and len(silent) >= majority(members) else []


def leader_text(status: ClusterStatus, silent: Sequence[str] | None = None) -> str:
    """The leader's id, "none" or "unknown"."""
    return status.leader or ("unknown" if hiding_a_leader(status, silent) else "none")


def drawn(
    status: ClusterStatus, unasked: Sequence[str] | None = None, silent: Sequence[str] | None = None
) -> list[Any]:
    """The status as tables, with a row for each member, and a sentence that sums it up. `unasked`,
    `silent`: see `verdict`."""
    from taskq.cli.terminal.table import pairs, table

    members = [MemberView(*member) for member in status.members]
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
        remedy = f"run `{COMMAND}` there, and restart"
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
    state = next((one.state for one in members if one.state.startswith(WAITING)), "")
    commands = [f"  {one}" for one in state.split("`")[1::2]]
    return ["Nodes are waiting to be added:", *commands] if commands else []


def _row(member: MemberView) -> tuple[Any, ...]:
    from rich.text import Text

    styles: dict[str, str] = {role.value: style for role, style in _ROLE_STYLES.items()}
    return (
        member.node_id,
        Text(member.role, style=styles.get(member.role, "")),
        member.address,
        member.version,
        _known(member.match_index, count_text),
        _known(member.applied_index, count_text),
        _known(member.lag, count_text),
        _known(member.heard_ms_ago, lambda ms: f"{duration_text(ms / 1000)} ago"),
        _known(member.free_bytes, size_text),
        _known(member.log_bytes, size_text),
        "" if member.state.startswith(WAITING) else member.state,
    )


def _known(value: int | None, as_text: Callable[[int], str]) -> str:
    return "" if value is None else as_text(value)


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


def _watch_json(client: Client) -> None:
    """Prints a document every second, or an error. Ends with Ctrl-C."""
    while True:
        try:
            found = survey(client, _ask_leader(client))
            print_json_line(document_of(found.status, found.silent))
        except TaskqError as error:
            report(error, as_json=True)
        time.sleep(WATCH_SECS)


def _watch(client: Client) -> None:
    """Shows the status every second, or an error. Ends with Ctrl-C."""
    clear = _CLEAR if sys.stdout.isatty() else ""
    while True:
        try:
            found = survey(client, _ask_leader(client))
            parts = [*drawn(found.status, found.unasked, found.silent), *found.remarks]
        except TaskqError as error:
            parts = [sentence(error)]
        sys.stdout.write(clear)
        show(*parts)
        if not clear:
            note("")
        time.sleep(WATCH_SECS)
