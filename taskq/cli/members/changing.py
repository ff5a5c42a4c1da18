"""Repeats a request to add or remove a member until the change is done, and shows its progress."""

from __future__ import annotations

import re
import time

import click

from taskq.cli import exits
from taskq.cli.command import Failure
from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text
from taskq.client import Client
from taskq.client.network.names import is_number
from taskq.commands import AddMember, RemoveMember
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, RequestRefused, Unavailable
from taskq.results import ChangeStage, MemberChange
from taskq.text.duration import duration_text

AGAIN_SECS = 0.3
# Progress is printed when it has changed, at most this often. Seconds.
TELL_SECS = 1.0
# How long to wait for a leader. An election takes a few seconds, a restart of all nodes a few more.
LEADERLESS_SECS = 30.0
NO_LEADER = (
    "The node that was asked knows no leader, so it cannot change the members. `taskq cluster"
    " status` shows whether it is cut off, or which members are missing."
)
# How a leader refuses a node that it has not reached for some seconds, since version 0.2.0.
_UNREACHED = re.compile(r"cannot be reached at \S+: nothing was changed\. (?P<hint>.*)")
_ELSEWHERE = re.compile(r"reports that its Raft port is at \S+:(?P<port>\d+)")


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
    teller = Teller(f"{change.node_id}: ")
    leaderless, absent = False, ""
    while True:
        try:
            # Repeating the request starts no second change: the answer says how far it is.
            told: MemberChange = client.call(change)
            if told.stage == ChangeStage.DONE:
                return told
            absent = absent if told.stage == ChangeStage.CONNECTING else ""
            text, answered, leaderless = absent or _in_words(told), time.monotonic(), False
            teller.progress(text)
        except (Unavailable, OutcomeUnknown, ConnectionFailed) as error:
            text = str(error)
            leaderless |= getattr(error, "code", None) == ErrorCode.NO_LEADER
            if time.monotonic() - answered >= LEADERLESS_SECS:
                if isinstance(error, ConnectionFailed) or not leaderless:
                    raise
                raise Failure(NO_LEADER) from error
            teller.trouble(text)
        except RequestRefused as error:
            text = absent = _still_coming(change, error)
            if not absent:
                raise
            answered = time.monotonic()
            teller.progress(text)
        if time.monotonic() >= until:
            raise Failure(
                f"Not finished after {duration_text(timeout)} ({change.node_id}: {text})."
                " The change may still complete. Run the same command again to wait for it."
            )
        time.sleep(AGAIN_SECS)


def _still_coming(change: AddMember | RemoveMember, refusal: RequestRefused) -> str:
    """If the leader has not found a node that may yet come: what is waited for. Else empty."""
    unreached = _UNREACHED.search(refusal.message)
    if unreached is None or not isinstance(change, AddMember):
        return ""
    host, _, port = change.address.rpartition(":")
    elsewhere = _ELSEWHERE.search(refusal.message)
    # A node may have several names, and name servers may not know the given one yet.
    if elsewhere and (elsewhere["port"] != port or is_number(host.strip("[]"))):
        return ""
    return f"waiting for it at {change.address}. {unreached['hint']}"


class Teller:
    """Prints progress at a pace that people can read, and each problem once. Each line begins with
    `prefix`."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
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
        note(f"{self._prefix}{text}")
        return True


def _in_words(told: MemberChange) -> str:
    if told.stage == ChangeStage.CATCHING_UP and told.lag is not None:
        return f"{told.stage}, {count_text(told.lag)} entries to go"
    return told.stage
