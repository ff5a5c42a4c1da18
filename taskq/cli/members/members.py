"""`taskq cluster add`, `remove` and `replace`. Each repeats its request until the change is
done."""

from __future__ import annotations

import time
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import DURATION, Command, Failure, cluster_options, connected, pass_client
from taskq.cli.terminal.output import note, print_json, print_text
from taskq.cli.terminal.quantity import count_text, list_text
from taskq.client import Client
from taskq.commands import AddMember, RemoveMember
from taskq.errors import ConnectionFailed, ErrorCode, NotFound, OutcomeUnknown, Unavailable
from taskq.results import ChangeStage, MemberChange
from taskq.text.duration import duration_text

AGAIN_SECS = 0.3
# Progress is printed when it has changed, at most this often. Seconds.
TELL_SECS = 1.0
TIMEOUT = "10m"
# How long to wait for a leader. An election takes a few seconds, a restart of all nodes a few more.
LEADERLESS_SECS = 30.0
NO_LEADER = (
    "There is no leader, so members cannot be changed. `taskq cluster status` shows which members"
    " are missing."
)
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

    Start the node first, with an empty data folder, raft.enabled, and raft.peers naming the members
    and itself. It gets the log while the cluster keeps running, and becomes a member when it has
    caught up.
    """
    done = _insist(client, AddMember(node, address), timeout)
    _tell(done, f"{node} is now a member", as_json)
    if not as_json:
        print_text(_advice(done))


@click.command("remove", cls=Command)
@click.argument("node")
@timeout_option
@pass_client
def remove_member(client: Client, node: str, timeout: float, as_json: bool) -> None:
    """Remove NODE from the cluster, or stop adding it.

    It is refused if the remaining members would have no majority. If NODE is the leader, another
    member takes over first. A removed node serves no requests; you can stop it at any time.
    """
    done = _insist(client, RemoveMember(node), timeout)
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
        _insist(client, AddMember(new, address), timeout)
        try:
            done = _insist(client, RemoveMember(old), until - time.monotonic())
        except NotFound:
            raise Failure(
                f"{new} is now a member. {old} was not one, so nothing was removed."
            ) from None
    _tell(done, f"{new} is now a member; {old} was removed", as_json)
    if not as_json:
        print_text(_advice(done))


def _insist(client: Client, change: AddMember | RemoveMember, timeout: float) -> MemberChange:
    """Repeats the request until the change is done. Raises TaskqError if the leader refuses it, if
    there is no leader, or after a time-out."""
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
    teller = _Teller(change.node_id)
    leaderless = False
    while True:
        try:
            # Repeating the request starts no second change: the answer says how far it is.
            told: MemberChange = client.call(change)
            if told.stage == ChangeStage.DONE:
                return told
            text, answered, leaderless = _in_words(told), time.monotonic(), False
            teller.progress(text)
        except (Unavailable, OutcomeUnknown, ConnectionFailed) as error:
            text = str(error)
            leaderless |= getattr(error, "code", None) == ErrorCode.NO_LEADER
            if time.monotonic() - answered >= LEADERLESS_SECS:
                if isinstance(error, ConnectionFailed) or not leaderless:
                    raise
                raise Failure(NO_LEADER) from error
            teller.trouble(text)
        if time.monotonic() >= until:
            raise Failure(
                f"Not finished after {duration_text(timeout)} ({change.node_id}: {text}). The"
                " change may still complete. Run the same command again to wait for it."
            )
        time.sleep(AGAIN_SECS)


class _Teller:
    """Prints progress at a pace that people can read, and each problem once."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._said, self._said_at = "", -TELL_SECS
        self._troubles: set[str] = set()

    def progress(self, text: str) -> None:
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
        note(f"{self._node_id}: {text}")
        return True


def _in_words(told: MemberChange) -> str:
    if told.stage == ChangeStage.CATCHING_UP and told.lag is not None:
        return f"{told.stage}, {count_text(told.lag)} entries to go"
    return told.stage


def _tell(done: MemberChange, text: str, as_json: bool) -> None:
    if as_json:
        document: dict[str, Any] = done._asdict()
        document["members"] = [{"node_id": one, "address": at} for one, at in done.members]
        print_json(document)
        return
    members = list_text(one for one, _ in done.members)
    print_text(f"{text}: the members are {members}.")


def _advice(done: MemberChange) -> str:
    """The raft.peers that all members need: a node that has lost its disk knows the others only
    from its configuration."""
    peers = ",".join(f"{one}={at or PLACE}" for one, at in done.members)
    text = f"Before you restart a member, list all members in its raft.peers: {peers}"
    unknown = [one for one, at in done.members if not at]
    if not unknown:
        return text
    what = "address of the Raft port" if len(unknown) == 1 else "addresses of the Raft ports"
    return f"{text}\nReplace {PLACE} with the {what} of {list_text(unknown)}."
