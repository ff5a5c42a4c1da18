"""`taskq cluster add`, `remove` and `replace`. Each repeats its request until the change is
done."""

from __future__ import annotations

import time
from typing import Any

import click

from taskq.cli.command import DURATION, Command, Failure, cluster_options, connected, pass_client
from taskq.cli.members.changing import insist
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.quantity import list_text
from taskq.client import Client
from taskq.commands import AddMember, RemoveMember
from taskq.errors import NotFound
from taskq.results import MemberChange

TIMEOUT = "10m"
# Takes the place of an address in raft.peers that the cluster does not know.
PLACE = "HOST:PORT"

timeout_option = click.option(
    "--timeout",
    "timeout",
    type=DURATION,
    default=TIMEOUT,
    show_default=True,
    help="How long to wait. The change may still complete after that.",
)


@click.command("add", cls=Command)
@click.argument("node")
@click.argument("address")
@timeout_option
@pass_client
def add_member(client: Client, node: str, address: str, timeout: float, as_json: bool) -> None:
    """Make NODE a member. ADDRESS is its Raft port (host:port).

    Start the node with an empty data folder, raft.enabled, and raft.peers naming the members and
    itself. The command waits until it is there. It gets the log while the cluster keeps running,
    and becomes a member when it has caught up.
    """
    done = insist(client, AddMember(node, address), timeout)
    _tell(done, f"{node} is now a member", as_json)
    if not as_json and len(done.configured) < len(done.members):
        print_text(advice(done))


@click.command("remove", cls=Command)
@click.argument("node")
@timeout_option
@pass_client
def remove_member(client: Client, node: str, timeout: float, as_json: bool) -> None:
    """Remove NODE from the cluster, or stop adding it.

    It is refused if the remaining members would have no majority. If NODE is the leader, another
    member takes over first. A removed node serves no requests; you can stop it at any time.
    """
    done = insist(client, RemoveMember(node), timeout)
    _tell(done, f"{node} was removed", as_json)


@click.command("replace", cls=Command)
@click.argument("old")
@click.argument("new")
@click.argument("address")
@timeout_option
@cluster_options
def replace_member(
    old: str,
    new: str,
    address: str,
    timeout: float,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Replace OLD by NEW, whose Raft port is at ADDRESS: add NEW, then remove OLD.

    OLD need not be running. If its removal is refused, NEW stays a member, and the same command
    continues from there.
    """
    if old == new:
        raise click.UsageError("OLD and NEW must differ: a new node needs a new id")
    until = time.monotonic() + timeout
    with connected(url, request_timeout) as client:
        insist(client, AddMember(new, address), timeout)
        try:
            done = insist(client, RemoveMember(old), until - time.monotonic())
        except NotFound:
            raise Failure(
                f"{new} is now a member. {old} was not one, so nothing was removed."
            ) from None
    _tell(done, f"{new} is now a member; {old} was removed", as_json)
    if not as_json and len(done.configured) < len(done.members):
        print_text(advice(done))


def _tell(done: MemberChange, text: str, as_json: bool) -> None:
    if as_json:
        document: dict[str, Any] = done._asdict()
        document["members"] = [{"node_id": one, "address": at} for one, at in done.members]
        print_json(document)
        return
    members = list_text(one for one, _ in done.members)
    print_text(f"{text}: the members are {members}.")


def advice(done: MemberChange) -> str:
    """The raft.peers that all members need: a node that has lost its disk knows the others only
    from its configuration."""
    peers = ",".join(f"{one}={at or PLACE}" for one, at in done.members)
    text = f"Before you restart a member, list all members in its raft.peers: {peers}"
    unknown = [one for one, at in done.members if not at]
    if not unknown:
        return text
    what = "address of the Raft port" if len(unknown) == 1 else "addresses of the Raft ports"
    return f"{text}\nReplace {PLACE} with the {what} of {list_text(unknown)}."
