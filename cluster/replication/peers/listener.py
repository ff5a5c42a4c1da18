"""Accepts connections from other nodes on the Raft port, and decides which to admit.

Each peer has at most one admitted connection. Once a peer has authenticated on a new connection, no
more messages from its older connection are delivered (rule A4 in `cluster/DESIGN.md`).

Unauthenticated connections, including TLS handshakes, are limited in number, frame size and
duration. If there are too many, the oldest is closed.

A *copy* is a second process with a peer's id, and is refused (see `copies.py`). Processes are told
apart by their incarnation. Each process numbers its connections with a *generation*.
"""

import asyncio
import ipaddress
import re
import secrets
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Container
from typing import Protocol

from cluster.listening import listen
from cluster.replication.peers.copies import Admittance, Copies
from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.handshake import (
    Accepting,
    NotAuthenticated,
    Refused,
    Verdict,
    judge,
)
from cluster.replication.peers.introduction import INCARNATION_SIZE, Introduction
from cluster.replication.peers.names import look_up
from cluster.replication.peers.receiving import ReceivingLink
from cluster.replication.peers.tally import UNAUTHENTICATED, Tally
from cluster.replication.peers.timings import DENIALS_MIN, Timings
from cluster.replication.peers.trust import Trust
from cluster.replication.peers.tuning import tune
from cluster.replication.peers.whereabouts import Table, decode_table
from taskq.limits import NAME_PATTERN

# How many connections may wait to be accepted. The kernel drops further ones.
BACKLOG = 256
# The form of `raft.node_id`. Other names are not admitted.
_NODE_ID = re.compile(NAME_PATTERN)
# A running copy connects several times a second. After this long without an attempt, the copy is
# assumed to have exited.
COPY_SECS = 10.0
# The pause after `accept` has failed, for example because no file descriptor was free.
ACCEPT_PAUSE_SECS = 0.05


class Receiver(Protocol):
    """Gets the events of admitted connections. Its methods must not raise."""

    def heard(self, peer_id: str, message: memoryview) -> None:
        """Handles a complete message from a peer."""

    def heard_part(self, peer_id: str) -> None:
        """Handles the arrival of bytes that do not complete a message yet."""

    def told(self, peer_id: str, table: Table) -> None:
        """Handles a table of node addresses from a peer."""

    def greeted(self, peer: Introduction, host: str) -> None:
        """Handles a new connection from the IP address `host`, which replaces any older one."""

    def silenced(self, peer_id: str) -> None:
        """Handles the end of a peer's connection, if no newer connection has replaced it."""


class Listener:
    """Accepts connections from other nodes, and passes their messages to `receiver`.

    - `own`: returns this node's current ids.
    - `known`: the ids of all peers.
    - `tally`: counts failures by their kind, and logs them.
    - `non_member_count_max`: how many nodes that are not in `known` may be connected.
    - `found`: returns the (incarnation, address) at the other end of the outgoing connection to a
      peer, or None if there is no such connection.
    """

    def __init__(
        self,
        own: Callable[[], Introduction],
        known: Container[str],
        trust: Trust,
        timings: Timings,
        tally: Tally,
        receiver: Receiver,
        non_member_count_max: int = 0,
        found: Callable[[str], tuple[bytes, str] | None] = lambda _: None,
    ) -> None:
        self._non_member_count_max = non_member_count_max
        self._own = own
        self._known = known
        self._trust = trust
        self._timings = timings
        self._tally = tally
        self._receiver = receiver
        self._loop = asyncio.get_running_loop()
        self._listeners: list[socket.socket] = []
        self._accepting: list[asyncio.Task[None]] = []

        # The unauthenticated connections, oldest first. Each has a task that attaches its socket
        # and performs any TLS handshake.
        self._unauthenticated: dict[ReceivingLink, asyncio.Task[None]] = {}
        self._deadlines: dict[ReceivingLink, asyncio.TimerHandle] = {}

        self._admitted: dict[str, ReceivingLink] = {}
        # (incarnation, generation) of each peer's newest connection. It is used to refuse an older
        # connection whose handshake finishes late.
        self._newest: dict[str, tuple[bytes, int]] = {}
        self._paused: set[str] = set()
        self._denials: Counter[str] = Counter()  # consecutive authentication failures per peer
        self._found = found
        self._copies = Copies(self._found_process)
        # (time, address) of the last refused copy of each peer.
        self._refused_copies: dict[str, tuple[float, str]] = {}

    async def open(self, host: str, port: int) -> int:
        """Listens on every address of `host`, and returns the port. Port 0 selects a free port.

        Raises `OSError` if it cannot listen. Raises `ValueError` if other machines could reach the
        port without a secret or certificates.
        """
        endpoints = await look_up(host, port)
        for _, address in endpoints:
            if self._trust.loopback_only and not ipaddress.ip_address(address[0]).is_loopback:
                text = (
                    f"without a secret or certificates, anyone who can reach {address[0]} can"
                    " connect as a node"
                )
                raise ValueError(f"{text}: set raft.secret or raft.cert_file, or use 127.0.0.1")
        self._listeners = listen(endpoints, port, BACKLOG)
        self._accepting = [
            self._loop.create_task(self._accept(listener)) for listener in self._listeners
        ]
        return int(self._listeners[0].getsockname()[1])

    async def close(self) -> None:
        """Closes the port and every connection. No message is delivered after this call began."""
        for link in [*self._unauthenticated, *self._admitted.values()]:
            link.close()
        tasks = [*self._accepting, *self._unauthenticated.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        for deadline in self._deadlines.values():
            deadline.cancel()

    # --- connections that are not authenticated yet -----------------------------------------------

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                stream, address = await self._loop.sock_accept(listener)
            except OSError as error:
                self._tally.note("accept", UNAUTHENTICATED, str(error))
                await asyncio.sleep(ACCEPT_PAUSE_SECS)
                continue
            host, port, *_ = address
            self._start_handshake(stream, host, port)

    def _start_handshake(self, stream: socket.socket, host: str, port: int) -> None:
        """Starts the handshake on an accepted socket, with a deadline."""
        if len(self._unauthenticated) >= self._timings.unauthenticated_count_max:
            oldest = next(iter(self._unauthenticated))
            self._drop(oldest, "crowded", "too many unauthenticated connections")
        key, *others = self._trust.keys
        accepting = Accepting(self._own(), key, secrets.token_bytes, others)
        link = ReceivingLink(self, accepting, host, port)
        task = self._loop.create_task(self._attach(link, stream))
        self._unauthenticated[link] = task
        task.add_done_callback(lambda done: self._attached(link, stream, done))
        self._deadlines[link] = self._loop.call_later(
            self._timings.handshake_secs, self._drop, link, "slow", "not authenticated in time"
        )

    async def _attach(self, link: ReceivingLink, stream: socket.socket) -> None:
        context = self._trust.server_context
        tune(stream, self._timings.stall_secs)
        await self._loop.connect_accepted_socket(
            lambda: link,
            stream,
            ssl=context,
            ssl_handshake_timeout=self._timings.handshake_secs if context else None,
        )

    def _attached(
        self, link: ReceivingLink, stream: socket.socket, done: asyncio.Task[None]
    ) -> None:
        """Cleans up if `_attach` has failed or was cancelled."""
        if done.cancelled():
            error: BaseException | None = asyncio.CancelledError()
        else:
            error = done.exception()
            if error is not None:
                kind = "attach" if isinstance(error, ssl.SSLError) else "hung_up"
                self._tally.note(kind, UNAUTHENTICATED, f"{link.address}: {error}")
        if error is not None:
            # An asyncio transport closes its socket, but this socket may have no transport yet.
            stream.close()
            self._forget(link)

    def _drop(self, link: ReceivingLink, kind: str, text: str) -> None:
        """Closes an unauthenticated connection, and counts a failure of this `kind`."""
        self._tally.note(kind, UNAUTHENTICATED, f"{link.address}: {text}")
        task = self._unauthenticated.get(link)
        self._forget(link)
        link.close()
        if task is not None:
            task.cancel()

    def _forget(self, link: ReceivingLink) -> None:
        self._unauthenticated.pop(link, None)
        deadline = self._deadlines.pop(link, None)
        if deadline is not None:
            deadline.cancel()

    # --- called by the links ----------------------------------------------------------------------

    def judge(self, link: ReceivingLink) -> Verdict:
        """Returns whether a peer that has just authenticated is welcome, or why it is refused."""
        peer = link.accepting.peer
        assert peer is not None
        own = self._own()
        try:
            judge(own, peer, wanted=link.accepting.wanted, reached=own.node_id)
            if own.cluster_id != link.accepting.own.cluster_id:
                raise Refused(
                    Verdict.SUPERSEDED, "this node's cluster id changed during the handshake"
                )
            if peer.node_id not in self._known and not self._admits_non_member(peer.node_id):
                raise Refused(Verdict.UNKNOWN_NODE, f"this node does not know {peer.node_id}")
            if not self._trust.certifies(link.ssl_object, peer.node_id):
                text = f"{peer.node_id} presented a certificate for another name"
                raise Refused(Verdict.WRONG_CERTIFICATE, text)
            incarnation, generation = self._newest.get(peer.node_id, (b"", 0))
            if incarnation == peer.incarnation and generation >= peer.generation:
                text = (
                    f"connection {peer.generation} of {peer.node_id} arrived after connection"
                    f" {generation}"
                )
                raise Refused(Verdict.SUPERSEDED, text)
            self._refuse_copy(link, peer)
        except Refused as refused:
            text = f"{link.address}: {refused}"
            if refused.verdict is Verdict.COPY:
                # The kind "copy" is taken: it logs that this node, not the peer, is running twice.
                kind = "twice"
            else:
                kind = refused.verdict.name.lower()
            self._tally.note(kind, peer.node_id, text)
            return refused.verdict
        return Verdict.WELCOME

    def _refuse_copy(self, link: ReceivingLink, peer: Introduction) -> None:
        """Raises Refused for a second process with the id of a peer that is connected."""
        present = self._admitted.get(peer.node_id)
        admittance = self._copies.judge(
            peer.node_id,
            peer.incarnation,
            self.process_of(peer.node_id),
            0.0 if present is None else present.heard_at,
            self.now(),
        )
        if admittance is Admittance.WAITS:
            text = f"another process with the id {peer.node_id} was active a moment ago"
            raise Refused(Verdict.SUPERSEDED, text)  # this verdict asks the peer to dial again
        if admittance is Admittance.COPY:
            self._refused_copies[peer.node_id] = self.now(), link.address
            found = self._found(peer.node_id)
            kept = "the process that connected first"
            if found:
                _incarnation, address = found
                kept = f"the process at {address}"
            text = f"a duplicate of {peer.node_id}: this node is connected to {kept}"
            raise Refused(Verdict.COPY, text)

    def _found_process(self, peer_id: str) -> bytes | None:
        """Returns the incarnation of the process that answers at the peer's address, or None."""
        found = self._found(peer_id)
        if found is None:
            return None
        incarnation, _address = found
        return incarnation

    def copy_of(self, peer_id: str) -> str:
        """Returns the address of a recently refused copy of the peer, or "" if there is none."""
        if peer_id not in self._refused_copies:
            return ""
        refused_at, address = self._refused_copies[peer_id]
        return address if self.now() - refused_at < COPY_SECS else ""

    def now(self) -> float:
        """Returns the loop's time, in seconds."""
        return self._loop.time()

    def _admits_non_member(self, peer_id: str) -> bool:
        """Returns whether an unknown node has a valid id and is within the non-member limit."""
        if not _NODE_ID.fullmatch(peer_id):
            return False
        others = [
            node_id
            for node_id in self._admitted
            if node_id not in self._known and node_id != peer_id
        ]
        return len(others) < self._non_member_count_max

    def admit(self, link: ReceivingLink) -> None:
        """Makes `link` the peer's only admitted connection, and closes any older one."""
        peer = link.accepting.peer
        assert peer is not None
        assert len(peer.incarnation) == INCARNATION_SIZE
        self._forget(link)
        older = self._admitted.pop(peer.node_id, None)
        if older is not None:
            older.close()
        self._admitted[peer.node_id] = link
        self._denials.pop(peer.node_id, None)
        self._newest[peer.node_id] = (peer.incarnation, peer.generation)
        self._receiver.greeted(peer, link.host)
        link.pause(peer.node_id in self._paused)

    def deliver(self, link: ReceivingLink, message: memoryview) -> None:
        """Passes a message to the receiver."""
        self._receiver.heard(link.peer_id, message)

    def deliver_part(self, link: ReceivingLink) -> None:
        """Notifies the receiver that part of a message has arrived."""
        self._receiver.heard_part(link.peer_id)

    def deliver_places(self, link: ReceivingLink, data: bytes) -> None:
        """Passes a table of addresses to the receiver. Raises `FrameError` if it is invalid."""
        self._receiver.told(link.peer_id, decode_table(data))

    def on_invalid_message(self, link: ReceivingLink, error: FrameError) -> None:
        """Closes a connection after a protocol or authentication error, and records the failure."""
        peer_id = link.peer_id
        kind = "protocol"
        if isinstance(error, NotAuthenticated) and link.accepting.is_misdirected:
            kind = "misdirected"
        elif isinstance(error, NotAuthenticated):
            # The claimed id is unverified, but it helps an operator to find the node.
            claimed = link.accepting.claimed_id
            kind = "secret"
            if claimed in self._known:
                peer_id = claimed
                if self._tolerates_denial(claimed):
                    self._tally.counts[kind] += 1  # count the failure without logging it
                    link.close()
                    return
        self._tally.note(kind, peer_id, f"{link.address}: {error}")
        link.close()

    def _tolerates_denial(self, peer_id: str) -> bool:
        """Counts a failed authentication, and returns whether it is too early to log it.

        While the secret is being rotated, a peer has two secrets and may try the wrong one first.
        """
        self._denials[peer_id] += 1
        return self._denials[peer_id] < DENIALS_MIN

    def left(self, link: ReceivingLink, exc: Exception | None) -> None:
        """Cleans up after a connection has closed."""
        self._forget(link)
        if self._admitted.get(link.peer_id) is link:
            del self._admitted[link.peer_id]
            if link.peer_id not in self._known:
                # Forget the non-member, or `_newest` would grow with every new id that connects.
                self._newest.pop(link.peer_id, None)
            self._tally.note("left", link.peer_id, f"{link.address}: {exc or 'closed'}")
            self._receiver.silenced(link.peer_id)

    # --- called by the network --------------------------------------------------------------------

    @property
    def unauthenticated_count(self) -> int:
        """The number of connections that are not authenticated yet."""
        return len(self._unauthenticated)

    def is_copy(self, peer: Introduction) -> bool:
        """Returns whether the process that `peer` describes has been identified as a copy."""
        return self._copies.is_copy(peer.node_id, peer.incarnation)

    def process_of(self, peer_id: str) -> bytes | None:
        """Returns the incarnation of the process whose connection is admitted, if there is one."""
        link = self._admitted.get(peer_id)
        peer = None if link is None else link.accepting.peer
        return None if peer is None else peer.incarnation

    def place(self, source: str) -> tuple[str, int]:
        """Returns the (IP address, port) at which a peer can reach this listener.

        `source` is the local IP address of this node's outgoing connection to that peer.
        """
        bound = [listener.getsockname()[:2] for listener in self._listeners]
        # Use the socket that listens on `source`, or else the first socket.
        bound_to_source = (address for address in bound if address[0] == source)
        host, port = next(bound_to_source, bound[0])
        if ipaddress.ip_address(host).is_unspecified:
            host = source
        return host, port

    def heard(self) -> set[str]:
        """Returns the peers with an admitted connection."""
        return set(self._admitted)

    def pause(self, peer_id: str, paused: bool) -> None:
        """Pauses or resumes a peer's messages, on its later connections, too."""
        if paused:
            self._paused.add(peer_id)
        else:
            self._paused.discard(peer_id)
        link = self._admitted.get(peer_id)
        if link is not None:
            link.pause(paused)

    def close_incoming(self, peer_id: str) -> None:
        """Closes the peer's connection. It may connect again if it is still known."""
        link = self._admitted.get(peer_id)
        if link is not None:
            link.close()
