"""Implements `taskq cluster add`, `remove` and `replace`.

A membership change can take minutes, and the leader may change in that time. Each command therefore
repeats its request and prints the progress until the change is complete.
"""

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
# Shown in the suggested `raft.peers` if the cluster does not know a member's address.
ADDRESS_PLACEHOLDER = "HOST:PORT"

timeout_option = click.option(
    "--timeout",
    "timeout",
    type=DURATION,
    default=TIMEOUT,
    show_default=True,
    help="How long to wait. The change may still complete after that.",
)

# The pause before a request is repeated.
AGAIN_SECS = 0.3
# The minimum interval between two progress messages.
PROGRESS_INTERVAL_SECS = 1.0
# How long to wait for a leader. This allows for a restart of all nodes and an election.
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

    Start the node with an empty data folder and raft.enabled. Its raft.peers must list the members
    and the node itself. The command waits until the node is reachable. The node copies the log
    while the cluster keeps running, and becomes a member when it has caught up.
    """
    reply = insist(client, AddMember(node, address), timeout)
    _print_outcome(reply, f"{node} is now a member", as_json)
    # `configured` lists the members whose `raft.peers` setting is up to date.
    if not as_json and len(reply.configured) < len(reply.members):
        print_text(advice(reply))


@click.command("remove", cls=Command)
@click.argument("node")
@timeout_option
@pass_client
def remove_member(client: Client, node: str, timeout: float, as_json: bool) -> None:
    """Remove NODE from the cluster, or stop adding it.

    It is refused if the remaining members would have no majority. If NODE is the leader, another
    member takes over first. A removed node serves no requests; you can stop it at any time.
    """
    reply = insist(client, RemoveMember(node), timeout)
    _print_outcome(reply, f"{node} was removed", as_json)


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

    OLD need not be running. If its removal is refused, NEW stays a member. Run the same command
    again to retry the removal.
    """
    if old == new:
        raise click.UsageError("OLD and NEW must differ: a new node needs a new id")
    deadline = time.monotonic() + timeout
    with connected(url, request_timeout) as client:
        insist(client, AddMember(new, address), timeout)
        try:
            reply = insist(client, RemoveMember(old), deadline - time.monotonic())
        except NotFound:
            raise Failure(
                f"{new} is now a member. {old} was not one, so nothing was removed."
            ) from None
    _print_outcome(reply, f"{new} is now a member; {old} was removed", as_json)
    # `configured` lists the members whose `raft.peers` setting is up to date.
    if not as_json and len(reply.configured) < len(reply.members):
        print_text(advice(reply))


def _print_outcome(reply: MemberChange, text: str, as_json: bool) -> None:
    if as_json:
        document: dict[str, Any] = reply._asdict()
        document["members"] = [
            {"node_id": node_id, "address": address} for node_id, address in reply.members
        ]
        print_json(document)
        return
    members = list_text(node_id for node_id, _ in reply.members)
    print_text(f"{text}: the members are {members}.")


def advice(reply: MemberChange) -> str:
    """Returns advice to list all members in the `raft.peers` setting.

    A node that has lost its disk can find the other members only through that setting.
    """
    peers = ",".join(
        f"{node_id}={address or ADDRESS_PLACEHOLDER}" for node_id, address in reply.members
    )
    text = f"Before you restart a member, list all members in its raft.peers: {peers}"
    unknown = [node_id for node_id, address in reply.members if not address]
    if not unknown:
        return text
    noun = "address of the Raft port" if len(unknown) == 1 else "addresses of the Raft ports"
    return f"{text}\nReplace {ADDRESS_PLACEHOLDER} with the {noun} of {list_text(unknown)}."


def insist(client: Client, change: AddMember | RemoveMember, timeout: float) -> MemberChange:
    """Repeats the request `change` until the change is complete, and returns the final reply.

    Raises TaskqError if the leader refuses the change, if there is no leader, or after `timeout`
    seconds.
    """
    try:
        return _repeat_until_done(client, change, timeout)
    except KeyboardInterrupt:
        note("")
        text = "If the change has started, it continues; the same command shows its progress"
        if isinstance(change, AddMember):
            text += f", and `taskq cluster remove {change.node_id}` stops it"
        note(f"{text}.")
        raise click.exceptions.Exit(exits.INTERRUPTED) from None


def _repeat_until_done(
    client: Client, change: AddMember | RemoveMember, timeout: float
) -> MemberChange:
    last_reply_at = time.monotonic()
    deadline = last_reply_at + timeout
    progress = ChangeProgress(f"{change.node_id}: ")
    # Whether a node has answered "no leader" since the last progress reply.
    leaderless = False
    # While the leader cannot reach the new node, this message says why. It is printed instead of
    # the less informative stage name "connecting".
    waiting_message = ""
    while True:
        try:
            # The request is idempotent. Repeating it only returns the progress of the change.
            reply: MemberChange = client.call(change)
            if reply.stage == ChangeStage.DONE:
                return reply
            if reply.stage != ChangeStage.CONNECTING:
                waiting_message = ""
            text = waiting_message or _stage_text(reply)
            last_reply_at = time.monotonic()
            leaderless = False
            progress.report(text)
        except (Unavailable, OutcomeUnknown, ConnectionFailed) as error:
            text = str(error)
            if getattr(error, "code", None) == ErrorCode.NO_LEADER:
                leaderless = True
            if time.monotonic() - last_reply_at >= LEADERLESS_SECS:
                if not isinstance(error, ConnectionFailed) and leaderless:
                    raise Failure(NO_LEADER) from error
                raise
            progress.trouble(text)
        except RequestRefused as error:
            waiting_message = _waiting_message(change, error)
            if not waiting_message:
                raise
            text = waiting_message
            last_reply_at = time.monotonic()
            progress.report(text)
        if time.monotonic() >= deadline:
            raise Failure(
                f"Not finished after {duration_text(timeout)} ({change.node_id}: {text})."
                " The change may still complete. Run the same command again to wait for it."
            )
        time.sleep(AGAIN_SECS)


def _waiting_message(change: AddMember | RemoveMember, refusal: RequestRefused) -> str:
    """Returns a progress message if `refusal` only means that the new node is not reachable yet.

    Returns an empty string if waiting would not help.
    """
    unreached = parse_unreachable(refusal.message)
    if unreached is None or not isinstance(change, AddMember):
        return ""
    host, _, port = change.address.rpartition(":")
    if unreached.reported_port:
        # The new node is running, and has told the leader its own address. So the address that the
        # user gave is probably wrong.
        if unreached.reported_port != port:
            return ""
        # A host name may just not be in DNS yet, but waiting cannot fix a wrong IP address.
        is_ip_address = is_number(host.strip("[]"))
        if is_ip_address:
            return ""
    return f"waiting for it at {change.address}. {unreached.hint}"


class ChangeProgress:
    """Prints throttled progress messages without repetitions. Each line begins with `prefix`."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self._last_text = ""
        self._last_printed_at = -PROGRESS_INTERVAL_SECS  # The first message is never throttled.
        self._printed_problems: set[str] = set()

    def report(self, text: str) -> None:
        """Prints the progress that a leader reported."""
        self._printed_problems.clear()
        self._print_throttled(text)

    def trouble(self, text: str) -> None:
        """Prints why a request failed, unless that was printed since the last progress report."""
        if text not in self._printed_problems and self._print_throttled(text):
            self._printed_problems.add(text)

    def _print_throttled(self, text: str) -> bool:
        """Prints `text` unless it is a repetition or comes too soon. Returns True if it printed."""
        now = time.monotonic()
        if text == self._last_text or now - self._last_printed_at < PROGRESS_INTERVAL_SECS:
            return False
        self._last_text = text
        self._last_printed_at = now
        note(f"{self._prefix}{text}")
        return True


def _stage_text(reply: MemberChange) -> str:
    if reply.stage == ChangeStage.CATCHING_UP and reply.lag is not None:
        return f"{reply.stage}, {count_text(reply.lag)} entries to go"
    return reply.stage
