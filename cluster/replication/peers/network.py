"""Manages all connections between this node and the other nodes.

Two nodes have one connection for each direction. A node sends on the connection that it has
dialled, and receives on the one that it has accepted (rule A13 in `cluster/DESIGN.md`). The object
for one connection is called a *link*.

Messages may be lost if a connection breaks or a buffer is full, and Raft repeats them where
necessary. They are never duplicated or reordered, even across reconnections (rule A4).

Nodes also share the IP addresses at which they see each other, in case DNS is outdated (see
`whereabouts.py`).
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from types import MappingProxyType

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

# The interval between checks for stalled connections and absent peers.
REVIEW_SECS = 0.5
# How long `stop` waits for queued messages to be sent.
CLOSE_SECS = 0.5
# When a new process connects with a peer's id, the old process has this long to reconnect. After
# that, the old process is considered gone.
SUCCESSION_SECS = 1.0
NOWHERE: Mapping[str, str] = MappingProxyType({})  # an immutable, empty default for addresses


def _ignore(_: object) -> None:
    """Does nothing. This is the default for optional callbacks."""


class PeerNetwork:
    """Combines a listener with one dialler for each peer.

    Create and use it on one event loop. Callbacks run on that loop, and never after `stop`.

    - `on_message`: called with (peer id, message) for each message.
    - `on_connected`: called when messages can be sent to a peer. Earlier messages may have been
      lost.
    - `on_disconnected`: called when messages can no longer be sent to a peer.
    - `on_part`: called when part of a message has arrived. That part is not authenticated yet.
    - `on_hello`: called with a peer's ids when its incoming connection is admitted.
    - `on_silence`: called when a peer's incoming connection has closed.
    - `on_failure`: called with any exception from another callback. The message is not delivered
      again.
    - `is_member`: returns whether a peer is a cluster member. This only affects log messages.
    - `non_member_count_max`: how many unknown nodes may connect. They must authenticate, and must
      not belong to another cluster.
    - `discovery`: a `HOST:PORT` that reaches an arbitrary node of the cluster, or "".
    - `file`: where the peers' IP addresses are saved for the next start.
    """

    def __init__(
        self,
        node_id: str,
        cluster_id: str,
        disk_id: str,
        trust: Trust,
        on_message: Callable[[str, memoryview], None],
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
            node_id, cluster_id, disk_id, secrets.token_bytes(INCARNATION_SIZE), generation=0
        )
        encode_introduction(self._own, node_id, bytes(NONCE_SIZE))  # raises if an id is too long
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
        self._ready: dict[str, SendingLink] = {}  # the authenticated outgoing connections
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

    # --- lifecycle --------------------------------------------------------------------------------

    async def start(self, host: str, port: int) -> int:
        """Starts listening and dialling, and returns the port. Port 0 selects a free port.

        Raises `OSError` if the port cannot be opened. Raises `ValueError` if `trust` requires a
        loopback address and `host` is not one. Nothing keeps running after an error.
        """
        bound_port = await self._listener.open(host, port)
        self._running = True
        for dialler in self._diallers.values():
            dialler.start()
        self._review()
        return bound_port

    async def stop(self) -> None:
        """Disables all callbacks, briefly tries to send queued messages, and closes everything."""
        self._running = False
        self._stopped = True
        self._tally.absences.end()
        if self._reviewing is not None:
            self._reviewing.cancel()
        tasks = [task for dialler in self._diallers.values() for task in dialler.stop()]
        links = list(self._ready.values())
        for link in links:
            link.close()
        unfinished = [link.lost for link in links]
        saving = self._save()
        if saving is not None:
            unfinished.append(saving)
        if unfinished:
            await asyncio.wait(unfinished, timeout=CLOSE_SECS)
        for link in links:
            link.abort()
        await self._listener.close()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._names.stop()
        await asyncio.sleep(0)  # let the event loop finish closing the transports

    def _review(self) -> None:
        """Checks for stalled connections and absent peers, and schedules the next check."""
        now = self._loop.time()
        for link in list(self._ready.values()):
            link.review(now)
        self._tally.absences.review()
        self._save()
        self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _save(self) -> asyncio.Future[None] | None:
        """Starts saving the IP addresses of the peers that are configured by host name."""
        return self._whereabouts.save(
            peer_id for peer_id, dialler in self._diallers.items() if dialler.may_move
        )

    # --- peers ------------------------------------------------------------------------------------

    def set_peers(
        self,
        addresses: Mapping[str, str],
        spare: Mapping[str, str] = NOWHERE,
        anew: Collection[str] = (),
    ) -> None:
        """Sets the nodes to dial, and disconnects former peers.

        - `addresses`: maps node ids to `HOST:PORT`. This node's own entry is ignored.
        - `spare`: fallback addresses for some of the nodes.
        - `anew`: the ids of peers to dial anew, unless they are already connected at the address
          given in `addresses`.

        A peer that is not in `anew` keeps its connection even if its address changes. Raises
        `ValueError`, without changing anything, if an address is invalid.
        """
        for address in (*addresses.values(), *spare.values()):
            parse_address(address)
        former_peers = [peer_id for peer_id in self._diallers if peer_id not in addresses]
        for peer_id in former_peers:
            self._diallers.pop(peer_id).stop()
            self._hang_up(peer_id)
            self._listener.pause(peer_id, paused=False)  # undoes any `pause_reading`
            self._tally.absences.forget(peer_id)
            has_incoming_connection = self._listener.process_of(peer_id) is not None
            if not has_incoming_connection:
                self._whereabouts.forget(peer_id)
        for peer_id, address in addresses.items():
            if peer_id != self._own.node_id:
                self._set_peer(peer_id, (address, spare.get(peer_id, "")), peer_id in anew)

    def _set_peer(self, peer_id: str, places: tuple[str, str], anew: bool) -> None:
        """Updates the peer's dialler, or replaces a dialler that may use an unwanted address.

        `places` is (main address, fallback address). If `anew` is true, the dialler must be
        *exact*, which means that it tries no guessed addresses.
        """
        existing = self._diallers.get(peer_id)
        link = self._ready.get(peer_id)
        if existing is not None:
            if link is not None:
                # Keep a working connection, unless `anew` demands the main address.
                can_keep = not anew or existing.dialled == places[0]
            elif existing.places != places:
                can_keep = False
            elif anew:
                can_keep = existing.exact
            else:
                can_keep = True
            if can_keep:
                existing.places = places
                existing.exact = anew
                return
            if link is not None:
                link.abort()
            existing.stop()
        dialler = Dialler(peer_id, places, anew, self._shared)
        self._diallers[peer_id] = dialler
        if self._running:
            dialler.start()

    def set_cluster(self, cluster_id: str) -> None:
        """Sets this node's cluster id, and reconnects to all peers with it."""
        self._reconnect_as(self._own._replace(cluster_id=cluster_id))

    def set_disk(self, disk_id: str) -> None:
        """Sets this node's disk id, and reconnects to all peers with it."""
        self._reconnect_as(self._own._replace(disk_id=disk_id))

    def _reconnect_as(self, own: Introduction) -> None:
        if own != self._own:
            self._own = own
            for peer_id in {*self._diallers, *self._listener.heard()}:
                self._hang_up(peer_id)

    def _hang_up(self, peer_id: str) -> None:
        link = self._ready.get(peer_id)
        if link is not None:
            link.abort()
        self._listener.close_incoming(peer_id)

    def _introduce(self) -> Introduction:
        """Returns this node's ids for a new connection. `generation` numbers the connections."""
        self._own = self._own._replace(generation=self._own.generation + 1)
        return self._own

    # --- messages ---------------------------------------------------------------------------------

    def send(self, peer_id: str, message: bytes) -> bool:
        """Queues a message without blocking.

        Returns false, and drops the message, if there is no connection or its buffer is full.
        Raises `ValueError` if the message exceeds `MESSAGE_SIZE_MAX`.
        """
        link = self._ready.get(peer_id)
        if link is None:
            return False
        if link.send(message):
            return True
        if not link.is_closing:  # a closing link is reported by `_disconnected` instead
            self._tally.note("full", peer_id, "its send buffer is full")
        return False

    def flush(self) -> None:
        """Writes queued messages now, instead of in the next iteration of the event loop."""
        for link in self._ready.values():
            link.flush()

    def pause_reading(self, peer_id: str) -> None:
        """Stops delivering a peer's messages until `resume_reading` is called.

        The messages pile up in the socket buffers and then at the peer. If the peer cannot send for
        `Timings.stall_secs`, it closes the connection, and those messages are lost.
        """
        self._listener.pause(peer_id, paused=True)

    def resume_reading(self, peer_id: str) -> None:
        """Ends `pause_reading`. Messages may be delivered before this returns."""
        self._listener.pause(peer_id, paused=False)

    def connected(self) -> set[str]:
        """Returns the peers to which messages can be sent."""
        return set(self._ready)

    def heard_from(self) -> set[str]:
        """Returns the peers that can send to this node."""
        return self._listener.heard()

    def obstacle(self, peer_id: str) -> Obstacle | None:
        """Returns the current problem with connecting to a peer, or None.

        The obstacle "twice" means that a second process has the peer's id and was refused. The real
        peer may still be reachable in that case.
        """
        dialler = self._diallers.get(peer_id)
        if dialler is not None and dialler.obstacle is not None:
            return dialler.obstacle
        duplicate = self._listener.copy_of(peer_id)
        return Obstacle("twice", duplicate) if duplicate else None

    def expect_stop(self, peer_id: str, stops: bool) -> None:
        """Records whether a peer is about to stop, which delays the warning about its absence."""
        self._tally.absences.expect(peer_id, stops and peer_id in self._diallers)

    def _found(self, peer_id: str) -> tuple[bytes, str] | None:
        """Returns the peer's (incarnation, dialled address), or None without an outgoing link."""
        link = self._ready.get(peer_id)
        dialler = self._diallers.get(peer_id)
        if link is None or link.is_closing or link.peer is None or dialler is None:
            return None
        return link.peer.incarnation, dialler.dialled

    @property
    def counts(self) -> Counter[str]:
        """How often each kind of failure happened."""
        return self._tally.counts

    @property
    def unauthenticated_count(self) -> int:
        """The number of incoming connections that are not authenticated yet."""
        return self._listener.unauthenticated_count

    # --- called by the links ----------------------------------------------------------------------

    def _connected(self, link: SendingLink) -> None:
        # The dial may have begun before the peer was removed, or before this node's ids changed.
        own = self._own
        has_old_ids = (link.own.cluster_id, link.own.disk_id) != (own.cluster_id, own.disk_id)
        if self._stopped or has_old_ids or link.peer_id not in self._diallers:
            link.abort()
            return
        self._ready[link.peer_id] = link
        self._tally.absences.back(link.peer_id, Way.TO)
        self._tally.reset_limits(link.peer_id)
        self._send_addresses([link])
        self._notify(self._on_connected, link.peer_id)

    def _disconnected(self, link: SendingLink) -> None:
        if self._ready.get(link.peer_id) is link:
            del self._ready[link.peer_id]
            self._notify(self._on_disconnected, link.peer_id)

    def heard(self, peer_id: str, message: memoryview) -> None:
        """Handles a complete message from a peer."""
        self._notify(self._on_message, peer_id, message)

    def heard_part(self, peer_id: str) -> None:
        """Handles the arrival of bytes that do not complete a message yet."""
        self._notify(self._on_part, peer_id)

    def greeted(self, peer: Introduction, host: str) -> None:
        """Handles a peer's new incoming connection from the IP address `host`."""
        self._tally.absences.back(peer.node_id, Way.FROM)
        self._whereabouts.connected(peer.node_id, host)
        self._share_address(peer.node_id)
        link = self._ready.get(peer.node_id)
        if link is not None and link.peer is not None:
            # If the outgoing link leads to a different process, the peer may have restarted.
            is_other_process = link.peer.incarnation != peer.incarnation
            if is_other_process:
                self._loop.call_later(
                    SUCCESSION_SECS, self._close_if_replaced, link, peer.incarnation
                )
        self._notify(self._on_hello, peer)

    def silenced(self, peer_id: str) -> None:
        """Handles the end of a peer's incoming connection."""
        self._whereabouts.silenced(peer_id)
        # Unknown nodes can connect with any number of ids, so their addresses must not pile up.
        if peer_id not in self._diallers:
            self._whereabouts.forget(peer_id)
        self._notify(self._on_silence, peer_id)

    # --- where the peers are ----------------------------------------------------------------------

    def told(self, peer_id: str, table: Table) -> None:
        """Handles a table of addresses from a peer. It lists the peer and the peer's own peers."""
        self._hurry(table)
        has_peer_moved = self._whereabouts.told(peer_id, table)
        if has_peer_moved:
            self._share_address(peer_id)

    def _met(self, peer_id: str, place: Guess) -> None:
        """Records the address of a peer that answered when another node was dialled."""
        if peer_id in self._diallers:
            self._whereabouts.met(peer_id, place)

    def _hurry(self, peer_ids: Iterable[str]) -> None:
        """Makes these peers' diallers try their known IP addresses more often."""
        for peer_id in self._diallers.keys() & peer_ids:
            self._diallers[peer_id].hurry()

    def _share_address(self, peer_id: str) -> None:
        """Passes a peer's new address on to its dialler and to all other peers."""
        self._hurry([peer_id])
        self._send_addresses(link for link in self._ready.values() if link.peer_id != peer_id)

    def _send_addresses(self, links: Iterable[SendingLink]) -> None:
        """Sends the addresses of this node and of its connected peers on each link."""
        others = self._whereabouts.first_hand(self._listener.heard())
        for link in links:
            # Protocol versions before `FORMAT_OF_PLACES` have no frame for addresses.
            if link.version >= FORMAT_OF_PLACES and not self._stopped:
                source_host, _ = link.near_end
                own = {self._own.node_id: [self._listener.place(source_host)]}
                link.send(encode_table({**own, **others}), PLACES)

    def _close_if_replaced(self, link: SendingLink, successor: bytes) -> None:
        """Closes the connection to a peer's old process, if `successor` has replaced that process.

        If the old machine is gone, the connection would otherwise hang for `Timings.stall_secs`.
        """
        if not self._stopped and self._listener.process_of(link.peer_id) == successor:
            link.abort()

    def _notify(self, callback: Callable[..., None], *arguments: object) -> None:
        if self._stopped:
            return
        try:
            callback(*arguments)
        except Exception as error:  # the owner decides what to do about a bug in its callback
            log.exception("a message from another node caused an error on this node: this is a bug")
            self._on_failure(error)
