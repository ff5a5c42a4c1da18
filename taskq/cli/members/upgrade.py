"""`taskq cluster upgrade`, which raises the feature level as the last step of a rolling upgrade,
and the line about levels in `taskq cluster status`."""

from __future__ import annotations

from collections.abc import Sequence

import click

from taskq.cli.command import Command, Failure, pass_client
from taskq.cli.terminal.output import ask as ask_person
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.quantity import list_text
from taskq.client import Client
from taskq.commands import GetCluster, UpgradeCluster
from taskq.levels import LEVEL_LIMIT
from taskq.results import ClusterStatus, MemberView


@click.command("upgrade", cls=Command)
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


def level_text(status: ClusterStatus, members: Sequence[MemberView]) -> str:
    """The level, and whether it can be raised."""
    told = f"{status.level}"
    silent = [member.node_id for member in members if not member.version]
    if not status.level_possible and silent:
        return f"{told} (no response from {list_text(silent)})"
    if status.level_possible > status.level:
        return (
            f"{told}; all members can run {status.level_possible}: taskq cluster upgrade raises it"
        )
    highest = max((member.level_max or 0 for member in members), default=0)
    # May be empty: a member can answer here, and yet be unknown to the leader.
    older = [one.node_id for one in members if (one.level_max or 0) < highest]
    if highest > status.level and older:
        return f"{told}; {list_text(older)} cannot run {highest} yet"
    return told
