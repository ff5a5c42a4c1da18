"""Sends messages to other nodes, and routes incoming messages to their handlers.

The first byte of a message is its *channel*, which selects the handler. Every few seconds, nodes
also send each other a *note* with their client address, version and health (see `note.py`).

Two nodes have one connection for each direction, and each node sends on the connection that it has
dialled. The connections stay open while the node reopens its data folder after a failure.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping

import structlog

from cluster.replication.links.build import OtherVersionNeeded, refuse_cluster
from cluster.replication.links.channels import CHANNELS, NOTE, RAFT, SNAPSHOT
from cluster.replication.links.environment import Environment
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.links.note import Note, decode_note, encode_note
from cluster.replication.peers.dialler import Obstacle
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.network import NOWHERE
from taskq.levels import Build
from taskq.membership.condition import Condition

log = structlog.get_logger(__name__)

# The interval between two notes.
NOTE_SECS = 2.0
# How many non-members may be connected, such as nodes that are being added or were removed.
NON_MEMBER_COUNT_MAX = 16
# Messages about the log and the state are accepted from members only (rule A10 in
# `cluster/DESIGN.md`).
_MEMBER_CHANNELS = frozenset((RAFT, SNAPSHOT))


class Links:
    """Sends and receives on all channels, and stores what each peer has reported about itself.

    - `note`: returns this node's current note.
    - `on_part`: called with a member's id when part of a message from it has arrived.
    - `on_up`: called with a peer's id when messages can be sent to it.
    - `on_down`: called with a peer's id when a connection has closed. The second argument is true
      for the outgoing connection, and false for the incoming one.
    - `on_failure`: called with a fatal error, such as an unsupported feature level.
    - `trusts`: returns whether a peer may send Raft messages and snapshots.
    - `believes`: returns whether to accept a peer's report of the cluster's feature level, which is
      the version of the cluster's commands and data formats.
    - `is_member`: returns whether to call a peer a member in log messages.
    """

    def __init__(
        self,
        group: GroupSettings,
        cluster_id: str,
        disk_id: str,
        environment: Environment,
        *,
        note: Callable[[], Note],
        on_part: Callable[[str], None],
        on_up: Callable[[str], None],
        on_down: Callable[[str, bool], None],
        on_failure: Callable[[BaseException], None],
        trusts: Callable[[str], bool],
        believes: Callable[[str], bool],
        is_member: Callable[[str], bool],
    ) -> None:
        self._group = group
        self._note = note
        self._trusts = trusts
        self._believes = believes
        self._warned_about: set[str] = set()  # untrusted peers about which a warning was logged
        self._on_part = on_part
        self._on_up = on_up
        self._on_down = on_down
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None

        # The handler for each channel. It is called with (peer id, payload).
        self.handlers: dict[bytes, Callable[[str, memoryview], None]] = {NOTE: self._noted}
        self.notes: dict[str, Note] = {}  # each peer's last note
        self.builds: dict[str, Build] = {}  # the version reported on each current connection
        self.heard_at: dict[str, float] = {}  # the loop time at which each peer last sent data
        self.announced: dict[str, str] = {}  # the Raft address that each peer has reported

        self._build = environment.build
        self._on_failure = on_failure
        self.port = 0
        self._network = environment.network(
            group.node_id,
            cluster_id,
            disk_id,
            group.trust,
            self._received,
            self._outgoing_opened,
            self._outgoing_closed,
            on_part=self._received_part,
            on_hello=self._incoming_opened,
            on_silence=self._incoming_closed,
            on_failure=on_failure,
            is_member=is_member,
            non_member_count_max=NON_MEMBER_COUNT_MAX,
            discovery=group.discovery,
            file=group.peers_file,
        )

        # The arguments of the last `set_members` call.
        self._members: dict[str, str] = {}
        self._spare: dict[str, str] = {}
        self._learners: set[str] = set()
        # The addresses of connected non-members, which are dialled so that they can get replies.
        self._non_members: dict[str, str] = {}
        self.set_members(group.members)

    async def start(self) -> int:
        """Starts listening and dialling, and returns the port.

        See `PeerNetwork.start` for errors.
        """
        self.port = await self._network.start(self._group.host, self._group.port)
        self._timer = self._loop.call_later(NOTE_SECS, self._send_notes_regularly)
        return self.port

    async def stop(self) -> None:
        """Closes all connections. No handler is called afterwards."""
        if self._timer is not None:
            self._timer.cancel()
        await self._network.stop()

    def set_members(
        self,
        addresses: Mapping[str, str],
        spare: Mapping[str, str] = NOWHERE,
        learners: Collection[str] = (),
    ) -> None:
        """Sets the nodes that this node dials.

        - `addresses`: maps node ids to the "host:port" of their Raft ports. Empty addresses are
          skipped.
        - `spare`: fallback addresses for some of the nodes.
        - `learners`: the nodes that are being added. They must be reached at exactly their given
          address, so a connection to another address is closed.

        A removed member stays connected. It may lead until its removal is committed, and it has to
        learn of the removal.
        """
        members = {node_id: address for node_id, address in addresses.items() if address}
        if (members, spare, {*learners}) != (self._members, self._spare, self._learners):
            # Connected nodes that are no longer in the list continue to be dialled as non-members.
            connected = self._network.heard_from()
            previous_members = {
                node_id: self.announced.get(node_id) or address
                for node_id, address in self._members.items()
                if node_id in connected
            }
            self._non_members = {
                node_id: address
                for node_id, address in {**self._non_members, **previous_members}.items()
                if node_id not in members
            }
            self._members = members
            self._spare = dict(spare)
            self._learners = {*learners}
            self._set_peers()

    def welcome(self, peer_id: str, address: str) -> None:
        """Records the address that a connected peer has reported.

        Connections are one-way, so even a non-member must be dialled to receive replies.
        """
        self.announced[peer_id] = address
        if peer_id not in self._members and self._non_members.get(peer_id) != address:
            self._non_members[peer_id] = address
            self._set_peers()

    def _set_peers(self) -> None:
        self._network.set_peers({**self._non_members, **self._members}, self._spare, self._learners)

    def set_cluster(self, cluster_id: str) -> None:
        """Sets the id of the cluster that this node belongs to."""
        self._network.set_cluster(cluster_id)

    def send(self, channel: bytes, peer_id: str, payload: bytes) -> bool:
        """Queues a message. Returns false if there is no connection or its buffer is full.

        Even a queued message may be lost.
        """
        return self._network.send(peer_id, channel + payload)

    def flush(self) -> None:
        """Writes the queued messages now, instead of in the next iteration of the event loop."""
        self._network.flush()

    def connected(self) -> set[str]:
        """Returns the peers to which messages can be sent."""
        return self._network.connected()

    def heard_from(self) -> set[str]:
        """Returns the peers that have a connection to this node."""
        return self._network.heard_from()

    def obstacle(self, peer_id: str) -> Obstacle | None:
        """Returns why this node cannot reach a peer, or None."""
        return self._network.obstacle(peer_id)

    def failure(self, peer_id: str) -> str:
        """Returns a description of why this node cannot reach a peer, or ""."""
        obstacle = self.obstacle(peer_id)
        return "" if obstacle is None else obstacle.text

    # --- called by the network --------------------------------------------------------------------

    def _received(self, peer_id: str, message: bytes) -> None:
        self.heard_at[peer_id] = self._loop.time()
        handler = self.handlers.get(message[:1])
        if message[:1] in _MEMBER_CHANNELS and not self._trusts(peer_id):
            self._warn_untrusted(peer_id)
        elif handler is not None:
            handler(peer_id, memoryview(message)[1:])
        elif message[:1] not in CHANNELS:
            log.warning(
                "a message of an unknown kind was ignored: check the version of that node",
                peer=peer_id,
                channel=message[:1].hex(),
            )
        # A known channel has no handler while the data folder is closed. The message is dropped.

    def _received_part(self, peer_id: str) -> None:
        self.heard_at[peer_id] = self._loop.time()
        if self._trusts(peer_id):
            self._on_part(peer_id)

    def _warn_untrusted(self, peer_id: str) -> None:
        """Logs, once per peer, that the messages of an untrusted peer are ignored."""
        if peer_id not in self._warned_about:
            self._warned_about.add(peer_id)
            log.warning(
                "messages from a node that is not a known member are ignored. If it is a member"
                " and this persists, add it to raft.peers on this node",
                peer=peer_id,
            )

    def _outgoing_opened(self, peer_id: str) -> None:
        self._send_note(peer_id)
        self._on_up(peer_id)

    def _outgoing_closed(self, peer_id: str) -> None:
        self._on_down(peer_id, True)

    def _incoming_opened(self, peer: Introduction) -> None:
        # The new connection replaces any older one, whose undelivered messages are lost (rule A4).
        # So report the older connection as closed.
        self.builds.pop(peer.node_id, None)
        self._on_down(peer.node_id, False)

    def _incoming_closed(self, peer_id: str) -> None:
        """Cleans up after a peer's incoming connection has closed."""
        self.builds.pop(peer_id, None)
        self._warned_about.discard(peer_id)
        self.announced.pop(peer_id, None)
        self._on_down(peer_id, False)
        if peer_id not in self._members:  # limits memory, as non-members can use any number of ids
            self.notes.pop(peer_id, None)
            self.heard_at.pop(peer_id, None)
        if self._non_members.pop(peer_id, None) is not None:
            self._set_peers()

    # --- notes ------------------------------------------------------------------------------------

    def tell(self) -> None:
        """Sends this node's note to all peers now."""
        for peer_id in sorted(self._network.connected()):
            self._send_note(peer_id)

    def _send_note(self, peer_id: str) -> None:
        self.send(NOTE, peer_id, encode_note(self._note()))

    def _send_notes_regularly(self) -> None:
        self._timer = self._loop.call_later(NOTE_SECS, self._send_notes_regularly)
        self.tell()

    def _noted(self, peer_id: str, payload: memoryview) -> None:
        """Stores a peer's note, and checks that this node supports the feature level in it."""
        try:
            note = decode_note(payload)
        except ValueError as error:
            log.warning("an invalid status message was ignored", peer=peer_id, error=str(error))
            return
        self.notes[peer_id] = note
        self._network.expect_stop(peer_id, note.condition == Condition.STOPPING)
        build = note.build
        self.builds[peer_id] = build
        if not self._believes(peer_id):
            return
        try:
            refuse_cluster(self._build, note.level, peer_id, build)
        except OtherVersionNeeded as error:
            # This stops the node. A note is the first message on a connection, so the peer has not
            # yet delivered any log entry that this version cannot read.
            self._on_failure(error)
