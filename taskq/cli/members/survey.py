"""Queries all nodes of a cluster for its status, and merges their answers.

A single node may be wrong about the others. For example, a node that is cut off reports no leader
although the other nodes are working. The merge therefore prefers the answer of a node that knows a
leader. Each member's own answer shows whether that member is running.

Two sets of roles are used below. `COUNTED` contains the roles that count toward a majority.
`OUTSIDE` contains the roles of nodes that are still being added or have been removed.

`GetCluster()` is answered by the leader, and `GetCluster(stale=True)` by the node that receives it.
An answer has one `MemberView` per member, whose `state` describes any problem in free text.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from taskq.cli.terminal.quantity import list_text
from taskq.client import Client
from taskq.client.network.address import Address, parse_address
from taskq.client.network.channel import Channel
from taskq.client.network.names import may_move
from taskq.client.runtime.loop_thread import loop_thread
from taskq.commands import GetCluster
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError, Unavailable
from taskq.membership.condition import Condition
from taskq.membership.quorum import COUNTED, OUTSIDE, relied_on, voters
from taskq.membership.texts import is_joining
from taskq.results import ClusterStatus, MemberRole, MemberView

# The timeout for each node's answer. A running node answers within milliseconds.
ANSWER_SECS = 1.5
# A shorter timeout for healthy members that are addressed by a DNS name. An outdated DNS entry can
# make such a query hang. Giving up early costs little, because the leader has described the member.
HEALTHY_SECS = 0.25
# The conditions of a member that cannot communicate with another node. If such a member answers our
# query, it is running, so the fault must be in the network between the nodes.
_LINK_PROBLEMS = (Condition.SILENT, Condition.ONE_WAY)
# Each answer may name further nodes, which are asked in the next round.
ROUNDS_MAX = 3
_LOST_LOG_TEXT = "lost its log, or has not yet received the entry that added it: it has no vote"

# How long to wait for the leader before falling back to the connected node's answer.
LEADER_TIMEOUT_SECS = 2.0


class Survey(NamedTuple):
    """The result of querying all nodes."""

    status: ClusterStatus  # The merged answers.
    unasked: list[str]  # Members that were not queried, because no node knows their address.
    remarks: list[str]  # Warnings about foreign nodes, duplicate nodes and wrong addresses.
    silent: list[str]  # Members that did not answer or were not queried.


# The answer from each queried address, or None if no node answered there.
Answers = dict[Address, ClusterStatus | None]


def ask(client: Client) -> ClusterStatus:
    """Returns the cluster's status. Raises TaskqError if no node answers.

    If the leader reports that all members are healthy, its answer is used alone. Otherwise all
    nodes are queried.
    """
    status = ask_leader(client)
    members = voters(status.members)
    if status.leader == status.node_id and all(map(relied_on, members)):
        return status
    return survey(client, status).status


def ask_leader(client: Client) -> ClusterStatus:
    """Returns the leader's answer, or the connected node's answer if no leader is available.

    If the connected node was removed from the cluster, it is appended to the list of members.
    Raises TaskqError if no node answers.
    """
    local_status: ClusterStatus = client.call(GetCluster(stale=True))
    removed = _sender_if_removed(local_status)
    # A second query is pointless if this node knows no leader, or is the leader itself.
    if removed is None and local_status.leader in ("", local_status.node_id):
        return _without_outdated_states(local_status)
    try:
        status: ClusterStatus = client.call(GetCluster(), LEADER_TIMEOUT_SECS)
    except Unavailable, ConnectionFailed, OutcomeUnknown:
        if removed is None:
            return _without_outdated_states(local_status)
        status = _ask_another_node(client, local_status)
    if removed is not None and _view_of(status, removed.node_id) is None:
        status = status._replace(members=[*status.members, removed])
    return _without_outdated_states(status)


def _sender_if_removed(status: ClusterStatus) -> MemberView | None:
    """Returns the entry of the node that sent `status` if that node was removed, otherwise None."""
    own = _view_of(status, status.node_id)
    return own if own is not None and own.role == MemberRole.REMOVED else None


def _ask_another_node(client: Client, local_status: ClusterStatus) -> ClusterStatus:
    """Returns another node's answer, or `local_status` if no node answers.

    This is called after a removed node has refused a request. The refusal makes the client switch
    to another node, so repeating the query is enough.
    """
    try:
        other: ClusterStatus = client.call(GetCluster(stale=True))
    except Unavailable, ConnectionFailed, OutcomeUnknown:
        return local_status
    return other


def _without_outdated_states(status: ClusterStatus) -> ClusterStatus:
    """Clears the leftover "joining" text of members that have already joined."""
    members = []
    for member in status.members:
        if member.role not in OUTSIDE and is_joining(member.state):
            members.append(member._replace(state=""))
        else:
            members.append(member)
    return status._replace(members=members)


def survey(client: Client, first: ClusterStatus) -> Survey:
    """Queries all nodes in the client's URL, and all members that their answers mention.

    `first` is an answer that the caller already has. This function never raises TaskqError.
    """
    by_address = ask_all(client, first)
    answers = [answer for answer in by_address.values() if answer is not None]
    status = merged([first, *answers])
    members = status.members
    answered_ids = {answer.node_id for answer in [first, *answers]}
    silent_addresses = {address for address, answer in by_address.items() if answer is None}

    unasked = [
        member.node_id
        for member in members
        if not member.address and member.node_id not in answered_ids
    ]
    # Addresses at which the query failed, and whose owner is unknown.
    unidentified = silent_addresses - set(_parse_addresses(member.address for member in members))
    if len(unidentified) >= len(unasked):
        # There are enough such addresses to account for all members in `unasked`. Assume that these
        # members were queried after all, and did not answer.
        unasked = []

    silent_ids = []
    for member in voters(members):
        if member.node_id in answered_ids:
            continue
        addresses = _parse_addresses([member.address])  # Empty if the address is unknown.
        query_failed = any(address in silent_addresses for address in addresses)
        is_unavailable = member.role not in COUNTED
        if is_unavailable or not member.address or query_failed:
            silent_ids.append(member.node_id)

    remarks = _remarks(status, by_address)
    address_remarks = _wrong_addresses(status, by_address)
    # A URL with a single address often leads to a load balancer or a tunnel. It is then normal that
    # the members' advertised addresses are unreachable, so do not warn about them.
    if address_remarks and not remarks:  # Any other warnings take precedence.
        url_has_several_nodes = len(client.core.channel.addresses) > 1
        if url_has_several_nodes:
            remarks = address_remarks
    return Survey(status, unasked, remarks, silent_ids)


def _remarks(status: ClusterStatus, answers: Answers) -> list[str]:
    """Returns warnings about nodes of other clusters, duplicate nodes and shared addresses."""
    remarks = []
    # The addresses that each node id reports for itself. Two addresses mean two processes.
    addresses_by_node: dict[str, set[str]] = {}
    for address, answer in sorted(answers.items(), key=str):
        if answer is None:
            continue
        if answer.cluster_id and answer.cluster_id != status.cluster_id:
            text = f"belongs to another cluster, {answer.cluster_id}"
            remarks.append(f"{answer.node_id} at {address} {text}.")
            continue
        sender = _view_of(answer, answer.node_id)
        if sender is not None:
            addresses_by_node.setdefault(answer.node_id, set()).add(sender.address)
    member_addresses = {member.node_id: member.address for member in status.members}
    for node_id, addresses in addresses_by_node.items():
        copies = sorted(addresses - {member_addresses.get(node_id)})
        if len(addresses) > 1 and copies:
            remarks.append(
                f"{node_id} is running twice: stop the duplicate at {' and at '.join(copies)}."
            )
    return [*remarks, *_shared_addresses(status)]


def _wrong_addresses(status: ClusterStatus, answers: Answers) -> list[str]:
    """Returns a warning for each member that answers, but not at its advertised address."""
    node_by_address = {
        address: answer.node_id
        for address, answer in sorted(answers.items(), key=str)
        if answer is not None and answer.cluster_id == status.cluster_id
    }
    found_at = {node_id: address for address, node_id in node_by_address.items()}
    remarks = []
    for member in status.members:
        node_id = member.node_id
        for advertised in _parse_addresses([member.address]):  # Skips an unknown address.
            if node_id in found_at and node_by_address.get(advertised) != node_id:
                remarks.append(
                    f"{node_id} answers at {found_at[node_id]}, but not at {advertised}, which it"
                    " advertises. If clients run on this network, correct its broker.advertise."
                )
    return remarks


def _shared_addresses(status: ClusterStatus) -> list[str]:
    """Returns a warning for each address that several running members advertise."""
    ids_by_address: dict[str, list[str]] = {}
    for member in status.members:
        if member.address and member.role in COUNTED:
            ids_by_address.setdefault(member.address, []).append(member.node_id)
    return [
        f"{list_text(sharing)} advertise the same address, {address}: set broker.advertise of each"
        " node to its own."
        for address, sharing in ids_by_address.items()
        if len(sharing) > 1
    ]


def ask_all(client: Client, first: ClusterStatus) -> Answers:
    """Queries every node that can be discovered, and returns the answers by address."""
    return loop_thread().run(_ask_all(client.core.channel, first))


def ask_each(client: Client, addresses: Iterable[str]) -> list[ClusterStatus | None]:
    """Queries `addresses` concurrently, and returns an answer or None for each address."""

    async def ask_concurrently() -> list[ClusterStatus | None]:
        channel = client.core.channel
        requests = (_ask(channel, parse_address(address), ANSWER_SECS) for address in addresses)
        return await asyncio.gather(*requests)

    return loop_thread().run(ask_concurrently())


async def _ask_all(channel: Channel, first: ClusterStatus) -> Answers:
    answers: Answers = {}
    discovered = {*channel.addresses, *_parse_addresses(member.address for member in first.members)}
    healthy = _healthy_dns_addresses(first) - {*channel.addresses}

    async def ask_one(address: Address) -> ClusterStatus | None:
        if address not in healthy:
            return await _ask(channel, address, ANSWER_SECS)
        status = await _ask(channel, address, HEALTHY_SECS)
        if status is not None and status.cluster_id != first.cluster_id:
            return None  # A stale DNS entry led to a node of another cluster.
        return status

    for _ in range(ROUNDS_MAX):
        new_addresses = sorted(discovered - answers.keys(), key=str)
        new_answers = await asyncio.gather(*map(ask_one, new_addresses))
        answers.update(zip(new_addresses, new_answers, strict=True))
        for status in new_answers:
            if status is not None:
                discovered |= {*_parse_addresses(member.address for member in status.members)}
    return answers


def _healthy_dns_addresses(status: ClusterStatus) -> set[Address]:
    """Returns the addresses of the members that have a DNS name and are known to be healthy."""
    if status.leader != status.node_id:
        return set()  # Only the leader's answer is trusted on the health of other members.
    healthy = [member for member in status.members if relied_on(member) and not member.condition]
    addresses = _parse_addresses(member.address for member in healthy)
    return {address for address in addresses if may_move(address.host)}


async def _ask(channel: Channel, address: Address, timeout_secs: float) -> ClusterStatus | None:
    node_channel = channel.to_node(address, timeout_secs)
    try:
        status: ClusterStatus = await node_channel.send(GetCluster(stale=True))
    except TaskqError:
        return None
    finally:
        await node_channel.close()
    return status


def _parse_addresses(texts: Iterable[str]) -> list[Address]:
    addresses = []
    for text in texts:
        try:
            addresses.append(parse_address(text))
        except ValueError:
            continue  # Skip empty and invalid addresses.
    return addresses


def merged(answers: list[ClusterStatus]) -> ClusterStatus:
    """Returns the most reliable answer, completed with each other node's report on itself."""
    latest_by_node = {answer.node_id: answer for answer in answers}
    cluster_sizes = Counter(answer.cluster_id for answer in latest_by_node.values())

    def reliability(answer: ClusterStatus) -> tuple[int, ...]:
        is_outside = any(
            view.node_id == answer.node_id and view.role in OUTSIDE for view in answer.members
        )
        is_leader = answer.leader == answer.node_id
        # The criteria, with the most important first.
        return (
            bool(answer.cluster_id),
            bool(answer.leader),
            not is_outside,
            cluster_sizes[answer.cluster_id],
            answer.term,
            is_leader,
            answer.commit_index,
        )

    ordered = sorted(answers, key=reliability)
    best = ordered[-1]
    # If a node has answered more than once, its most reliable answer comes last and is kept.
    by_node = {answer.node_id: answer for answer in ordered if answer.cluster_id == best.cluster_id}
    if best.leader:
        members = [_merge_with_leader(member, best, by_node) for member in best.members]
    else:
        members = [_merge_without_leader(member, best, by_node) for member in best.members]
    listed_ids = {member.node_id for member in members}
    return best._replace(members=[*members, *_removed(by_node, listed_ids)])


def _removed(answers: Mapping[str, ClusterStatus], listed_ids: set[str]) -> list[MemberView]:
    """Returns the nodes that report their own removal, and that the cluster no longer lists."""
    views = [
        _view_of(answer, node_id)
        for node_id, answer in answers.items()
        if node_id not in listed_ids
    ]
    return [view for view in views if view is not None and view.role == MemberRole.REMOVED]


def _view_of(status: ClusterStatus | None, node_id: str) -> MemberView | None:
    """Returns the entry for `node_id` in `status`, or None if there is no such entry."""
    if status is None:
        return None
    return next((member for member in status.members if member.node_id == node_id), None)


def _with_gaps_filled(member: MemberView, other: MemberView) -> MemberView:
    """Fills the empty fields of `member` from another node's view of the same member."""
    gaps: dict[str, Any] = {}
    for name, value, other_value in zip(MemberView._fields, member, other, strict=True):
        depends_on_observer = name in ("role", "state", "condition", "heard_ms_ago")
        if not depends_on_observer and value in (None, ""):
            gaps[name] = other_value
    return member._replace(**gaps)


def _merge_with_leader(
    member: MemberView, best: ClusterStatus, answers: Mapping[str, ClusterStatus]
) -> MemberView:
    """Completes a member's entry in `best`, the most reliable answer, if there is a leader.

    If the leader cannot reach the member, the member's own answer may explain why.
    """
    own = _view_of(answers.get(member.node_id), member.node_id)
    if own is None or member.node_id == best.node_id:
        return member
    member = _with_gaps_filled(member, own)
    # A link problem says only that the member cannot be reached, not why.
    is_explained = bool(member.state) and member.condition not in _LINK_PROBLEMS
    if member.role != MemberRole.UNREACHABLE or is_explained:
        return member
    if own.state:
        return member._replace(state=own.state, condition=own.condition)
    # The member reports no problem with itself, so check what it reports about the leader.
    leader = _view_of(answers[member.node_id], best.leader)
    if leader is not None and leader.state and leader.condition not in _LINK_PROBLEMS:
        text = f"is reachable from here; it reports for {leader.node_id}: {leader.state}"
        return member._replace(state=text, condition=leader.condition)
    text = f"is reachable from here, but cannot reach {best.leader}: check the network between them"
    return member._replace(state=text, condition=Condition.ONE_WAY.value)


def _merge_without_leader(
    member: MemberView, best: ClusterStatus, answers: Mapping[str, ClusterStatus]
) -> MemberView:
    """Returns the best available entry for a member of a cluster that has no leader.

    The member's own answer is preferred, followed by the answer of a node that can reach the
    member.
    """
    own = _view_of(answers.get(member.node_id), member.node_id)
    if own is not None:
        # A member that was added to a running cluster, and then lost its data, no longer knows that
        # it was added. It reports itself as a learner (a node that is still being added). Correct
        # the role if `best` is more recent and lists the node as a member.
        best_is_newer = answers[member.node_id].commit_index < best.commit_index
        if best_is_newer and own.role == MemberRole.LEARNER and member.role not in OUTSIDE:
            own = own._replace(
                role=MemberRole.NON_VOTING.value,
                state=_LOST_LOG_TEXT,
                condition=Condition.LOST_LOG.value,
            )
        return _with_gaps_filled(own, member)
    views = [_view_of(answer, member.node_id) for answer in answers.values()]
    for view in views:
        if view is not None and view.role in COUNTED:
            return view
    for view in views:
        if view is not None and view.state:
            return view
    return member
