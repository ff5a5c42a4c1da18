"""A member's side to the other nodes: connections, founding, members, and receiving a state.

It lives as long as the node. The core behind it is closed and built again after a failure.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import structlog

from cluster.replication.core import Core, Others
from cluster.replication.founder import Founder
from cluster.replication.links.channels import FORWARD, MEMBERS, SNAPSHOT
from cluster.replication.links.environment import Environment
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.links.links import Links
from cluster.replication.links.note import Note, Outside, holds_data
from cluster.replication.members import member_messages
from cluster.replication.members.advice import add_command, first_usable
from cluster.replication.members.departure import Departure
from cluster.replication.members.member_messages import MemberMessage
from cluster.replication.members.voters import Voters, founders
from cluster.replication.peer_trust import PeerTrust
from cluster.replication.snapshots.accounted import AccountedIncoming
from cluster.replication.snapshots.receiver import SnapshotReceiver
from taskq.membership.condition import Condition
from taskq.membership.texts import joining_text
from taskq.results import MemberChange

log = structlog.get_logger(__name__)

# How often founding repeats messages that may have been lost, and transfers of states are checked.
# Seconds.
WAKE_SECS = 0.5
# Log lines of a node that takes no part as a member.
_OUTSIDE: dict[str, str] = {
    Outside.REMOVED: "this node was removed from the cluster and serves no clients: stop it",
    Outside.JOINING: "this node is not a member yet: it has no vote until it is added",
    Condition.SUPERSEDED: (
        "this node has no vote, because its id now belongs to another disk: empty its data folder,"
        " or reattach the newer disk"
    ),
}


class Membership:
    """The parts of a member that outlive its core, so that it stays connected meanwhile.

    `note()`: what this node tells the others about itself.
    `on_formed()`: the node belongs to a cluster now.
    `on_failure(error)`: the node cannot go on as it is.
    `on_state(index)`: a state was received.
    `on_forward(peer_id, payload)`, `on_peer_lost(peer_id)`: see `Replica`.
    `on_wake(now)`: called twice a second, in loop time.
    """

    def __init__(
        self,
        group: GroupSettings,
        directory: Any,
        environment: Environment,
        *,
        note: Callable[[], Note],
        on_formed: Callable[[], None],
        on_failure: Callable[[BaseException], None],
        on_state: Callable[[int], None],
        on_forward: Callable[[str, bytes], None],
        on_peer_lost: Callable[[str], None],
        on_wake: Callable[[float], None],
    ) -> None:
        self._group = group
        self._on_peer_lost = on_peer_lost
        self._on_wake = on_wake
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._core: Core | None = None
        self._outside = ""  # the code that was last logged
        self._told = -1  # entry of the set that the other nodes were told last
        # Addresses of the members when the process started.
        self._at_first: dict[str, str] | None = None
        self._trusted: set[str] = set()  # connected nodes that were trusted at the last check
        self._trust = PeerTrust(group.node_id, group.members, self._founding_set)
        self.departure = Departure()
        identity = directory.identity
        self.links = Links(
            group,
            identity.cluster_id,
            identity.disk_id,
            environment,
            note=note,
            on_part=self._received_part,
            on_up=self._up,
            on_down=self._down,
            on_failure=on_failure,
            trusts=self._trust.trusts,
            believes=self._trust.believes,
            is_member=lambda peer_id: self.formed and peer_id in self.voters.members,
        )
        self._founder = Founder(directory, group, self.links, on_formed)
        self._executor = environment.executor("received state")
        self.receiver = SnapshotReceiver(
            lambda peer_id, message: self.links.send(SNAPSHOT, peer_id, message),
            lambda *head: AccountedIncoming(directory.begin_state(*head)),
            self._executor,
            self._applied,
            on_ready=on_state,
            on_life=self._leader_lives,
            on_failure=on_failure,
        )
        self.links.handlers[SNAPSHOT] = self._snapshot
        self.links.handlers[MEMBERS] = self._receive_members
        self.links.handlers[FORWARD] = lambda peer_id, payload: on_forward(peer_id, bytes(payload))

    async def start(self) -> None:
        """Listens, dials, and founds the cluster if it is not founded yet."""
        await self.links.start()
        self._wake()

    async def stop(self) -> None:
        """After the core was closed."""
        if self._timer is not None:
            self._timer.cancel()
        await self.links.stop()
        await self.receiver.reset()
        self._executor.shutdown(wait=True)

    # --- founding ---------------------------------------------------------------------------------

    @property
    def formed(self) -> bool:
        """Whether this node belongs to a cluster."""
        return self._founder.founding.formed

    @property
    def listed(self) -> bool:
        """Whether its disk is one of those that founded the cluster."""
        return self._founder.founding.listed

    @property
    def obstacle(self) -> str:
        """What the founding waits for, in words."""
        return self._founder.founding.obstacle

    def _wake(self) -> None:
        self._timer = self._loop.call_later(WAKE_SECS, self._wake)
        self._founder.wake(self._loop.time())
        if self._core is not None and self._core.exchange is not None:
            self._core.exchange.sender.wake(self._loop.time())
        self._follow()
        self._on_wake(self._loop.time())

    # --- members (A10) ----------------------------------------------------------------------------

    @property
    def voters(self) -> Voters:
        """The members in force: those of the log, or the founding set if there is no log yet."""
        core = self._core
        return self._trust.known if core is None else core.raft.roster.newest

    def trusts(self, peer_id: str) -> bool:
        """Whether requests that the node forwards are carried out."""
        return self._trust.trusts(peer_id)

    def _founding_set(self) -> Voters:
        members = self._group.members
        ids = self._founder.founding.record.disks or members
        return founders({one: members.get(one, "") for one in ids})

    @property
    def learners(self) -> dict[str, str]:
        """Nodes that this leader is adding: node id -> address of the Raft port."""
        return {} if self._core is None else self._core.consensus.changes.addresses()

    @property
    def removed(self) -> str:
        """That this node was removed, in words; empty if it is a member or is being added."""
        core = self._core
        if core is None or core.raft.roster.is_member or core.raft.journal.flag:
            return ""
        roster, own = core.raft.roster, self._group.node_id
        if own in self._trust.known.members and own not in roster.newest.members:
            return ""  # the removal is not committed, and may be undone
        index = max(roster.newest.entry, roster.dismissed_index)
        return f"{own} was removed from the cluster, by entry {index} of the log"

    @property
    def waits(self) -> str:
        """If this node is not a member yet: how to add it, in words."""
        core, own = self._core, self._group.node_id
        if core is None or not core.raft.journal.flag or core.raft.roster.is_member:
            return ""
        return joining_text(add_command(own, self._group.members[own]))

    @property
    def waiting(self) -> dict[str, str]:
        """Connected nodes that wait to be added: node id -> the address that it reports."""
        links, taken = self.links, {*self.voters.members, *self.learners}
        joining = {one for one, note in links.notes.items() if note.condition == Outside.JOINING}
        return {one: at for one, at in links.announced.items() if one in joining - taken}

    @property
    def configured(self) -> list[str]:
        """The ids in this node's raft.peers."""
        return list(self._group.members)

    def completed(self, change: MemberChange) -> MemberChange:
        """Fills in addresses that the log lacks, such as that of a restored node, and the members
        that were started with all members in raft.peers."""
        announced, given = self.links.announced, self._group.members
        rows = [
            [one, first_usable(address, announced.get(one, ""), given.get(one, ""))]
            for one, address in change.members
        ]
        lists = {one: (note.peers or "").split(",") for one, note in self.links.notes.items()}
        lists[self._group.node_id] = self.configured
        ids = [one for one, _ in rows]
        configured = [one for one in ids if {*ids} <= {*lists.get(one, ())}]
        return change._replace(members=rows, configured=configured)

    @property
    def outside(self) -> tuple[str, str]:
        """Why this node takes no part as a member: a code, and words if the code has none of its
        own. Both are empty if it does take part."""
        if removed := self.removed:
            return Outside.REMOVED, removed
        if waits := self.waits:
            return Outside.JOINING, waits
        core = self._core
        if core is None or core.raft.journal.flag or not core.raft.is_member:
            return "", ""
        # Without a flag of its own it can only be an older disk: the members know a newer one.
        return (Condition.SUPERSEDED if core.raft.loss else ""), ""

    def _changed(self) -> None:
        """Called within a round of the driver, which must not change connections."""
        self._loop.call_soon(self._follow)

    def _follow(self) -> None:
        """Dials the present members, tells them the newest set, and logs what this node is now."""
        core = self._core
        if core is None:
            return
        voters = core.raft.roster.newest
        if self._told < 0:
            self._compare_with_configuration(voters)
        given = self._group.members
        addresses = {
            one: voter.address or given.get(one, "") for one, voter in voters.members.items()
        }
        # The configuration was read when the process started. So its address for a member is only
        # tried as a second one if the log's address has not changed since then.
        self._at_first = addresses if self._at_first is None else self._at_first
        spare = {
            one: given[one]
            for one, address in addresses.items()
            if given.get(one, address) != address == self._at_first.get(one)
        }
        learners = self.learners
        self.links.set_members({**learners, **addresses}, spare, learners)
        self._trust.update()
        self._dismiss(core)
        known = self._trust.known.entry
        if known != self._told:
            self._told = known
            for peer_id in sorted(self.links.connected()):
                self._send_members(peer_id)
        for peer_id in sorted(core.consensus.changes.graces):
            self._send_members(peer_id)
        self._end_passing()
        outside, words = self.outside
        self.departure.look(outside == Outside.REMOVED, core.driver.leader, self._loop.time())
        if outside != self._outside:
            self._outside = outside
            if outside:
                log.warning(_OUTSIDE[outside], **({"reason": words} if words else {}))
            else:
                log.info("this node is a member of the cluster", entry=voters.entry)

    def _end_passing(self) -> None:
        """A leader drops the requests that a removed node has forwarded."""
        trusted = {one for one in self.links.connected() if self._trust.trusts(one)}
        gone, self._trusted = self._trusted - trusted, trusted
        if self._core is not None and self._core.consensus.leads:
            for peer_id in sorted(gone & self.links.connected()):
                self._on_peer_lost(peer_id)

    def _compare_with_configuration(self, voters: Voters) -> None:
        given, members = sorted(self._group.members), list(voters.members)
        if given == [self._group.node_id] and len(members) > 1:
            log.warning(
                "raft.peers lists only this node, but the cluster has other members. Add them to"
                " raft.peers: otherwise this node will found a second cluster if it loses its disk",
                members=", ".join(members),
            )
        elif voters.entry and given != members:
            log.info(
                "raft.peers differs from the cluster's member list; the member list is used",
                peers=", ".join(given),
                members=", ".join(members),
            )

    def _send_members(self, peer_id: str) -> None:
        known = self._trust.known
        address = self._group.members[self._group.node_id]
        graces = {} if self._core is None else self._core.consensus.changes.graces
        grace_ms = max(int((graces.get(peer_id, 0.0) - self._loop.time()) * 1000), 0)
        message = MemberMessage(address, known.entry, list(known.members), grace_ms)
        self.links.send(MEMBERS, peer_id, member_messages.encode(message))

    def _receive_members(self, peer_id: str, payload: memoryview) -> None:
        try:
            message = member_messages.decode(payload)
        except ValueError as error:
            log.warning(
                "an invalid membership message was ignored: check the version of that node",
                peer=peer_id,
                reason=str(error),
            )
            return
        self.links.welcome(peer_id, message.address)
        if self._trust.trusts(peer_id):
            self.departure.grant(peer_id, message.grace_ms / 1000, self._loop.time())
        self._trust.hear(peer_id, message.entry, message.members)
        if self._trust.known.entry != self._told:
            self._changed()

    def _dismiss(self, core: Core) -> None:
        """Tells the roster if the newest committed set is known to exclude this node."""
        roster, known = core.raft.roster, self._trust.known
        if known.entry >= roster.newest.entry and self._group.node_id not in known.members:
            roster.dismissed(known.entry)

    # --- the core ---------------------------------------------------------------------------------

    def others(self) -> Others:
        """The values that a core needs from here."""
        founding = self._founding_set()
        return Others(self.links, self._group, self.receiver, founding, self._changed)

    def attach(self, core: Core) -> None:
        """Uses this core from now on."""
        self._core = self._trust.core = core
        self._changed()

    def detach(self) -> None:
        """There is no core for a while."""
        if self._core is not None:
            self._trust.leave()
            self._core = None

    def _applied(self) -> int:
        return 0 if self._core is None else self._core.raft.applied_index

    def _leader_lives(self) -> None:
        if self._core is not None:
            self._core.consensus.leader_lives()

    def _snapshot(self, peer_id: str, payload: memoryview) -> None:
        core = self._core
        if core is not None and core.exchange is not None:
            core.exchange.receive(peer_id, bytes(payload), core.raft.term)

    def others_suffice(self) -> bool:
        """Whether the cluster could go on without this node, and send it its data again. For that a
        majority of all members must be connected, vote and have all data, not counting this
        node."""
        if self._core is None:
            return False
        links, raft = self.links, self._core.raft
        fit = [one for one in raft.others if one in links.connected() and one in links.builds]
        return sum(holds_data(links.notes[one]) for one in fit) >= raft.majority

    # --- links ------------------------------------------------------------------------------------

    def _received_part(self, peer_id: str) -> None:
        if self._core is not None:
            self._core.driver.receive_part(peer_id)

    def _up(self, peer_id: str) -> None:
        self._founder.link_up(peer_id)
        self._send_members(peer_id)
        if self._core is not None:
            self._core.consensus.link_up(peer_id)
            self._core.driver.wake()

    def _down(self, peer_id: str, speaks: bool) -> None:
        """A connection was closed: the one on which this node sends (`speaks`), or the peer's."""
        if not speaks:
            self._trust.forget(peer_id)
        core = self._core
        if core is not None:
            if speaks:
                core.consensus.link_down(peer_id)
            else:
                core.consensus.silence(peer_id)
            core.driver.wake()
            if core.exchange is not None:
                core.exchange.peer_lost(peer_id)
        self._on_peer_lost(peer_id)

    def forward(self, peer_id: str, payload: bytes) -> bool:
        """Sends to the server of another node."""
        return self.links.send(FORWARD, peer_id, payload)

    def addresses(self, own: str) -> list[tuple[str, str]]:
        """(node id, client address) of every member."""
        notes, members = self.links.notes, self.voters.members
        known = {one: notes[one].address for one in members if one in notes}
        return [(one, own if one == self._group.node_id else known.get(one, "")) for one in members]
