"""Defines the `taskq cluster` group and its commands `status`, `transfer` and `upgrade`.

`upgrade` raises the cluster's feature level, a number that determines which features are enabled.
The group's other commands are defined in the neighbouring modules.
"""

import sys
import time

import click

from taskq.cli import exits
from taskq.cli.command import CommandGroup, Failure, pass_client, report, sentence
from taskq.cli.members.members import add_member, remove_member, replace_member
from taskq.cli.members.recover import examine_command, recover_command
from taskq.cli.members.resize import resize_cluster
from taskq.cli.members.status import document_of, render_status
from taskq.cli.members.survey import ask as fetch_status
from taskq.cli.members.survey import ask_leader, survey
from taskq.cli.terminal.output import ask as ask_user
from taskq.cli.terminal.output import (
    note,
    print_answer,
    print_json,
    print_json_line,
    print_text,
    show,
)
from taskq.cli.terminal.quantity import list_text
from taskq.client import Client
from taskq.commands import GetCluster, TransferLeadership, UpgradeCluster
from taskq.errors import TaskqError
from taskq.levels import LEVEL_LIMIT
from taskq.membership.quorum import (
    OUTSIDE,
)
from taskq.results import ClusterStatus, MemberRole

WATCH_SECS = 1.0
_CLEAR_SCREEN = "\x1b[H\x1b[2J"


@click.group("cluster", cls=CommandGroup)
def cluster_command() -> None:
    """Show, add and remove members, change the leader, finish an upgrade."""


for command in (
    add_member,
    remove_member,
    replace_member,
    resize_cluster,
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

    This queries all nodes in the URL and all members. If no leader is found, the exit code is 1.
    With --watch and --json, it prints one JSON document per line.
    """
    # The two watch functions never return. They end with KeyboardInterrupt.
    if watch and as_json:
        _watch_json(client)
    elif watch:
        _watch(client)
    # `survey` queries all nodes and merges their answers. Its result also lists the members that
    # gave no answer (`silent`), and those whose address is unknown (`unasked`).
    cluster = survey(client, ask_leader(client))
    status = cluster.status
    if as_json:
        print_json(document_of(status, cluster.silent))
    else:
        show(*render_status(status, cluster.unasked, cluster.silent), *cluster.remarks)
    ctx.exit(exits.OK if status.leader else exits.FAILED)


@cluster_command.command("transfer")
@click.argument("node", default="")
@pass_client
def transfer_lead(client: Client, node: str, as_json: bool) -> None:
    """Make NODE the leader. By default, the healthiest and most up-to-date member is chosen.

    No request fails during the transfer. The command waits until the new leader has taken over.
    """
    if node:
        status = fetch_status(client)
        _check_target(node, status)
    reply = client.call(TransferLeadership(node))
    print_answer(reply, f"{reply.leader} is now the leader (term {reply.term}).", as_json)


def _check_target(node: str, status: ClusterStatus) -> None:
    """Raises Failure for a node that cannot lead."""
    members = status.members
    roles = [member.role for member in members if member.node_id == node]
    if not roles:
        names = list_text(member.node_id for member in members)
        raise Failure(f"{node} is not a member of the cluster; the members are {names}.")
    role = roles[0]
    # `OUTSIDE` contains the roles of nodes that are still being added or have been removed.
    if role in (MemberRole.UNREACHABLE, MemberRole.NON_VOTING, *OUTSIDE):
        raise Failure(f"{node} cannot become the leader now: it is {role}.")


@cluster_command.command("upgrade")
@click.option(
    "--level",
    type=click.IntRange(1, LEVEL_LIMIT),
    help="The new level. Default: the highest that all members can run.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_client
def upgrade_cluster(client: Client, level: int | None, yes: bool, as_json: bool) -> None:
    """Raise the feature level, after every node runs the new version.

    This is the last step of a rolling upgrade. Until then, the cluster uses no new features, and
    any node can be downgraded. Afterwards, nodes with the old version refuse to start. This step
    cannot be undone.
    """
    status: ClusterStatus = client.call(GetCluster())
    target = level or status.level_possible
    if target > status.level and not yes:
        question = (
            f"Raise the feature level from {status.level} to {target}? This cannot be undone."
        )
        if not ask_user(question):
            raise Failure(
                "Nothing was changed. Pass --yes to raise the level without confirmation."
            )
    reply = client.call(UpgradeCluster(level or 0))  # 0 selects the highest possible level.
    if as_json:
        print_json(reply)
    elif reply.level == reply.before:
        print_text(f"The cluster is already at feature level {reply.level}; nothing was changed.")
    else:
        print_text(f"The cluster is now at feature level {reply.level} (it was {reply.before}).")


def _watch_json(client: Client) -> None:
    """Prints the status or an error as a line of JSON every second, until Ctrl-C."""
    while True:
        try:
            cluster = survey(client, ask_leader(client))
            print_json_line(document_of(cluster.status, cluster.silent))
        except TaskqError as error:
            report(error, as_json=True)
        time.sleep(WATCH_SECS)


def _watch(client: Client) -> None:
    """Shows the status or an error every second, until Ctrl-C."""
    clear = _CLEAR_SCREEN if sys.stdout.isatty() else ""
    while True:
        try:
            cluster = survey(client, ask_leader(client))
            parts = [
                *render_status(cluster.status, cluster.unasked, cluster.silent),
                *cluster.remarks,
            ]
        except TaskqError as error:
            parts = [sentence(error)]
        sys.stdout.write(clear)
        show(*parts)
        if not clear:
            note("")
        time.sleep(WATCH_SECS)
