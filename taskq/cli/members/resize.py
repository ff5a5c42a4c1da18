"""`taskq cluster resize`: makes the members follow the replicas of a StatefulSet.

The wanted members are NAME-0, NAME-1 and so on, as a StatefulSet names its pods. The command keeps
nothing: before each step it asks the leader and plans again. So an interrupted run can be repeated,
and two runs with the same count may overlap.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import click

from taskq.cli.command import Command, Failure, pass_client, warn
from taskq.cli.members.members import (
    AGAIN_SECS,
    LEADERLESS_SECS,
    ChangeProgress,
    advice,
    insist,
    timeout_option,
)
from taskq.cli.members.survey import ask_each, survey
from taskq.cli.terminal.output import note, print_json, print_text
from taskq.cli.terminal.quantity import list_text
from taskq.client import Client
from taskq.client.network.tls import NO_TLS
from taskq.commands import AddMember, GetCluster, RemoveMember, TransferLeadership
from taskq.errors import ConnectionFailed, OutcomeUnknown, PermissionDenied, Unavailable
from taskq.membership.quorum import majority, missing, relied_on, voters
from taskq.results import ClusterStatus, MemberChange, MemberRole, MemberView
from taskq.text.duration import duration_text

COUNT_MAX = 99
# Under load a member may be behind for a moment. A refusal waits so long for it. Seconds.
RECOVERY_SECS = 5.0
# How many names beyond the wanted ones are looked up if the cluster cannot be asked.
BEYOND_COUNT = 8
# A removed node serves for so long, while the Service for clients drops it.
GRACE_MS = 15_000
NODE = "{node}"

_TLS_DIFFERS = (
    "The nodes do not use TLS, and this command does. TLS cannot be enabled one node at a time:"
    " stop all nodes first, with `kubectl delete statefulset NAME --cascade=foreground`."
)
_NO_ANSWER = (Unavailable, OutcomeUnknown, ConnectionFailed)


_NUMBERED = re.compile(r"(?P<name>.+)-(?P<number>0|[1-9][0-9]*)")


def _checked_address(_ctx: click.Context, _param: click.Parameter, text: str | None) -> str | None:
    if text is not None and (NODE not in text or not text.rpartition(":")[2].isdecimal()):
        raise click.BadParameter(f"must be HOST:PORT with {NODE}, such as {NODE}.taskq-peers:6380")
    return text


@click.command("resize", cls=Command)
@click.argument("count", type=click.IntRange(1, COUNT_MAX))
@click.option("--name", metavar="NAME", help="The StatefulSet. Default: as the members are named.")
@click.option(
    "--address",
    metavar="HOST:PORT",
    callback=_checked_address,
    help=f"The Raft port of a new node. Default: {NODE}.NAME-peers:6380.",
)
@click.option("--only-remove", is_flag=True, help="Add no members. For use before scaling.")
@timeout_option
@pass_client
def resize_cluster(
    client: Client,
    count: int,
    name: str | None,
    address: str | None,
    only_remove: bool,
    timeout: float,
    as_json: bool,
) -> None:
    """Make the first COUNT pods of a StatefulSet the members: NAME-0, NAME-1 and so on.

    Run it after scaling up, and before scaling down. It waits for new pods, and changes one member
    at a time. If the remaining members would have no healthy majority, it changes nothing. You can
    run it again at any time.
    """
    if count % 2 == 0:
        warn(f"{count} members survive no more failures than {count - 1}. Use an odd number.")
    run = _Resizing(client, count, name, address, only_remove, timeout)
    try:
        status = run.to_end()
    except KeyboardInterrupt:
        note(f"\n{run.so_far()} The same command continues from there.")
        raise
    members = [] if status is None else voters(status.members)
    if as_json:
        ids = [one.node_id for one in members]
        print_json({"members": ids, "added": run.added, "removed": run.removed})
        return
    listed = f" The members are {list_text(one.node_id for one in members)}." if members else ""
    print_text(f"{run.so_far()}{listed}")
    # A pod that restarts gets the configuration that the newest pod has.
    if run.last_change and run.added and run.added[-1] not in run.last_change.configured:
        print_text(advice(run.last_change))
    if run.removed and (ailing := [one.node_id for one in members if not relied_on(one)]):
        warn(f"not healthy: {list_text(ailing)}. See `taskq cluster status`.")


@dataclass
class _Resizing:
    """One run of the command."""

    client: Client
    count: int
    name: str | None
    address: str | None
    only_remove: bool
    timeout: float
    added: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    last_change: MemberChange | None = None

    def __post_init__(self) -> None:
        self._until = time.monotonic() + self.timeout
        self._progress = ChangeProgress()
        self._changed: set[str] = set()

    def so_far(self) -> str:
        """What was changed, as a sentence."""
        lists = (("added", self.added), ("removed", self.removed))
        text = "; ".join(f"{verb} {list_text(nodes)}" for verb, nodes in lists if nodes)
        return f"{text[:1].upper()}{text[1:]}." if text else "Nothing was changed."

    def to_end(self) -> ClusterStatus | None:
        """Takes all steps. Returns the last status, if there is one. Raises TaskqError."""
        fit_at = time.monotonic()
        while (status := self._status()) is not None:
            todo = self._plan(status)
            if todo.is_done:
                return status
            if not todo.obstacle:
                self._step(status, todo)
                fit_at = time.monotonic()
            elif time.monotonic() >= min(fit_at + RECOVERY_SECS, self._until):
                raise Failure(f"{todo.obstacle} {self.so_far()}")
            else:
                time.sleep(AGAIN_SECS)
        return None

    def _plan(self, status: ClusterStatus) -> _Plan:
        self.name = _name_of(status, self.name)
        return _next_steps(status, self.name, self.count, adds=not self.only_remove)

    def _address_of(self, node_id: str) -> str:
        return (self.address or f"{NODE}.{self.name}-peers:6380").replace(NODE, node_id)

    def _wait(self, reason: str) -> None:
        """Pauses before the next attempt. Raises Failure if the time is up."""
        if time.monotonic() >= self._until:
            raise Failure(
                f"Not finished after {duration_text(self.timeout)}: {reason}. {self.so_far()} The"
                " same command continues from there."
            )
        self._progress.trouble(f"waiting: {reason}")
        time.sleep(AGAIN_SECS)

    # --- steps ------------------------------------------------------------------------------------

    def _step(self, status: ClusterStatus, todo: _Plan) -> None:
        if todo.cancel:
            self._change(RemoveMember(todo.cancel[0]))
        elif todo.add:
            # All new nodes first: with only some of them the cluster would be easier to stop.
            if absent := _absent(self.client, status, todo.add):
                self._wait(absent)
            else:
                self._change(AddMember(todo.add[0], self._address_of(todo.add[0])))
                self.added.append(todo.add[0])
        elif todo.successor:
            try:
                note(f"{self.client.call(TransferLeadership(todo.successor)).leader}: now leads")
            except _NO_ANSWER as error:
                self._wait(str(error))
        else:
            knows_grace = all(one.level_max not in (1, 2) for one in status.members)
            self._change(RemoveMember(todo.remove[0], GRACE_MS if knows_grace else 0))
            self.removed.append(todo.remove[0])

    def _change(self, change: AddMember | RemoveMember) -> None:
        if change.node_id in self._changed:
            raise Failure(
                f"Another command has undone the change of {change.node_id}. Wait until it has"
                " ended, and try again."
            )
        self._changed.add(change.node_id)
        left = max(round(self._until - time.monotonic()), 1)
        self.last_change = insist(self.client, change, left)
        note(f"{change.node_id}: {'added' if isinstance(change, AddMember) else 'removed'}")

    # --- asking -----------------------------------------------------------------------------------

    def _status(self) -> ClusterStatus | None:
        """The leader's status, when there is one. With `only_remove` it must not stand in the way
        of an upgrade that repairs the cluster: None if no member would lose its pod."""
        deadline = time.monotonic() + LEADERLESS_SECS
        while True:
            known, error = None, None
            try:
                with suppress(*_NO_ANSWER):
                    status: ClusterStatus = self.client.call(GetCluster())
                    return status
                known = survey(self.client, self.client.call(GetCluster(stale=True))).status
                reason = _why_leaderless(known)
            except (*_NO_ANSWER, PermissionDenied) as failed:
                error, reason = failed, f"the cluster does not answer ({failed})"
            if self.only_remove and NO_TLS in reason:
                raise Failure(_TLS_DIFFERS)  # a rollback of Helm has no other check
            if self.only_remove and self._nothing_to_lose(known):
                warn(f"{reason}. No member would lose its pod.")
                return None
            is_late = self.only_remove and time.monotonic() >= deadline
            if is_late or isinstance(error, PermissionDenied):
                if not isinstance(error, PermissionDenied):
                    note("Get a majority of the members running first. That may take more pods.")
                raise error or Failure(f"Members cannot be removed: {reason}. {self.so_far()}")
            self._wait(reason)

    def _nothing_to_lose(self, known: ClusterStatus | None) -> bool:
        if known is not None and known.cluster_id:
            members, going = voters(known.members), self._plan(known).remove
            if not going:
                return True
            if len(members) - len(going) < majority(members):
                return False  # a pod that waits for a machine has no address, but may still start
        beyond = (f"{self.name}-{self.count + more}" for more in range(BEYOND_COUNT))
        return self.name is not None and not any(map(_resolves, map(self._address_of, beyond)))


def _resolves(address: str) -> bool:
    try:
        return bool(socket.getaddrinfo(address.rpartition(":")[0], None))
    except (OSError, UnicodeError):
        return False


def _absent(client: Client, status: ClusterStatus, new: Sequence[str]) -> str:
    """Which of the new nodes do not run yet, in words. They are asked at addresses like that of the
    leader. If no node can be asked, as from outside Kubernetes, none counts as absent. Raises
    Failure if one has the data of another cluster."""
    addresses = {one.node_id: one.address for one in voters(status.members) if one.address}
    like = addresses.get(status.leader, "")
    if not like.startswith(f"{status.leader}."):
        return ""
    addresses |= {one: one + like.removeprefix(status.leader) for one in new}
    answers = dict(zip(addresses, ask_each(client, [*addresses.values()]), strict=True))
    if not any(answers.values()):
        return ""
    absent = []
    for node_id in new:
        answer = answers[node_id]
        if answer is None or not answer.cluster_id or _address_in(answer) != addresses[node_id]:
            absent.append(node_id)  # a cached name may lead to some other pod
        elif answer.cluster_id != status.cluster_id:
            raise Failure(
                f"{node_id} cannot be added: it has the data of another cluster,"
                f" {answer.cluster_id}, such as the one before a restore. If you do not need them,"
                f" run `kubectl delete pvc/data-{node_id} pod/{node_id}`, and try again."
            )
    return f"no node of this cluster runs yet as {list_text(absent)}" if absent else ""


def _address_in(answer: ClusterStatus) -> str:
    """The address for clients of the node that answered."""
    return next((one.address for one in answer.members if one.node_id == answer.node_id), "")


def _why_leaderless(known: ClusterStatus) -> str:
    gone = missing(known.members)
    if known.cluster_id:
        return f"no leader is known ({gone or 'an election is under way'})"
    return (
        "the cluster is not founded yet, which needs all nodes in raft.peers. If that list has"
        " changed since the pods started, delete the pods"
    )


class _Plan(NamedTuple):
    """What is left to do, in the order of the fields and of their lists."""

    cancel: list[str]  # nodes that are being added, and are not wanted
    add: list[str]
    successor: str  # takes over from a leader that is to be removed
    remove: list[str]
    obstacle: str  # why the removals would cost the majority

    @property
    def is_done(self) -> bool:
        """Whether the members are the wanted ones."""
        return not (self.cancel or self.add or self.remove)


def _name_of(status: ClusterStatus, given: str | None) -> str:
    """The common prefix of the members' names. Raises Failure if it is missing or unexpected."""
    members = [one.node_id for one in voters(status.members)]
    names = {found["name"] if (found := _NUMBERED.fullmatch(one)) else "" for one in members}
    name = given or min(names, default="")
    if not name or names != {name}:
        example = name or "NAME"
        raise Failure(
            f"The members are {list_text(members)}, and not {example}-0, {example}-1 and so on:"
            " nothing was changed. Use `taskq cluster add NODE HOST:PORT` and"
            " `taskq cluster remove NODE`."
        )
    return name


def _next_steps(status: ClusterStatus, name: str, count: int, *, adds: bool) -> _Plan:
    """The steps to `count` members. Without `adds`, missing members stay missing."""
    nodes = status.members
    members = {one.node_id: one for one in voters(nodes)}
    learners = [one.node_id for one in nodes if one.role == MemberRole.LEARNER]
    wanted = [f"{name}-{number}" for number in range(count)]
    add = [one for one in wanted if adds and one not in members]
    add.sort(key=lambda one: one not in learners)  # a change that has begun holds up all others
    staying = [members[one] for one in wanted if one in members]
    # Members that are down go first: then no step needs more healthy members than the last one.
    going = sorted(
        (one for one in members.values() if one.node_id not in wanted),
        key=lambda one: (relied_on(one), -int(one.node_id.rpartition("-")[2])),
    )
    remove = [one.node_id for one in going]
    healthy = [one.node_id for one in staying if relied_on(one)]
    return _Plan(
        cancel=[one for one in learners if one not in wanted],
        add=add,
        successor=healthy[0] if healthy and status.leader in remove else "",
        remove=remove,
        obstacle=_obstacle(staying, len(add), remove),
    )


def _obstacle(staying: Sequence[MemberView], added_count: int, remove: Sequence[str]) -> str:
    count = len(staying) + added_count
    ailing = [one for one in staying if not relied_on(one)]
    healthy, needed = count - len(ailing), count // 2 + 1
    if not remove or healthy >= needed:
        return ""
    without = f"Without {list_text(sorted(remove))}"
    if not count:
        return f"{without}, no member would be left."
    reasons = "; ".join(f"{one.node_id}: {one.state or one.role}" for one in ailing)
    return (
        f"{without}, the cluster would lose its majority: {healthy} of {count} members would be"
        f" healthy, and it needs {needed} ({reasons})."
    )
