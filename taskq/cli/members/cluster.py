"""`taskq cluster status`, `transfer` and `upgrade`, and the group of all commands on members."""

from __future__ import annotations

import sys
import time

import click

from taskq.cli import exits
from taskq.cli.command import CommandGroup, Failure, pass_client, report, sentence
from taskq.cli.members.members import add_member, remove_member, replace_member
from taskq.cli.members.recover import examine_command, recover_command
from taskq.cli.members.resize import resize_cluster
from taskq.cli.members.status import document_of, drawn
from taskq.cli.members.survey import ask, ask_leader, survey
from taskq.cli.terminal.output import ask as ask_person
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
_CLEAR = "\x1b[H\x1b[2J"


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

    Asks all nodes in the URL and all members. If no leader is found, the exit code is 1. With
    --watch and --json, it prints one JSON document a line.
    """
    if watch:
        _watch_json(client) if as_json else _watch(client)
    found = survey(client, ask_leader(client))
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
    members = status.members
    found = [member.role for member in members if member.node_id == node]
    if not found:
        names = list_text(member.node_id for member in members)
        raise Failure(f"{node} is not a member of the cluster; the members are {names}.")
    if found[0] in (MemberRole.UNREACHABLE, MemberRole.NON_VOTING, *OUTSIDE):
        raise Failure(f"{node} cannot become the leader now: it is {found[0]}.")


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

    This is the last step of a rolling upgrade. Before it, the cluster uses nothing that the old
    version does not know, and every node can go back to that version. After it there is no way
    back: nodes of the old version refuse to start.
    """
    status: ClusterStatus = client.call(GetCluster())
    target = level or status.level_possible
    if target > status.level and not yes:
        question = (
            f"Raise the feature level from {status.level} to {target}? This cannot be undone."
        )
        if not ask_person(question):
            raise Failure(
                "Nothing was changed. Pass --yes to raise the level without confirmation."
            )
    done = client.call(UpgradeCluster(level or 0))
    if as_json:
        print_json(done)
    elif done.level == done.before:
        print_text(f"The cluster is already at feature level {done.level}; nothing was changed.")
    else:
        print_text(f"The cluster is now at feature level {done.level} (it was {done.before}).")


def _watch_json(client: Client) -> None:
    """Prints a document every second, or an error. Ends with Ctrl-C."""
    while True:
        try:
            found = survey(client, ask_leader(client))
            print_json_line(document_of(found.status, found.silent))
        except TaskqError as error:
            report(error, as_json=True)
        time.sleep(WATCH_SECS)


def _watch(client: Client) -> None:
    """Shows the status every second, or an error. Ends with Ctrl-C."""
    clear = _CLEAR if sys.stdout.isatty() else ""
    while True:
        try:
            found = survey(client, ask_leader(client))
            parts = [*drawn(found.status, found.unasked, found.silent), *found.remarks]
        except TaskqError as error:
            parts = [sentence(error)]
        sys.stdout.write(clear)
        show(*parts)
        if not clear:
            note("")
        time.sleep(WATCH_SECS)
