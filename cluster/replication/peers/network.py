"""All connections of a node with the other nodes.

There is one connection for each direction: a node sends on the one that it dialled, and receives on
those that it accepted (A13). Messages may be lost if a connection breaks or a buffer is full; Raft
repeats what matters. Within a connection they arrive once and in order. None arrives after a
message of a newer connection of the same peer (A4).
"""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any

import structlog

from cluster.replication.peers.absences import Way
from cluster.replication.peers.dialler import DialContext, Dialler, Obstacle
from cluster.replication.peers.frames import PLACES
from cluster.replication.peers.introduction import (
    FORMAT_OF_PLACES,
    INCARNATION_SIZE,
    NONCE_SIZE,
    Introduction,
    encode_introduction,
)
from cluster.replication.peers.listener import Listener
from cluster.replication.peers.names import Names, Resolver, look_up, parse_address
from cluster.replication.peers.sending import SendingLink
from cluster.replication.peers.tally import Tally
from cluster.replication.peers.timings import Timings
from cluster.replication.peers.trust import Trust
from cluster.replication.peers.whereabouts import Guess, Table, Whereabouts, encode_table

log = structlog.get_logger(__name__)

# How often unsent bytes are checked. A stalled connection lives at most this much longer. Seconds.
REVIEW_SECS = 0.5
CLOSE_SECS = 0.5
# A process that runs connects again in less, if another one took its connection. Seconds.
SUCCESSION_SECS = 1.0
NOWHERE: Mapping[str, str] = MappingProxyType({})


def _ignore(_: Any) -> None:
    """The default callback."""


class PeerNetwork:
    """A listener and one dialler for each peer, behind one interface.

    It is made and used on one loop. Every callback is called on that loop, and none after `stop`.

    `on_message(peer_id, message)`: a message arrived.
    `on_part(peer_id)`: a part of a message arrived. Its seal is checked only when it is whole.
    `on_connected(peer_id)`: messages can be sent from now on; everything sent before may be lost.
    `on_disconnected(peer_id)`: no more messages can be sent.
    `on_hello(introduction)`: a peer opened the connection on which it sends. The introduction has
    its disk id and cluster id.
    `on_silence(peer_id)`: that connection is closed.
    `on_failure(error)`: a callback raised, which is a bug. The message counts as delivered.
    `is_member(peer_id)`: for the log.
    `non_member_count_max`: at most this many nodes that are not peers are admitted. They must have
    the secret, and belong to this cluster or to none.
    `discovery`: `HOST:PORT` that leads to any node, or empty.
    `file`: where the peers' IP addresses are kept for the next start.
    """

    def __init__(
        self,
        node_id: str,
        cluster_id: str,
        disk_id: str,
        trust: Trust,
        on_message: Callable[[str, bytes], None],
        on_connected: Callable[[str], None] = _ignore,
        on_disconnected: Callable[[str], None] = _ignore,
        *,
        on_part: Callable[[str], None] = _ignore,
        on_hello: Callable[[Introduction], None] = _ignore,
        on_silence: Callable[[str], None] = _ignore,
        on_failure: Callable[[BaseException], None] = _ignore,
        is_member: Callable[[str], bool] = lambda _: True,
        non_member_count_max: int = 0,
        discovery: str = "",
        file: Path | None = None,
        timings: Timings | None = None,
        resolver: Resolver = look_up,
    ) -> None:
        self._own = Introduction(
            node_id, cluster_id, disk_id, secrets.token_bytes(INCARNATION_SIZE), 0
        )
        encode_introduction(self._own, node_id, bytes(NONCE_SIZE))  # raises for ids too long
        timings = timings or Timings()
        self._on_message = on_message
        self._on_part = on_part
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_hello = on_hello
        self._on_silence = on_silence
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._names = Names(resolver)
        self._tally = Tally(self._loop.time)
        self._tally.absences.is_member = is_member
        self._whereabouts = Whereabouts(file)
        self._diallers: dict[str, Dialler] = {}
        self._ready: dict[str, SendingLink] = {}
        self._listener = Listener(
            own=lambda: self._own,
            known=self._diallers,
            trust=trust,
            timings=timings,
            tally=self._tally,
            receiver=self,
            non_member_count_max=non_member_count_max,
            found=self._found,
        )
        self._shared = DialContext(
            own=self._introduce,
            trust=trust,
            timings=timings,
            names=self._names,
            tally=self._tally,
            whereabouts=self._whereabouts,
            discovery=discovery,
            is_copy=self._listener.is_copy,
            on_met=self._met,
            on_ready=self._connected,
            on_lost=self._disconnected,
        )
        self._reviewing: asyncio.TimerHandle | None = None
        self._running = False
        self._stopped = False

    # --- life -------------------------------------------------------------------------------------

    async def start(self, host: str, port: int) -> int:
        """Listens, dials, and returns the port, which matters if `port` is 0.

        Raises OSError. Raises ValueError if other machines can reach `host` and `trust` does not
        allow that. Nothing runs after an error.
        """
        taken = await self._listener.open(host, port)
        self._running = True
        for dialler in self._diallers.values():
            dialler.start()
        self._review()
        return taken

    async def stop(self) -> None:
        """Sends queued messages for at most half a second, then closes everything. No callback is
        called after this call began."""
        self._running, self._stopped = False, True
        self._tally.absences.end()
        if self._reviewing is not None:
            self._reviewing.cancel()
        tasks = [task for one in self._diallers.values() for task in one.stop()]
        links = list(self._ready.values())
        for link in links:
            link.close()
        if ending := [*(link.lost for link in links), *filter(None, [self._save()])]:
            await asyncio.wait(ending, timeout=CLOSE_SECS)
        for link in links:
            link.abort()
        await self._listener.close()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._names.stop()
        await asyncio.sleep(0)  # closed transports leave the loop in its next round

    def _review(self) -> None:
        now = self._loop.time()
        for link in list(self._ready.values()):
            link.review(now)
        self._tally.absences.review()
        self._save()
        self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _save(self) -> asyncio.Future[None] | None:
        return self._whereabouts.save(name for name, one in self._diallers.items() if one.may_move)

    # --- peers ------------------------------------------------------------------------------------

    def set_peers(
        self,
        addresses: Mapping[str, str],
        spare: Mapping[str, str] = NOWHERE,
        anew: Collection[str] = (),
    ) -> None:
        """Sets the other nodes: node id -> `HOST:PORT`. This node itself may be among them.

        `spare`: a second address for some of them, which is dialled if the first one fails.
        `anew`: peers that must be reached at their address. A connection to another one is closed.

        Connections with other nodes are closed. A new address of a connected peer is used from the
        next dial on, because the peer has proved its id. Raises ValueError, and then changes
        nothing.
        """
        for address in (*addresses.values(), *spare.values()):
            parse_address(address)
        for peer_id in [one for one in self._diallers if one not in addresses]:
            self._diallers.pop(peer_id).stop()
            self._hang_up(peer_id)
            self._listener.pause(peer_id, False)
            self._tally.absences.forget(peer_id)
            if self._listener.process_of(peer_id) is None:
                self._whereabouts.forget(peer_id)
        for peer_id, address in addresses.items():
            if peer_id != self._own.node_id:
                self._set_peer(peer_id, (address, spare.get(peer_id, "")), peer_id in anew)

    def _set_peer(self, peer_id: str, places: tuple[str, str], anew: bool) -> None:
        known, link = self._diallers.get(peer_id), self._ready.get(peer_id)
        if known is not None:
            if link is None:
                stays = known.places == places and known.exact >= anew
            else:
                stays = not anew or known.dialled == places[0]
            if stays:
                known.places, known.exact = places, anew
                return
            if link is not None:
                link.abort()
            known.stop()
        dialler = self._diallers[peer_id] = Dialler(peer_id, places, anew, self._shared)
        if self._running:
            dialler.start()

    def set_cluster(self, cluster_id: str) -> None:
        """This node now belongs to that cluster. All connections are made again with its id."""
        if cluster_id != self._own.cluster_id:
            self._own = self._own._replace(cluster_id=cluster_id)
            for peer_id in {*self._diallers, *self._listener.heard()}:
                self._hang_up(peer_id)

    def _hang_up(self, peer_id: str) -> None:
        link = self._ready.get(peer_id)
        if link is not None:
            link.abort()
        self._listener.shut_out(peer_id)

    def _introduce(self) -> Introduction:
        self._own = self._own._replace(generation=self._own.generation + 1)
        return self._own

    # --- messages ---------------------------------------------------------------------------------

    def send(self, peer_id: str, message: bytes) -> bool:
        """Queues a message; never waits. Returns false, and drops the message, if there is no
        connection or too many bytes are queued. Raises ValueError above `MESSAGE_SIZE_MAX`."""
        link = self._ready.get(peer_id)
        if link is None:
            return False
        if link.send(message):
            return True
        if not link.is_closing:  # else `_disconnected` follows in a moment
            self._tally.note("full", peer_id, "its send buffer is full")
        return False

    def flush(self) -> None:
        """Writes queued messages now, instead of in the next round of the loop."""
        for link in self._ready.values():
            link.flush()

    def pause_reading(self, peer_id: str) -> None:
        """Delivers no messages of this peer until `resume_reading`. Unread messages wait in the
        buffers of both systems, then at the peer. If that takes longer than `Timings.stall_secs`,
        the peer closes the connection, and the messages in it are lost."""
        self._listener.pause(peer_id, True)

    def resume_reading(self, peer_id: str) -> None:
        """Ends `pause_reading`. Messages may be delivered before this returns."""
        self._listener.pause(peer_id, False)

    def connected(self) -> set[str]:
        """Peers to which messages can be sent."""
        return set(self._ready)

    def heard_from(self) -> set[str]:
        """Peers that can send to this node."""
        return self._listener.heard()

    def obstacle(self, peer_id: str) -> Obstacle | None:
        """Why this node cannot reach a peer, or None. A copy of the peer that is turned away is
        reported, too, although the peer can be reached."""
        dialler = self._diallers.get(peer_id)
        if dialler is not None and dialler.obstacle is not None:
            return dialler.obstacle
        copy = self._listener.copy_of(peer_id)
        return Obstacle("twice", copy) if copy else None

    def expect_stop(self, peer_id: str, stops: bool) -> None:
        """Whether a peer is about to be stopped, so that its absence is no surprise."""
        self._tally.absences.expect(peer_id, stops and peer_id in self._diallers)

    def _found(self, peer_id: str) -> tuple[bytes, str] | None:
        """The process that this node reached by dialling, and its address."""
        link, dialler = self._ready.get(peer_id), self._diallers.get(peer_id)
        if link is None or link.is_closing or link.peer is None or dialler is None:
            return None
        return link.peer.incarnation, dialler.dialled

    @property
    def counts(self) -> Counter[str]:
        """How often each kind of failure happened."""
        return self._tally.counts

    @property
    def unauthenticated_count(self) -> int:
        """Connections to the port that are not authenticated yet."""
        return self._listener.unauthenticated_count

    # --- called by the links ----------------------------------------------------------------------

    def _connected(self, link: SendingLink) -> None:
        # The dial may have begun before the peer was removed, or before the cluster id was known.
        other_cluster = link.own.cluster_id != self._own.cluster_id
        if self._stopped or other_cluster or link.peer_id not in self._diallers:
            link.abort()
            return
        self._ready[link.peer_id] = link
        self._tally.absences.back(link.peer_id, Way.TO)
        self._tally.mended(link.peer_id)
        self._tell_places([link])
        self._tell(self._on_connected, link.peer_id)

    def _disconnected(self, link: SendingLink) -> None:
        if self._ready.get(link.peer_id) is link:
            del self._ready[link.peer_id]
            self._tell(self._on_disconnected, link.peer_id)

    def heard(self, peer_id: str, message: bytes) -> None:
        """A message of a peer arrived."""
        self._tell(self._on_message, peer_id, message)

    def heard_part(self, peer_id: str) -> None:
        """A part of a peer's next message arrived."""
        self._tell(self._on_part, peer_id)

    def greeted(self, peer: Introduction, host: str) -> None:
        """A peer connected to this node."""
        self._tally.absences.back(peer.node_id, Way.FROM)
        self._whereabouts.connected(peer.node_id, host)
        self._spread(peer.node_id)
        link = self._ready.get(peer.node_id)
        if link is not None and link.peer is not None and link.peer.incarnation != peer.incarnation:
            self._loop.call_later(SUCCESSION_SECS, self._succeed, link, peer.incarnation)
        self._tell(self._on_hello, peer)

    def silenced(self, peer_id: str) -> None:
        """The connection on which a peer sent is closed."""
        self._whereabouts.silenced(peer_id)
        if peer_id not in self._diallers:  # non-members may use many names
            self._whereabouts.forget(peer_id)
        self._tell(self._on_silence, peer_id)

    # --- where the peers are ----------------------------------------------------------------------

    def told(self, peer_id: str, table: Table) -> None:
        """A peer told where it is, and where the nodes are that are connected to it."""
        self._hurry(table)
        if self._whereabouts.told(peer_id, table):
            self._spread(peer_id)

    def _met(self, peer_id: str, place: Guess) -> None:
        if peer_id in self._diallers:
            self._whereabouts.met(peer_id, place)

    def _hurry(self, peer_ids: Iterable[str]) -> None:
        for peer_id in self._diallers.keys() & peer_ids:
            self._diallers[peer_id].hurry()

    def _spread(self, peer_id: str) -> None:
        """There is news of this peer."""
        self._hurry([peer_id])
        self._tell_places(link for link in self._ready.values() if link.peer_id != peer_id)

    def _tell_places(self, links: Iterable[SendingLink]) -> None:
        others = self._whereabouts.first_hand(self._listener.heard())
        for link in links:
            if link.version >= FORMAT_OF_PLACES and not self._stopped:
                own = {self._own.node_id: [self._listener.place(link.near_end[0])]}
                link.send(encode_table({**own, **others}), PLACES)

    def _succeed(self, link: SendingLink, successor: bytes) -> None:
        """Closes a connection to a process that another one has replaced. If its machine is gone,
        the system would take `Timings.stall_secs` to notice."""
        if not self._stopped and self._listener.process_of(link.peer_id) == successor:
            link.abort()

    def _tell(self, callback: Callable[..., None], *arguments: Any) -> None:
        if self._stopped:
            return
        try:
            callback(*arguments)
        except Exception as error:  # the owner decides what to do about a bug in its callback
            log.exception("a message from another node caused an error on this node: this is a bug")
            self._on_failure(error)
