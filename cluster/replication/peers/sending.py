"""The connection on which a node sends to one peer. The node dialled it, and receives only the
handshake on it.

    CONNECTED --Verdict(welcome)--> READY --> LOST       anything unexpected: LOST

Messages of one round of the loop leave in one write.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import cast

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.frames import MESSAGE, OVERHEAD, FrameReader, Sealer
from cluster.replication.peers.handshake import Dialling, Refused, SecretRefused, Verdict
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.timings import Timings
from cluster.replication.peers.trust import Trust


class SendingLink(asyncio.Protocol):
    """The asyncio protocol of a connection that this node has dialled.

    `ready`: done when messages can be sent. If the connection ended before that, it has the
    FrameError or ConnectionError.
    `lost`: done when the connection is closed.
    `near_end`, `far_end`: IP address and port of this side and the other.
    `on_answer(link, peer)`: the other side gave its ids. If this raises FrameError, the connection
    is closed before this side has proved anything.
    `on_ready(link)`, `on_lost(link)`: called at once; `on_lost` only after `on_ready`.
    """

    def __init__(
        self,
        dialling: Dialling,
        peer_id: str,
        trust: Trust,
        timings: Timings,
        on_answer: Callable[[SendingLink, Introduction], None],
        on_ready: Callable[[SendingLink], None],
        on_lost: Callable[[SendingLink], None],
    ) -> None:
        loop = asyncio.get_running_loop()
        self.peer_id = peer_id
        self.ready: asyncio.Future[None] = loop.create_future()
        self.lost: asyncio.Future[None] = loop.create_future()
        self.failure: Exception | None = None  # why this side closed the connection, if it did
        self.near_end = self.far_end = "", 0
        self._loop = loop
        self._dialling = dialling
        self._trust = trust
        self._timings = timings
        self._on_answer = on_answer
        self._on_ready = on_ready
        self._on_lost = on_lost
        self._transport: asyncio.Transport | None = None
        self._reader = FrameReader()
        self._sealer: Sealer | None = None
        self._out: list[bytes] = []
        self._out_size = 0
        self._written = 0  # bytes ever given to the transport
        self._unsent = 0  # bytes in the transport's buffer, as of the last check
        self._moved = 0
        self._moved_at = loop.time()

    @property
    def own(self) -> Introduction:
        """The introduction that this side sent."""
        return self._dialling.own

    @property
    def peer(self) -> Introduction | None:
        """The introduction of the peer. It is proved when `ready` is done without an error."""
        return self._dialling.peer

    @property
    def version(self) -> int:
        """The format that both sides use."""
        return self._dialling.version

    # --- called by the transport ------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Sends the Hello."""
        # uvloop's transports are no subclasses of asyncio's.
        self._transport = cast("asyncio.Transport", transport)
        self.near_end = (transport.get_extra_info("sockname") or self.near_end)[:2]
        self.far_end = (transport.get_extra_info("peername") or self.far_end)[:2]
        self._transport.write(self._dialling.hello())

    def data_received(self, data: bytes) -> None:
        """Continues the handshake. Afterwards the peer must not send anything."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        try:
            if self._sealer is not None:
                raise FrameError("unexpected data on a send-only connection")
            self._reader.feed(data)
            while (frame := self._reader.next()) is not None:
                answer = self._dialling.receive(frame)
                if answer:
                    self._check_answer(transport)
                    transport.write(answer)
            if self._dialling.message_key is not None:
                if self._reader.pending:
                    raise FrameError("unexpected data after the handshake result")
                self._sealer = Sealer(self._dialling.message_key)
        except FrameError as error:
            self._fail(error)
            return
        if self._sealer is not None:
            if not self.ready.done():
                self.ready.set_result(None)
            self._on_ready(self)

    def _check_answer(self, transport: asyncio.Transport) -> None:
        """Raises FrameError unless the node that answered is to get this node's proof."""
        assert self.peer is not None
        self._on_answer(self, self.peer)
        ssl_object = cast("ssl.SSLObject | None", transport.get_extra_info("ssl_object"))
        if not self._trust.certifies(ssl_object, self.peer_id):
            text = f"the certificate at that address is not for {self.peer_id}"
            raise Refused(Verdict.WRONG_CERTIFICATE, text)

    def eof_received(self) -> bool:
        """The peer has ended: close."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Ends `ready` and `lost`."""
        self._transport = None
        self._out.clear()
        if not self.ready.done():
            self.ready.set_exception(self.failure or self._why_closed(exc))
            self.ready.exception()  # marks the error as read, because no task may wait for it
        if not self.lost.done():
            self.lost.set_result(None)
        if self._sealer is not None:
            self._on_lost(self)

    def _why_closed(self, exc: Exception | None) -> Exception:
        """A node with another secret closes the connection when it receives the proof. A node that
        ends at that moment does, too."""
        if self._dialling.waits_for_verdict and self._trust.certificates is None:
            return SecretRefused("it closed the connection when this node authenticated")
        text = (
            "the peer closed the connection during the handshake: check that both nodes have the"
            " same raft.secret or certificates from the same CA"
        )
        return exc or ConnectionError(text)

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closing: it accepts no messages, and `lost` follows."""
        return self._transport is None or self._transport.is_closing()

    # --- messages ---------------------------------------------------------------------------------

    def send(self, message: bytes, kind: int = MESSAGE) -> bool:
        """Queues a message. Returns false if there is no room for it, or no connection. Raises
        ValueError if it exceeds `MESSAGE_SIZE_MAX`."""
        transport, sealer = self._transport, self._sealer
        if transport is None or sealer is None or transport.is_closing():
            return False
        room = self._timings.unsent_size_max - len(message) - OVERHEAD
        if self._out_size + self._unsent > room:
            self._unsent = transport.get_write_buffer_size()
            if self._out_size + self._unsent > room:
                return False
        frame = sealer.seal(message, kind)
        if not self._out:
            self._loop.call_soon(self.flush)
        self._out.append(frame)
        self._out_size += len(frame)
        return True

    def flush(self) -> None:
        """Writes the queued messages. It is called in the next round of the loop, or sooner."""
        transport = self._transport
        if transport is None or not self._out:
            return
        if not self._unsent:
            self._moved_at = self._loop.time()
        data = self._out[0] if len(self._out) == 1 else b"".join(self._out)
        self._out.clear()
        self._out_size = 0
        self._written += len(data)
        transport.write(data)
        self._unsent = transport.get_write_buffer_size()

    # --- the end ----------------------------------------------------------------------------------

    def review(self, now: float) -> None:
        """Called regularly: closes the connection if its unsent bytes do not move."""
        transport = self._transport
        if transport is None:
            return
        self._unsent = transport.get_write_buffer_size()
        moved = self._written - self._unsent
        if not self._unsent or moved != self._moved:
            self._moved, self._moved_at = moved, now
        elif now - self._moved_at > self._timings.stall_secs:
            text = f"{self._unsent} bytes could not be sent for {self._timings.stall_secs:g} s"
            self._fail(TimeoutError(text))

    def close(self) -> None:
        """Closes the connection when all queued bytes were written. `lost` tells when."""
        if self._transport is not None:
            self.flush()
            self._transport.close()

    def abort(self) -> None:
        """Closes the connection at once. Unsent messages are lost."""
        if self._transport is not None:
            self._transport.abort()

    def _fail(self, error: Exception) -> None:
        self.failure = error
        self.abort()
