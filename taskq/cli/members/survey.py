"""Asks all nodes of a cluster for its status, and merges their answers.

A single node may be wrong about the others: if it is cut off, or has an old secret, it knows no
leader while the others serve. So the answer of a node that knows a leader counts more. Whether a
member runs is taken from its own answer.
"""

from __future__ import annotations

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

# Time-out for all nodes, which are asked at the same time. A running node answers in milliseconds.
ANSWER_SECS = 1.5
# Time-out for the name of a member that the leader finds healthy. The name may still have the
# address from before a restart, and the member's own answer adds little.
HEALTHY_SECS = 0.25
# How a broken connection between two nodes looks from one end. A node that answers is not frozen.
_CUT = (Condition.SILENT, Condition.ONE_WAY)
# Each answer may name further nodes, which are asked in the next round.
ROUNDS_MAX = 3
_FORGOT = "lost its log, or has not yet received the entry that added it: it has no vote"


# How long to wait for the leader, before the answer of the connected node is shown. Seconds.
LEADER_TIMEOUT_SECS = 2.0


class Survey(NamedTuple):
    """`status`: the merged answer. `unasked`: members that could not be asked, because no node
    knows their addresses. `remarks`: sentences about nodes of another cluster, nodes that run
    twice, and wrong addresses. `silent`: members that did not answer, or were not asked.
    """

    status: ClusterStatus
    unasked: list[str]
    remarks: list[str]
    silent: list[str]


Answers = dict[Address, ClusterStatus | None]


def ask(client: Client) -> ClusterStatus:
    """The leader's answer. If it does not answer, or cannot reach a member, the answers of all
    nodes are merged. Raises TaskqError."""
    status = ask_leader(client)
    members = voters(status.members)
    if status.leader == status.node_id and all(map(relied_on, members)):
        return status
    return survey(client, status).status


def ask_leader(client: Client) -> ClusterStatus:
    """The leader's answer, or else that of the connected node. If that node was removed, it is
    shown beside the members. Raises TaskqError."""
    near: ClusterStatus = client.call(GetCluster(stale=True))
    removed = _own_if_removed(near)
    if removed is None and near.leader in ("", near.node_id):
        return _up_to_date(near)
    try:
        far: ClusterStatus = client.call(GetCluster(), LEADER_TIMEOUT_SECS)
    except (Unavailable, ConnectionFailed, OutcomeUnknown):
        if removed is None:
            return _up_to_date(near)
        far = _of_another(client, near)
    if removed is not None and all(one[0] != removed.node_id for one in far.members):
        far = far._replace(members=[*far.members, removed])
    return _up_to_date(far)


def _own_if_removed(status: ClusterStatus) -> MemberView | None:
    """The node that answered, if it was removed from the cluster."""
    own = _own_view(status, status.node_id)
    return own if own is not None and own.role == MemberRole.REMOVED else None


def _of_another(client: Client, near: ClusterStatus) -> ClusterStatus:
    """The answer of another node: the client has left the removed one, which serves no requests."""
    try:
        other: ClusterStatus = client.call(GetCluster(stale=True))
    except (Unavailable, ConnectionFailed, OutcomeUnknown):
        return near
    return other


def _up_to_date(status: ClusterStatus) -> ClusterStatus:
    """The status without old states of members that were added meanwhile."""
    members = status.members
    return status._replace(
        members=[
            one._replace(state="") if one.role not in OUTSIDE and is_joining(one.state) else one
            for one in members
        ]
    )


def survey(client: Client, first: ClusterStatus) -> Survey:
    """Asks all nodes in the URL, and all members that they name. `first`: an answer that is already
    there. Never raises TaskqError."""
    asked = ask_all(client, first)
    answers = [one for one in asked.values() if one is not None]
    status = merged([first, *answers])
    heard = {first.node_id, *(one.node_id for one in answers)}
    members = status.members
    nowhere = [one.node_id for one in members if not one.address and one.node_id not in heard]
    # Members without an address may be among the url's silent nodes, if there are enough of these.
    silent = {address for address, one in asked.items() if one is None}
    strangers = silent - {*_addresses(one.address for one in members)}
    unasked = [] if len(strangers) >= len(nowhere) else nowhere
    mute = [
        one.node_id
        for one in voters(members)
        if one.node_id not in heard
        and (one.role not in COUNTED or not one.address or silent & {*_addresses([one.address])})
    ]
    remarks, wrong = _remarks(status, asked), _wrong_addresses(status, asked)
    # A single address is often that of a load balancer or a tunnel.
    if wrong and not remarks and len(client.core.channel.addresses) > 1:
        remarks = wrong
    return Survey(status, unasked, remarks, mute)


def _remarks(status: ClusterStatus, asked: Answers) -> list[str]:
    found, places = [], dict[str, set[str]]()
    for address, one in sorted(asked.items(), key=str):
        if one is None:
            continue
        if one.cluster_id and one.cluster_id != status.cluster_id:
            text = f"belongs to another cluster, {one.cluster_id}"
            found.append(f"{one.node_id} at {address} {text}.")
        elif (own := _own_view(one, one.node_id)) is not None:
            places.setdefault(one.node_id, set()).add(own.address)
    members = {one[0]: one[1] for one in status.members}
    for node_id, own_addresses in places.items():
        copies = sorted(own_addresses - {members.get(node_id)})
        if len(own_addresses) > 1 and copies:
            found.append(
                f"{node_id} is running twice: stop the duplicate at {' and at '.join(copies)}."
            )
    return [*found, *_shared_addresses(status)]


def _wrong_addresses(status: ClusterStatus, asked: Answers) -> list[str]:
    """Members that answer at an address of the URL, but not at the one that they advertise."""
    answering = {
        address: one.node_id
        for address, one in sorted(asked.items(), key=str)
        if one is not None and one.cluster_id == status.cluster_id
    }
    found_at = {node_id: address for address, node_id in answering.items()}
    return [
        f"{one.node_id} answers at {found_at[one.node_id]}, but not at {advertised}, which it"
        " advertises. If clients run on this network, correct its broker.advertise."
        for one in status.members
        for advertised in _addresses([one.address])
        if one.node_id in found_at and answering.get(advertised) != one.node_id
    ]


def _shared_addresses(status: ClusterStatus) -> list[str]:
    """Running members that advertise one address. Clients can find at most one of them there."""
    names: dict[str, list[str]] = {}
    for one in status.members:
        if one.address and one.role in COUNTED:
            names.setdefault(one.address, []).append(one.node_id)
    return [
        f"{list_text(sharing)} advertise the same address, {address}: set broker.advertise of each"
        " node to its own."
        for address, sharing in names.items()
        if len(sharing) > 1
    ]


def ask_all(client: Client, first: ClusterStatus) -> Answers:
    """The answer of each node, by address; None if it did not answer."""
    return loop_thread().run(_ask_all(client.core.channel, first))


def ask_each(client: Client, addresses: Iterable[str]) -> list[ClusterStatus | None]:
    """The answer of the node at each address; None if it did not answer."""

    async def of_all() -> list[ClusterStatus | None]:
        channel = client.core.channel
        asked = (_ask(channel, parse_address(one), ANSWER_SECS) for one in addresses)
        return await asyncio.gather(*asked)

    return loop_thread().run(of_all())


async def _ask_all(channel: Channel, first: ClusterStatus) -> Answers:
    asked: Answers = {}
    wanted = {*channel.addresses, *_addresses(one.address for one in first.members)}
    healthy = _healthy_names(first) - {*channel.addresses}

    async def ask_one(address: Address) -> ClusterStatus | None:
        if address not in healthy:
            return await _ask(channel, address, ANSWER_SECS)
        status = await _ask(channel, address, HEALTHY_SECS)
        return status if status is None or status.cluster_id == first.cluster_id else None

    for _ in range(ROUNDS_MAX):
        new = sorted(wanted - asked.keys(), key=str)
        found = await asyncio.gather(*map(ask_one, new))
        asked.update(zip(new, found, strict=True))
        for status in found:
            if status is not None:
                wanted |= {*_addresses(one.address for one in status.members)}
    return asked


def _healthy_names(status: ClusterStatus) -> set[Address]:
    """If this is the leader's answer: the addresses of healthy members that have a host name."""
    members = status.members if status.leader == status.node_id else []
    found = _addresses(one.address for one in members if relied_on(one) and not one.condition)
    return {one for one in found if may_move(one.host)}


async def _ask(channel: Channel, address: Address, secs: float) -> ClusterStatus | None:
    near = channel.to_node(address, secs)
    try:
        status: ClusterStatus = await near.send(GetCluster(stale=True))
    except TaskqError:
        return None
    finally:
        await near.close()
    return status


def _addresses(texts: Iterable[str]) -> list[Address]:
    found = []
    for text in texts:
        try:
            found.append(parse_address(text))
        except ValueError:
            continue  # empty or invalid
    return found


# --- one answer of many ---------------------------------------------------------------------------


def merged(answers: list[ClusterStatus]) -> ClusterStatus:
    """The answer of the node that knows most, completed by what the others say of themselves."""
    sizes = Counter(one.cluster_id for one in {one.node_id: one for one in answers}.values())

    def weight(one: ClusterStatus) -> tuple[Any, ...]:
        outside = any(view[0] == one.node_id and view[2] in OUTSIDE for view in one.members)
        leads = one.leader == one.node_id
        known = (bool(one.cluster_id), bool(one.leader), not outside, sizes[one.cluster_id])
        return (*known, one.term, leads, one.commit_index)

    ordered = sorted(answers, key=weight)
    best = ordered[-1]
    same = {one.node_id: one for one in ordered if one.cluster_id == best.cluster_id}
    members = best.members
    if best.leader:
        members = [_beside_leader(one, best, same) for one in members]
    else:
        members = [_without_leader(one, best, same) for one in members]
    return best._replace(members=[*members, *_removed(same, {one.node_id for one in members})])


def _removed(answers: Mapping[str, ClusterStatus], listed: set[str]) -> list[MemberView]:
    """Nodes that say that they were removed. The other nodes no longer name them."""
    own = [_own_view(one, node_id) for node_id, one in answers.items() if node_id not in listed]
    return [one for one in own if one is not None and one.role == MemberRole.REMOVED]


def _own_view(status: ClusterStatus | None, node_id: str) -> MemberView | None:
    """What the answering node says of a member."""
    rows = () if status is None else status.members
    return next((one for one in rows if one.node_id == node_id), None)


def _filled(member: MemberView, own: MemberView) -> MemberView:
    """A member, with the fields filled in that only its own answer has."""
    gaps: dict[str, Any] = {
        name: value
        for name, known, value in zip(MemberView._fields, member, own, strict=True)
        if name not in ("role", "state", "condition", "heard_ms_ago") and known in (None, "")
    }
    return member._replace(**gaps)


def _beside_leader(
    member: MemberView, best: ClusterStatus, answers: Mapping[str, ClusterStatus]
) -> MemberView:
    """A member as the leader's side sees it. If it answers this command but the leader cannot reach
    it, its own answer may say why."""
    own = _own_view(answers.get(member.node_id), member.node_id)
    if own is None or member.node_id == best.node_id:
        return member
    member = _filled(member, own)
    if member.role != MemberRole.UNREACHABLE or (member.state and member.condition not in _CUT):
        return member
    if own.state:
        return member._replace(state=own.state, condition=own.condition)
    view = _own_view(answers[member.node_id], best.leader)
    if view is not None and view.state and view.condition not in _CUT:
        text = f"is reachable from here; it reports for {view.node_id}: {view.state}"
        return member._replace(state=text, condition=view.condition)
    text = f"is reachable from here, but cannot reach {best.leader}: check the network between them"
    return member._replace(state=text, condition=Condition.ONE_WAY.value)


def _without_leader(
    member: MemberView, best: ClusterStatus, answers: Mapping[str, ClusterStatus]
) -> MemberView:
    """A member as it describes itself, or else as another node that reaches it describes it."""
    own = _own_view(answers.get(member.node_id), member.node_id)
    if own is not None:
        # With an empty folder, a member that was added after the founding takes itself for a
        # newcomer. Only a leader can correct that.
        behind = answers[member.node_id].commit_index < best.commit_index
        if behind and own.role == MemberRole.LEARNER and member.role not in OUTSIDE:
            role, condition = MemberRole.NON_VOTING.value, Condition.LOST_LOG.value
            own = own._replace(role=role, state=_FORGOT, condition=condition)
        return _filled(own, member)
    views = [_own_view(one, member.node_id) for one in answers.values()]
    known = [one for one in views if one is not None]
    counted = [one for one in known if one.role in COUNTED]
    telling = [one for one in known if one.state]
    return next(iter([*counted, *telling]), member)
