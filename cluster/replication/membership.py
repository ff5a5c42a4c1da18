"""Manages a node's relations with the other nodes of its cluster.

This covers the connections, the founding of the cluster, the member list, and incoming snapshots.
These parts live as long as the node. In contrast, the core (Raft and the open data folder) is
closed and rebuilt after a disk failure.

A node that is new or has lost its log carries a non-voting flag in its log until it has caught up
(rule A8 in `cluster/DESIGN.md`). `raft.peers` is the setting that lists the nodes and their
addresses.
"""

import asyncio
from collections.abc import Callable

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
from cluster.replication.members.voters import Voters, founders
from cluster.replication.peer_trust import PeerTrust
from cluster.replication.snapshots.accounted import AccountedIncoming
from cluster.replication.snapshots.receiver import SnapshotReceiver
from cluster.storage.directory import DataDirectory
from taskq.membership.condition import Condition
from taskq.membership.texts import joining_text
from taskq.results import MemberChange

log = structlog.get_logger(__name__)

# The interval of periodic work, such as repeating founding messages and checking snapshots.
WAKE_SECS = 0.5
# The warning that a node logs for each reason why it is not a voting member.
_OUTSIDE: dict[str, str] = {
    Outside.REMOVED: "this node was removed from the cluster and serves no clients: stop it",
    Outside.JOINING: "this node is not a member yet: it has no vote until it is added",
    Condition.SUPERSEDED: (
        "this node has no vote, because a newer disk has replaced this one. If that lasts, reattach"
        " the newer disk, or empty the data folder"
    ),
}


class Membership:
    """The parts of a member that keep running while its core is rebuilt.

    - `note`: returns the status that this node reports to its peers.
    - `on_formed`: called when the node has become part of a cluster.
    - `on_failure`: called with an error that the node must recover from or exit on.
    - `on_state`: called with the index of a snapshot that has been received.
    - `on_forward`, `on_peer_lost`: see the methods of `Replica` with these names.
    - `on_wake`: called twice a second, with the loop's time.
    """

    def __init__(
        self,
        group: GroupSettings,
        directory: DataDirectory,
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
        self._directory = directory
        self._on_peer_lost = on_peer_lost
        self._on_wake = on_wake
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._core: Core | None = None
        self._outside = ""  # the code from `outside` that was last logged
        # The log index of the member list that was last sent to the peers, or -1 at first.
        self._sent_list_index = -1
        # Addresses of the members when the process started.
        self._initial_addresses: dict[str, str] | None = None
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
            on_up=self._on_link_up,
            on_down=self._on_link_down,
            on_failure=on_failure,
            trusts=self._trust.trusts,
            believes=self._trust.believes,
            is_member=lambda peer_id: self.formed and peer_id in self.voters.members,
        )
        self._founder = Founder(directory, group, self.links, on_formed)
        self._executor = environment.executor("received state")
        self.receiver = SnapshotReceiver(
            lambda peer_id, message: self.links.send(SNAPSHOT, peer_id, message),
            lambda *snapshot_header: AccountedIncoming(directory.begin_state(*snapshot_header)),
            self._executor,
            self._applied,
            on_ready=on_state,
            on_life=self._leader_lives,
            on_failure=on_failure,
        )
        self.links.handlers[SNAPSHOT] = self._receive_snapshot
        self.links.handlers[MEMBERS] = self._receive_members
        self.links.handlers[FORWARD] = lambda peer_id, payload: on_forward(peer_id, bytes(payload))

    async def start(self) -> None:
        """Listens, dials, and founds the cluster if it is not founded yet."""
        await self.links.start()
        self._wake()

    async def stop(self) -> None:
        """Closes the connections and stops the periodic work. Close the core first."""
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
        """Whether this node's current disk took part in founding the cluster."""
        return self._founder.founding.listed

    @property
    def obstacle(self) -> str:
        """A description of what the founding of the cluster is waiting for."""
        return self._founder.founding.obstacle

    def _wake(self) -> None:
        """Runs the periodic work, and schedules its next run."""
        self._timer = self._loop.call_later(WAKE_SECS, self._wake)
        self._founder.wake(self._loop.time())
        if self._core is not None and self._core.exchange is not None:
            self._core.exchange.sender.wake(self._loop.time())
        self._sync_members()
        self._on_wake(self._loop.time())

    # --- members ----------------------------------------------------------------------------------

    @property
    def voters(self) -> Voters:
        """The newest member list in the log, or the last known list while the core is closed."""
        core = self._core
        return self._trust.known if core is None else core.raft.roster.newest

    def trusts(self, peer_id: str) -> bool:
        """Returns whether this node carries out requests that the peer forwards."""
        return self._trust.trusts(peer_id)

    def _founding_set(self) -> Voters:
        """Returns the founding members, or the nodes in `raft.peers` before the founding."""
        members = self._group.members
        # `disks` is keyed by the founders' ids, and is empty until the cluster is founded.
        ids = self._founder.founding.record.disks or members
        return founders({node_id: members.get(node_id, "") for node_id in ids})

    @property
    def learners(self) -> dict[str, str]:
        """Nodes that this leader is adding: node id -> address of the Raft port."""
        return {} if self._core is None else self._core.consensus.changes.addresses()

    @property
    def removed(self) -> str:
        """A message saying that this node was removed, or "" if it was not."""
        core = self._core
        if core is None or core.raft.roster.is_member:
            return ""
        if core.raft.journal.flag:
            return ""  # a non-member with a non-voting flag is waiting to be added
        roster = core.raft.roster
        own_id = self._group.node_id
        # `known` is the newest committed list, whereas `newest` may be uncommitted.
        if own_id in self._trust.known.members and own_id not in roster.newest.members:
            return ""  # the removal is not committed, and may be undone
        # `dismissed_index` is set if a peer has reported a removal that this log may lack.
        index = max(roster.newest.entry, roster.dismissed_index)
        return f"{own_id} was removed from the cluster, by entry {index} of the log"

    @property
    def waits(self) -> str:
        """Instructions for adding this node if it is waiting to be added, or else ""."""
        core = self._core
        own_id = self._group.node_id
        if core is None or not core.raft.journal.flag or core.raft.roster.is_member:
            return ""
        return joining_text(add_command(own_id, self._group.members[own_id]))

    @property
    def waiting(self) -> dict[str, str]:
        """Connected nodes that wait to be added: node id -> the address that it reports."""
        links = self.links
        accepted = {*self.voters.members, *self.learners}
        joining = {
            node_id
            for node_id, note in links.notes.latest.items()
            if note.condition == Outside.JOINING
        }
        return {
            node_id: address
            for node_id, address in links.addresses.announced.items()
            if node_id in joining - accepted
        }

    @property
    def configured(self) -> list[str]:
        """The ids in this node's raft.peers."""
        return list(self._group.members)

    def completed(self, change: MemberChange) -> MemberChange:
        """Returns `change` with details added that are not in the log.

        Missing addresses are filled in, such as that of a restored node. `configured` is set to the
        members whose `raft.peers` lists every member.
        """
        announced = self.links.addresses.announced
        peer_addresses = self._group.members
        rows = [
            [
                node_id,
                first_usable(address, announced.get(node_id, ""), peer_addresses.get(node_id, "")),
            ]
            for node_id, address in change.members
        ]
        peers_by_node = {
            node_id: (note.peers or "").split(",")
            for node_id, note in self.links.notes.latest.items()
        }
        peers_by_node[self._group.node_id] = self.configured
        ids = [node_id for node_id, _ in rows]
        configured = []
        for node_id in ids:
            listed_ids = set(peers_by_node.get(node_id, ()))
            if listed_ids.issuperset(ids):
                configured.append(node_id)
        return change._replace(members=rows, configured=configured)

    @property
    def outside(self) -> tuple[str, str]:
        """The reason why this node is not a voting member, as (code, description).

        The description is empty if the code has a standard text. Both are empty for a regular
        member.
        """
        if removed := self.removed:
            return Outside.REMOVED, removed
        if waits := self.waits:
            return Outside.JOINING, waits
        core = self._core
        if core is None or not core.raft.is_member:
            return "", ""
        if core.raft.is_superseded or (core.raft.loss and not core.raft.journal.flag):
            return Condition.SUPERSEDED, ""
        return "", ""

    def _changed(self) -> None:
        """Schedules `_sync_members`.

        The driver calls this in the middle of its work, when connections must not change.
        """
        self._loop.call_soon(self._sync_members)

    def _sync_members(self) -> None:
        """Connects to the current members, sends them the member list, and logs role changes."""
        core = self._core
        if core is None:
            return
        voters = core.raft.roster.newest
        if self._sent_list_index < 0:
            # This is the first call since the node started.
            self._compare_with_configuration(voters)
        peer_addresses = self._group.members
        members = core.raft.roster.with_addresses()
        addresses = {node_id: voter.address for node_id, voter in members.items()}
        if self._initial_addresses is None:
            self._initial_addresses = addresses
        # If `raft.peers` and the member list disagree on an address, dial the one from `raft.peers`
        # as a fallback. Skip members that have moved since startup, when `raft.peers` was read.
        fallbacks = {}
        for node_id, address in addresses.items():
            configured_address = peer_addresses.get(node_id, address)
            if configured_address != address and address == self._initial_addresses.get(node_id):
                fallbacks[node_id] = configured_address
        learners = self.learners
        self.links.addresses.set_members({**learners, **addresses}, fallbacks, learners)
        self._trust.update()
        self._dismiss(core)
        known_index = self._trust.known.entry
        if known_index != self._sent_list_index:
            self._sent_list_index = known_index
            for peer_id in sorted(self.links.connected()):
                self._send_members(peer_id)
        # `graces` has the removed nodes that may still serve clients for a short time.
        for peer_id in sorted(core.consensus.changes.graces):
            self._send_members(peer_id)
        self._drop_untrusted_requests()
        outside, description = self.outside
        self.departure.look(
            outside == Outside.REMOVED, core.driver.leadership.leader, self._loop.time()
        )
        if outside != self._outside:
            self._outside = outside
            if outside:
                details = {"reason": description} if description else {}
                log.warning(_OUTSIDE[outside], **details)
            else:
                log.info("this node is a member of the cluster", entry=voters.entry)

    def _drop_untrusted_requests(self) -> None:
        """Makes a leader drop the forwarded requests of nodes that it no longer trusts."""
        trusted = {node_id for node_id in self.links.connected() if self._trust.trusts(node_id)}
        gone = self._trusted - trusted
        self._trusted = trusted
        if self._core is not None and self._core.consensus.leads:
            for peer_id in sorted(gone & self.links.connected()):
                self._on_peer_lost(peer_id)

    def _compare_with_configuration(self, voters: Voters) -> None:
        """Logs a message if `raft.peers` does not match the cluster's member list."""
        peer_ids = sorted(self._group.members)
        members = list(voters.members)
        if peer_ids == [self._group.node_id] and len(members) > 1:
            log.warning(
                "raft.peers lists only this node, but the cluster has other members. Add them to"
                " raft.peers: otherwise this node will found a second cluster if it loses its disk",
                members=", ".join(members),
            )
        elif voters.entry and peer_ids != members:  # `entry` is 0 for the founding members
            log.info(
                "raft.peers differs from the cluster's member list; the member list is used",
                peers=", ".join(peer_ids),
                members=", ".join(members),
            )

    def _send_members(self, peer_id: str) -> None:
        """Sends a peer the committed member list.

        A removed peer is also told how much longer it may serve clients (its *grace* period).
        """
        known = self._trust.known
        address = self._group.members[self._group.node_id]
        graces = {} if self._core is None else self._core.consensus.changes.graces
        grace_ends_at = graces.get(peer_id, 0.0)  # the default is a time in the past
        grace_secs = grace_ends_at - self._loop.time()
        grace_ms = max(int(grace_secs * 1000), 0)
        message = member_messages.report_of(known, address, grace_ms)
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
        self.links.addresses.welcome(peer_id, message.address)
        if self._trust.trusts(peer_id):
            self.departure.grant(peer_id, message.grace_ms / 1000, self._loop.time())
        self._trust.hear(peer_id, member_messages.voters_in(message))
        if self._core is not None:
            self._dismiss(self._core)  # before a snapshot can replace the state of an older disk
        if self._trust.known.entry != self._sent_list_index:
            self._changed()

    def _dismiss(self, core: Core) -> None:
        """Takes this node's vote away if the newest committed list excludes it, or its disk."""
        roster = core.raft.roster
        known = self._trust.known
        own = known.members.get(self._group.node_id)
        if own is None and known.entry >= roster.newest.entry:
            roster.dismissed(known.entry)
        elif own is not None and own.disk not in ("", roster.own_disk):
            roster.superseded(known.entry)

    # --- the core ---------------------------------------------------------------------------------

    def others(self) -> Others:
        """Returns the objects through which a new core reaches the other members."""
        founding = self._founding_set()
        return Others(self.links, self._group, self.receiver, founding, self._changed)

    def attach(self, core: Core) -> None:
        """Uses this core from now on."""
        self._core = core
        self._trust.core = core
        own_disk = self._directory.identity.disk_id  # it changes if the log was replaced
        core.raft.roster.disks = {**self.links.disks, self._group.node_id: own_disk}
        self.links.set_disk(own_disk)
        self._dismiss(core)
        self._changed()

    def detach(self) -> None:
        """Stops using the core, which is about to be closed."""
        if self._core is not None:
            self._trust.leave()
            self._core = None

    def _applied(self) -> int:
        return 0 if self._core is None else self._core.raft.applied_index

    def _leader_lives(self) -> None:
        if self._core is not None:
            self._core.consensus.leader_lives()

    def _receive_snapshot(self, peer_id: str, payload: memoryview) -> None:
        core = self._core
        # An older disk takes no snapshot, because its state must be set aside and not replaced.
        if core is not None and core.exchange is not None and not core.raft.is_superseded:
            core.exchange.receive(peer_id, bytes(payload), core.raft.term)

    def others_suffice(self) -> bool:
        """Returns whether the cluster could continue without this node and replace its data.

        The healthy peers must be a majority. A healthy peer is a member that is connected, has all
        data and may vote.
        """
        if self._core is None:
            return False
        links = self.links
        raft = self._core.raft
        reporting = [
            node_id
            for node_id in raft.others
            if node_id in links.connected() and links.notes.runs_floor(node_id)
        ]
        healthy = [node_id for node_id in reporting if holds_data(links.notes.latest[node_id])]
        return len(healthy) >= raft.majority

    # --- links ------------------------------------------------------------------------------------

    def _received_part(self, peer_id: str) -> None:
        if self._core is not None:
            self._core.driver.receive_part(peer_id)

    def _on_link_up(self, peer_id: str) -> None:
        self._founder.link_up(peer_id)
        self._send_members(peer_id)
        if self._core is not None:
            self._core.consensus.link_up(peer_id)
            self._core.driver.wake()

    def _on_link_down(self, peer_id: str, is_outgoing: bool) -> None:
        """Handles a closed connection. This node sends only on outgoing connections."""
        if not is_outgoing:
            self._trust.forget(peer_id)
        core = self._core
        if core is not None:
            if is_outgoing:
                core.consensus.link_down(peer_id)
            else:
                core.consensus.silence(peer_id)
                # A new incoming connection is reported as the end of the previous one.
                if peer_id in self.links.disks:
                    core.driver.note_disk(peer_id, self.links.disks[peer_id])
            core.driver.wake()
            if core.exchange is not None:
                core.exchange.peer_lost(peer_id)
        self._on_peer_lost(peer_id)

    def forward(self, peer_id: str, payload: bytes) -> bool:
        """Sends a message to another node's server. Returns false if it could not be queued."""
        return self.links.send(FORWARD, peer_id, payload)

    def addresses(self, own_address: str) -> list[tuple[str, str]]:
        """Returns (node id, client address) for every member. An unknown address is empty."""
        notes = self.links.notes.latest
        members = self.voters.members
        known = {node_id: notes[node_id].address for node_id in members if node_id in notes}
        known[self._group.node_id] = own_address
        return [(node_id, known.get(node_id, "")) for node_id in members]
