"""The node's connections with the other nodes. Gives each message to the part that it is for.

It lives as long as the node, while the core is closed and built again after a failure. Every few
seconds nodes also send each other a *note* (`note.py`): their address for clients and their
condition.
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

NOTE_SECS = 2.0
# How many nodes that are not members may connect: one that is being added, and some removed ones.
NON_MEMBER_COUNT_MAX = 16
# Messages about the log and the state are accepted from members only (A10).
_OF_MEMBERS = frozenset((RAFT, SNAPSHOT))


class Links:
    """Sends and receives on all channels, and keeps what each peer has said of itself.

    `handlers`: channel -> `handler(peer_id, payload)`.
    `notes`: the last note of each peer.
    `builds`: the peers' versions, as they told them on their present connections.
    `announced`: the addresses of the peers' Raft ports, as they told them.
    `heard_at`: when each peer was last heard, in loop time.

    `note()`: makes this node's note.
    `on_part(peer_id)`: a part of a member's next message arrived, on whichever channel.
    `on_up(peer_id)`: messages to the peer arrive from now on.
    `on_down(peer_id, speaks)`: a connection was closed: the one on which this node sends
    (`speaks`), or the peer's.
    `trusts(peer_id)`, `believes(peer_id)`: see `PeerTrust`.
    `is_member(peer_id)`: for the log.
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
        self._unheard: set[str] = set()  # non-members whose messages were refused, and logged
        self._on_part = on_part
        self._on_up = on_up
        self._on_down = on_down
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.handlers: dict[bytes, Callable[[str, memoryview], None]] = {NOTE: self._noted}
        self.notes: dict[str, Note] = {}
        self.builds: dict[str, Build] = {}
        self.heard_at: dict[str, float] = {}
        self.announced: dict[str, str] = {}
        self._build = environment.build
        self._on_failure = on_failure
        self.port = 0
        self._network = environment.network(
            group.node_id,
            cluster_id,
            disk_id,
            group.trust,
            self._received,
            self._up,
            self._gone_down,
            on_part=self._received_part,
            on_hello=self._greeted,
            on_silence=self._silent,
            on_failure=on_failure,
            is_member=is_member,
            non_member_count_max=NON_MEMBER_COUNT_MAX,
            discovery=group.discovery,
            file=group.peers_file,
        )
        self._members: dict[str, str] = {}
        self._spare: dict[str, str] = {}
        self._learners: set[str] = set()
        self._non_members: dict[str, str] = {}
        self.set_members(group.members)

    async def start(self) -> int:
        """Listens, dials, and returns the port. Raises OSError and ValueError."""
        self.port = await self._network.start(self._group.host, self._group.port)
        self._timer = self._loop.call_later(NOTE_SECS, self._tell_regularly)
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

        `addresses`: node id -> "host:port" of the Raft port, empty if it is not known.
        `spare`: a second address for some of them.
        `learners`: nodes that must be reached at their address. A connection to another address is
        closed.

        A removed member that is connected stays connected. It may lead until its removal is
        committed, and it has to learn of the removal."""
        members = {one: address for one, address in addresses.items() if address}
        if (members, spare, {*learners}) != (self._members, self._spare, self._learners):
            there = self._network.heard_from()
            left = {
                one: self.announced.get(one) or address
                for one, address in self._members.items()
                if one in there
            }
            self._non_members = {
                one: address
                for one, address in {**self._non_members, **left}.items()
                if one not in members
            }
            self._members, self._spare, self._learners = members, dict(spare), {*learners}
            self._set_peers()

    def welcome(self, peer_id: str, address: str) -> None:
        """A node that connected told its address. As long as it is connected, it is dialled, so
        that it can be answered (A4)."""
        self.announced[peer_id] = address
        if peer_id not in self._members and self._non_members.get(peer_id) != address:
            self._non_members[peer_id] = address
            self._set_peers()

    def _set_peers(self) -> None:
        self._network.set_peers({**self._non_members, **self._members}, self._spare, self._learners)

    def set_cluster(self, cluster_id: str) -> None:
        """This node belongs to that cluster from now on."""
        self._network.set_cluster(cluster_id)

    def send(self, channel: bytes, peer_id: str, payload: bytes) -> bool:
        """Returns false if there is no connection or it is full. Messages may be lost in any
        case."""
        return self._network.send(peer_id, channel + payload)

    def flush(self) -> None:
        """Writes what was sent now, instead of in the next round of the loop."""
        self._network.flush()

    def connected(self) -> set[str]:
        """Peers to which messages can be sent."""
        return self._network.connected()

    def heard_from(self) -> set[str]:
        """Peers that have a connection to this node."""
        return self._network.heard_from()

    def obstacle(self, peer_id: str) -> Obstacle | None:
        """Why this node cannot reach a peer, or None."""
        return self._network.obstacle(peer_id)

    def failure(self, peer_id: str) -> str:
        """The same in words, or empty."""
        obstacle = self.obstacle(peer_id)
        return "" if obstacle is None else obstacle.text

    # --- called by the network --------------------------------------------------------------------

    def _received(self, peer_id: str, message: bytes) -> None:
        self.heard_at[peer_id] = self._loop.time()
        handler = self.handlers.get(message[:1])
        if message[:1] in _OF_MEMBERS and not self._trusts(peer_id):
            self._turn_down(peer_id)
        elif handler is not None:
            handler(peer_id, memoryview(message)[1:])
        elif message[:1] not in CHANNELS:
            log.warning(
                "a message of an unknown kind was ignored: check the version of that node",
                peer=peer_id,
                channel=message[:1].hex(),
            )
        # Else the folder is closed now. The message counts as lost on the way.

    def _received_part(self, peer_id: str) -> None:
        self.heard_at[peer_id] = self._loop.time()
        if self._trusts(peer_id):
            self._on_part(peer_id)

    def _turn_down(self, peer_id: str) -> None:
        if peer_id not in self._unheard:
            self._unheard.add(peer_id)
            log.warning(
                "messages from a node that is not a known member are ignored. If it is a member"
                " and this persists, add it to raft.peers on this node",
                peer=peer_id,
            )

    def _up(self, peer_id: str) -> None:
        self._tell(peer_id)
        self._on_up(peer_id)

    def _gone_down(self, peer_id: str) -> None:
        self._on_down(peer_id, True)

    def _greeted(self, peer: Introduction) -> None:
        # A newer connection ends the older one, and its undelivered messages are lost (A4).
        self.builds.pop(peer.node_id, None)
        self._on_down(peer.node_id, False)

    def _silent(self, peer_id: str) -> None:
        self.builds.pop(peer_id, None)
        self._unheard.discard(peer_id)
        self.announced.pop(peer_id, None)
        self._on_down(peer_id, False)
        if peer_id not in self._members:  # non-members may use many names
            self.notes.pop(peer_id, None)
            self.heard_at.pop(peer_id, None)
        if self._non_members.pop(peer_id, None) is not None:
            self._set_peers()

    # --- notes ------------------------------------------------------------------------------------

    def tell(self) -> None:
        """Sends this node's note to all peers now."""
        for peer_id in sorted(self._network.connected()):
            self._tell(peer_id)

    def _tell(self, peer_id: str) -> None:
        self.send(NOTE, peer_id, encode_note(self._note()))

    def _tell_regularly(self) -> None:
        self._timer = self._loop.call_later(NOTE_SECS, self._tell_regularly)
        self.tell()

    def _noted(self, peer_id: str, payload: memoryview) -> None:
        try:
            note = decode_note(payload)
        except ValueError as error:
            log.warning("an invalid status message was ignored", peer=peer_id, error=str(error))
            return
        self.notes[peer_id] = note
        self._network.expect_stop(peer_id, note.condition == Condition.STOPPING)
        self.builds[peer_id] = build = note.build
        if not self._believes(peer_id):
            return
        try:
            refuse_cluster(self._build, note.level, peer_id, build)
        except OtherVersionNeeded as error:
            # The note is the first message on a connection: it comes before any entry.
            self._on_failure(error)
