"""Implements `taskq cluster resize`, which matches the members to a Kubernetes StatefulSet.

The desired members are NAME-0, NAME-1 and so on, like the pods of a StatefulSet. The command stores
no state. Before each step, it queries the leader and makes a new plan. An interrupted run can
therefore be repeated, and two runs with the same count may overlap.

A learner is a node that is being added and cannot vote yet.
"""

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
from taskq.membership.quorum import majority, missing, voters
from taskq.membership.quorum import relied_on as is_healthy
from taskq.results import ClusterStatus, MemberChange, MemberRole, MemberView
from taskq.text.duration import duration_text

COUNT_MAX = 99
# How long to wait for unhealthy members before refusing a removal. A busy member may lag briefly.
RECOVERY_SECS = 5.0
# How many pod names to look up in DNS, to find surplus pods while the cluster is unreachable. For a
# desired count of 3, the names are NAME-3 to NAME-10.
SURPLUS_LOOKUP_COUNT = 8
# How long a removed node keeps serving, so that the Kubernetes Service has time to drop it.
GRACE_MS = 15_000
# The placeholder for the node id in `--address`.
NODE = "{node}"

_TLS_DIFFERS = (
    "The nodes do not use TLS, and this command does. TLS cannot be enabled one node at a time:"
    " stop all nodes first, with `kubectl delete statefulset NAME --cascade=foreground`."
)
_NO_ANSWER = (Unavailable, OutcomeUnknown, ConnectionFailed)


_POD_NAME = re.compile(r"(?P<name>.+)-(?P<number>0|[1-9][0-9]*)")


def _checked_address(_ctx: click.Context, _param: click.Parameter, text: str | None) -> str | None:
    if text is None:
        return None
    _, _, port = text.rpartition(":")
    if NODE not in text or not port.isdecimal():
        raise click.BadParameter(f"must be HOST:PORT with {NODE}, such as {NODE}.taskq-peers:6380")
    return text


@click.command("resize", cls=Command)
@click.argument("count", type=click.IntRange(1, COUNT_MAX))
@click.option(
    "--name",
    metavar="NAME",
    help="Name of the StatefulSet. Default: derived from the members' ids.",
)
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

    Run this command after scaling up, and before scaling down. It waits for new pods, and changes
    one member at a time. If the remaining members would have no healthy majority, it changes
    nothing. You can run it again at any time.
    """
    if count % 2 == 0:
        warn(f"{count} members survive no more failures than {count - 1}. Use an odd number.")
    run = _Resizing(client, count, name, address, only_remove, timeout)
    try:
        status = run.run_to_completion()
    except KeyboardInterrupt:
        note(f"\n{run.summary()} The same command continues from there.")
        raise
    members = [] if status is None else voters(status.members)
    if as_json:
        ids = [member.node_id for member in members]
        print_json({"members": ids, "added": run.added, "removed": run.removed})
        return
    text = run.summary()
    if members:
        text += f" The members are {list_text(member.node_id for member in members)}."
    print_text(text)
    if run.last_change and run.added:
        # `configured` lists the members whose `raft.peers` setting is up to date. The newest pod
        # shows whether the setting in the StatefulSet still needs to be changed.
        newest_pod = run.added[-1]
        if newest_pod not in run.last_change.configured:
            print_text(advice(run.last_change))
    unhealthy = [member.node_id for member in members if not is_healthy(member)]
    if run.removed and unhealthy:
        warn(f"not healthy: {list_text(unhealthy)}. See `taskq cluster status`.")


@dataclass
class _Resizing:
    """Carries out one resize. It holds the command's options and the changes made so far."""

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
        self._deadline = time.monotonic() + self.timeout
        self._progress = ChangeProgress()
        # The ids of the nodes that this run has tried to add or remove.
        self._changed: set[str] = set()

    def summary(self) -> str:
        """Returns a sentence that lists the members added and removed so far."""
        changes = []
        if self.added:
            changes.append(f"added {list_text(self.added)}")
        if self.removed:
            changes.append(f"removed {list_text(self.removed)}")
        if not changes:
            return "Nothing was changed."
        text = "; ".join(changes)
        return f"{text[:1].upper()}{text[1:]}."

    def run_to_completion(self) -> ClusterStatus | None:
        """Performs all steps and returns the final status. Raises TaskqError if a step fails.

        Returns None if the resize is skipped because there is no leader (see `_status`).
        """
        last_step_at = time.monotonic()
        while (status := self._status()) is not None:
            plan = self._plan(status)
            if plan.is_done:
                return status
            if not plan.obstacle:
                self._step(status, plan)
                last_step_at = time.monotonic()
                continue
            # Too few members are healthy. Give them a short time to recover.
            give_up_at = min(last_step_at + RECOVERY_SECS, self._deadline)
            if time.monotonic() >= give_up_at:
                raise Failure(f"{plan.obstacle} {self.summary()}")
            time.sleep(AGAIN_SECS)
        return None

    def _plan(self, status: ClusterStatus) -> _Plan:
        self.name = _stateful_set_name(status, self.name)
        return _next_steps(status, self.name, self.count, adds=not self.only_remove)

    def _address_of(self, node_id: str) -> str:
        return (self.address or f"{NODE}.{self.name}-peers:6380").replace(NODE, node_id)

    def _wait(self, reason: str) -> None:
        """Pauses before the next attempt. Raises Failure if the time is up."""
        if time.monotonic() >= self._deadline:
            raise Failure(
                f"Not finished after {duration_text(self.timeout)}: {reason}. {self.summary()} The"
                " same command continues from there."
            )
        self._progress.trouble(f"waiting: {reason}")
        time.sleep(AGAIN_SECS)

    def _step(self, status: ClusterStatus, plan: _Plan) -> None:
        """Performs the first step of `plan`."""
        if plan.cancel:  # An unwanted node is being added. Removing it cancels the addition.
            self._change(RemoveMember(plan.cancel[0]))
        elif plan.add:
            # Add no node until all the new nodes are running.
            absent = _describe_absent_nodes(self.client, status, plan.add)
            if absent:
                self._wait(absent)
            else:
                self._change(AddMember(plan.add[0], self._address_of(plan.add[0])))
                self.added.append(plan.add[0])
        elif plan.successor:  # The leader will be removed, so another member must lead first.
            try:
                transfer = self.client.call(TransferLeadership(plan.successor))
                note(f"{transfer.leader}: now leads")
            except _NO_ANSWER as error:
                self._wait(str(error))
        else:
            self._change(RemoveMember(plan.remove[0], GRACE_MS))
            self.removed.append(plan.remove[0])

    def _change(self, change: AddMember | RemoveMember) -> None:
        """Adds or removes a member, and waits until the change is complete."""
        # A resize changes each node once. A repeat means that another command undid the change.
        if change.node_id in self._changed:
            raise Failure(
                f"Another command has undone the change of {change.node_id}. Wait until it has"
                " ended, and try again."
            )
        self._changed.add(change.node_id)
        remaining_secs = max(round(self._deadline - time.monotonic()), 1)
        self.last_change = insist(self.client, change, remaining_secs)
        note(f"{change.node_id}: {'added' if isinstance(change, AddMember) else 'removed'}")

    def _status(self) -> ClusterStatus | None:
        """Waits for a leader, and returns the cluster's status as the leader reports it.

        Returns None if the resize can be skipped. That applies only with `only_remove`, which is
        used before a Helm upgrade. The upgrade may be meant to repair a leaderless cluster, so it
        is allowed to proceed as long as every member keeps its pod.
        """
        deadline = time.monotonic() + LEADERLESS_SECS
        while True:
            stale_status = None
            error = None
            try:
                with suppress(*_NO_ANSWER):
                    status: ClusterStatus = self.client.call(GetCluster())
                    return status
                # No leader has answered. With `stale=True`, a node reports what it last knew.
                stale_status = survey(self.client, self.client.call(GetCluster(stale=True))).status
                reason = _why_leaderless(stale_status)
            except (*_NO_ANSWER, PermissionDenied) as failed:
                error = failed
                reason = f"the cluster does not answer ({failed})"
            if self.only_remove and NO_TLS in reason:
                # `NO_TLS` is the error text for a port without TLS. So the Helm release that is
                # being applied uses TLS, but the running nodes do not. In a Helm rollback, this is
                # the only check for that mismatch.
                raise Failure(_TLS_DIFFERS)
            if self.only_remove and self._is_safe_to_scale(stale_status):
                warn(f"{reason}. No member would lose its pod.")
                return None
            if isinstance(error, PermissionDenied):
                raise error
            if self.only_remove and time.monotonic() >= deadline:
                note("Get a majority of the members running first. That may take more pods.")
                raise error or Failure(f"Members cannot be removed: {reason}. {self.summary()}")
            self._wait(reason)

    def _is_safe_to_scale(self, stale_status: ClusterStatus | None) -> bool:
        """Returns whether it is safe to scale a leaderless cluster to `count` pods.

        It is safe if all members in `stale_status`, the last known status, keep their pods.
        Failing that, DNS must show that there are no surplus pods to stop.
        """
        if stale_status is not None and stale_status.cluster_id:
            members = voters(stale_status.members)
            leaving = self._plan(stale_status).remove
            if not leaving:
                return True
            if len(members) - len(leaving) < majority(members):
                # Scaling down could destroy the majority. Do not trust DNS with that decision,
                # because DNS omits pods that are still waiting to start.
                return False
        if self.name is None:
            return False
        for number in range(self.count, self.count + SURPLUS_LOOKUP_COUNT):
            if _resolves(self._address_of(f"{self.name}-{number}")):
                return False
        return True


def _resolves(address: str) -> bool:
    host, _, _ = address.rpartition(":")
    try:
        return bool(socket.getaddrinfo(host, None))
    except OSError, UnicodeError:
        return False


def _describe_absent_nodes(client: Client, status: ClusterStatus, new: Sequence[str]) -> str:
    """Returns a message that names the `new` nodes that are not running yet, or an empty string.

    The new nodes' addresses are derived from the leader's: "taskq-0.peers:6379" becomes
    "taskq-3.peers:6379". The check is skipped if the leader's address has another form. It is also
    skipped if even the existing members are unreachable, as they are from outside Kubernetes.

    Raises Failure if a new node has the data of another cluster.
    """
    addresses = {
        member.node_id: member.address for member in voters(status.members) if member.address
    }
    leader_address = addresses.get(status.leader, "")
    if not leader_address.startswith(f"{status.leader}."):
        return ""
    addresses |= {node_id: node_id + leader_address.removeprefix(status.leader) for node_id in new}
    answers = dict(zip(addresses, ask_each(client, [*addresses.values()]), strict=True))
    if not any(answers.values()):
        return ""
    absent = []
    for node_id in new:
        answer = answers[node_id]
        # Compare the address too, because a stale DNS entry may lead to another pod.
        if (
            answer is None
            or not answer.cluster_id  # The node does not know its cluster yet.
            or _client_address_of(answer) != addresses[node_id]
        ):
            absent.append(node_id)
        elif answer.cluster_id != status.cluster_id:
            raise Failure(
                f"{node_id} cannot be added: it has the data of another cluster,"
                f" {answer.cluster_id}, such as the one before a restore. If you do not need them,"
                f" run `kubectl delete pvc/data-{node_id} pod/{node_id}`, and try again."
            )
    return f"no node of this cluster runs yet as {list_text(absent)}" if absent else ""


def _client_address_of(answer: ClusterStatus) -> str:
    """Returns the client address of the node that sent `answer`."""
    return next(
        (member.address for member in answer.members if member.node_id == answer.node_id), ""
    )


def _why_leaderless(status: ClusterStatus) -> str:
    missing_members = missing(status.members)
    if status.cluster_id:
        return f"no leader is known ({missing_members or 'an election is under way'})"
    return (
        "the cluster is not founded yet, which needs all nodes in raft.peers. If that list has"
        " changed since the pods started, delete the pods"
    )


class _Plan(NamedTuple):
    """The remaining steps of a resize. They are performed in the order of these fields."""

    cancel: list[str]  # Unwanted nodes that are currently being added.
    add: list[str]  # Nodes to add.
    successor: str  # The new leader if the current leader must be removed, otherwise empty.
    remove: list[str]  # Members to remove.
    obstacle: str  # Why the removals would leave no healthy majority, or empty if they are safe.

    @property
    def is_done(self) -> bool:
        """Whether the cluster already has the desired members."""
        return not (self.cancel or self.add or self.remove)


def _stateful_set_name(status: ClusterStatus, expected_name: str | None) -> str:
    """Returns the NAME in the member ids NAME-0, NAME-1 and so on.

    Raises Failure if the ids do not follow this pattern, or if the name differs from
    `expected_name`.
    """
    members = [member.node_id for member in voters(status.members)]
    matches = [_POD_NAME.fullmatch(node_id) for node_id in members]
    # An id that does not follow the pattern contributes "", which fails the check below.
    names = {match["name"] if match else "" for match in matches}
    # In a valid cluster, `names` has exactly one element, and `min` returns that element.
    name = expected_name or min(names, default="")
    if not name or names != {name}:
        example = name or "NAME"
        raise Failure(
            f"The members are {list_text(members)}, and not {example}-0, {example}-1 and so on:"
            " nothing was changed. Use `taskq cluster add NODE HOST:PORT` and"
            " `taskq cluster remove NODE`."
        )
    return name


def _next_steps(status: ClusterStatus, name: str, count: int, *, adds: bool) -> _Plan:
    """Plans the steps that lead to `count` members. If `adds` is False, no members are added."""
    nodes = status.members
    members = {member.node_id: member for member in voters(nodes)}
    learners = [member.node_id for member in nodes if member.role == MemberRole.LEARNER]
    wanted = [f"{name}-{number}" for number in range(count)]
    add = [node_id for node_id in wanted if adds and node_id not in members]
    # Put learners first, because an addition that is in progress blocks all other changes.
    add.sort(key=lambda node_id: node_id not in learners)
    staying = [members[node_id] for node_id in wanted if node_id in members]
    # Remove unhealthy members first, so that the healthy ones keep a majority after every removal.
    # Among equally healthy members, start with the highest pod number.
    leaving = sorted(
        (member for member in members.values() if member.node_id not in wanted),
        key=lambda member: (is_healthy(member), -_pod_number(member.node_id)),
    )
    remove = [member.node_id for member in leaving]
    healthy = [member.node_id for member in staying if is_healthy(member)]
    return _Plan(
        cancel=[node_id for node_id in learners if node_id not in wanted],
        add=add,
        successor=healthy[0] if healthy and status.leader in remove else "",
        remove=remove,
        obstacle=_obstacle(staying, len(add), remove),
    )


def _pod_number(node_id: str) -> int:
    """Returns the number at the end of an id such as "taskq-2"."""
    _, _, number = node_id.rpartition("-")
    return int(number)


def _obstacle(staying: Sequence[MemberView], added_count: int, remove: Sequence[str]) -> str:
    """Explains why the removals would leave no healthy majority, or returns an empty string."""
    count = len(staying) + added_count
    unhealthy = [member for member in staying if not is_healthy(member)]
    healthy = count - len(unhealthy)
    needed = count // 2 + 1
    if not remove or healthy >= needed:
        return ""
    without = f"Without {list_text(sorted(remove))}"
    if not count:
        return f"{without}, no member would be left."
    reasons = "; ".join(f"{member.node_id}: {member.state or member.role}" for member in unhealthy)
    return (
        f"{without}, the cluster would lose its majority: {healthy} of {count} members would be"
        f" healthy, and it needs {needed} ({reasons})."
    )
