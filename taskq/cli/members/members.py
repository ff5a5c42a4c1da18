"""`taskq cluster add`, `remove` and `replace`.

A change of members can take minutes, and the leader may change meanwhile. So each command repeats
its request until the answer says that the change is done, and prints the progress.
"""

from __future__ import annotations

import time
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import DURATION, Command, Failure, cluster_options, connected, pass_client
from taskq.cli.terminal.output import note, print_json, print_text
from taskq.cli.terminal.quantity import count_text, list_text
from taskq.client import Client
from taskq.client.network.names import is_number
from taskq.commands import AddMember, RemoveMember
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from taskq.membership.texts import parse_unreachable
from taskq.results import ChangeStage, MemberChange
from taskq.text.duration import duration_text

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


AGAIN_SECS = 0.3
# Progress is printed when it has changed, at most this often. Seconds.
TELL_SECS = 1.0
# How long to wait for a leader. An election takes a few seconds, a restart of all nodes a few more.
LEADERLESS_SECS = 30.0
NO_LEADER = (
    "The node that was asked knows no leader, so it cannot change the members. `taskq cluster"
    " status` shows whether it is cut off, or which members are missing."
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


def insist(client: Client, change: AddMember | RemoveMember, timeout: float) -> MemberChange:
    """Repeats the request until the change is done. Raises TaskqError if the leader refuses it, if
    no leader is known, or after a time-out."""
    try:
        return _asked_until_done(client, change, timeout)
    except KeyboardInterrupt:
        note("")
        text = "If the change has started, it continues; the same command shows its progress"
        if isinstance(change, AddMember):
            text += f", and `taskq cluster remove {change.node_id}` stops it"
        note(f"{text}.")
        raise click.exceptions.Exit(exits.INTERRUPTED) from None


def _asked_until_done(
    client: Client, change: AddMember | RemoveMember, timeout: float
) -> MemberChange:
    answered = time.monotonic()
    until = answered + timeout
    progress = ChangeProgress(f"{change.node_id}: ")
    leaderless, absent = False, ""
    while True:
        try:
            # Repeating the request starts no second change: the answer says how far it is.
            reply: MemberChange = client.call(change)
            if reply.stage == ChangeStage.DONE:
                return reply
            absent = absent if reply.stage == ChangeStage.CONNECTING else ""
            text, answered, leaderless = absent or _in_words(reply), time.monotonic(), False
            progress.report(text)
        except (Unavailable, OutcomeUnknown, ConnectionFailed) as error:
            text = str(error)
            leaderless |= getattr(error, "code", None) == ErrorCode.NO_LEADER
            if time.monotonic() - answered >= LEADERLESS_SECS:
                if isinstance(error, ConnectionFailed) or not leaderless:
                    raise
                raise Failure(NO_LEADER) from error
            progress.trouble(text)
        except RequestRefused as error:
            text = absent = _still_coming(change, error)
            if not absent:
                raise
            answered = time.monotonic()
            progress.report(text)
        if time.monotonic() >= until:
            raise Failure(
                f"Not finished after {duration_text(timeout)} ({change.node_id}: {text})."
                " The change may still complete. Run the same command again to wait for it."
            )
        time.sleep(AGAIN_SECS)


def _still_coming(change: AddMember | RemoveMember, refusal: RequestRefused) -> str:
    """If the leader has not found a node that may yet come: what is waited for. Else empty."""
    unreached = parse_unreachable(refusal.message)
    if unreached is None or not isinstance(change, AddMember):
        return ""
    host, _, port = change.address.rpartition(":")
    reported_port = unreached.reported_port
    # A node may have several names, and name servers may not know the given one yet.
    if reported_port and (reported_port != port or is_number(host.strip("[]"))):
        return ""
    return f"waiting for it at {change.address}. {unreached.hint}"


class ChangeProgress:
    """Prints progress at a pace that people can read, and each problem once. Each line begins with
    `prefix`."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self._said, self._said_at = "", -TELL_SECS
        self._troubles: set[str] = set()

    def report(self, text: str) -> None:
        """Prints the progress that a leader reported."""
        self._troubles.clear()
        self._tell(text)

    def trouble(self, text: str) -> None:
        """Prints why there is no answer."""
        if text not in self._troubles and self._tell(text):
            self._troubles.add(text)

    def _tell(self, text: str) -> bool:
        now = time.monotonic()
        if text == self._said or now - self._said_at < TELL_SECS:
            return False
        self._said, self._said_at = text, now
        note(f"{self._prefix}{text}")
        return True


def _in_words(reply: MemberChange) -> str:
    if reply.stage == ChangeStage.CATCHING_UP and reply.lag is not None:
        return f"{reply.stage}, {count_text(reply.lag)} entries to go"
    return reply.stage
