"""Implements an outgoing connection, on which this node sends messages to one peer.

The connection starts with a handshake (see `handshake.py`). After that, the peer must not send
anything on it. Any protocol error closes the connection.

All messages from one iteration of the event loop are sent in a single write.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import cast

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.frames import MESSAGE, OVERHEAD, FrameReader, Sealer
from cluster.replication.peers.handshake import Dialling, Refused, SecretRefused, Verdict
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.send_buffer import SendBuffer
from cluster.replication.peers.timings import Timings
from cluster.replication.peers.trust import Trust


class SendingLink(asyncio.Protocol):
    """The asyncio protocol of a connection that this node has dialled.

    - `on_answer`: called with (link, introduction) when the peer has sent its ids. The callback may
      raise `FrameError` to close the connection before this node authenticates.
    - `on_ready`: called with the link when the handshake has succeeded.
    - `on_lost`: called with the link when the connection closes after a successful handshake.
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
        # Completes when messages can be sent, or fails with the error that ended the handshake.
        self.ready: asyncio.Future[None] = loop.create_future()
        # Completes when the connection has closed.
        self.lost: asyncio.Future[None] = loop.create_future()
        self.failure: Exception | None = None  # why this side closed the connection, if it did
        self.near_end = ("", 0)  # the local IP address and port
        self.far_end = ("", 0)  # the peer's IP address and port

        self._loop = loop
        self._dialling = dialling  # the state of the handshake
        self._trust = trust
        self._on_answer = on_answer
        self._on_ready = on_ready
        self._on_lost = on_lost
        self._transport: asyncio.Transport | None = None
        self._reader = FrameReader()
        self._sealer: Sealer | None = None  # authenticates messages; None during the handshake
        self._buffer = SendBuffer(loop, timings)

    @property
    def own(self) -> Introduction:
        """The introduction that this side sent."""
        return self._dialling.own

    @property
    def peer(self) -> Introduction | None:
        """The peer's introduction. It is unverified until `ready` has succeeded."""
        return self._dialling.peer

    @property
    def version(self) -> int:
        """The protocol version that both sides have agreed on."""
        return self._dialling.version

    # --- called by the transport ------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Starts the handshake."""
        # uvloop's transports do not inherit from `asyncio.Transport`.
        self._transport = cast("asyncio.Transport", transport)
        # `[:2]` drops the two extra fields of an IPv6 socket address.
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
                # `proof` authenticates this node. It is empty if the frame needs no reply.
                proof = self._dialling.receive(frame)
                if proof:
                    self._check_answer(transport)
                    transport.write(proof)
            if self._dialling.message_key is not None:  # the handshake has succeeded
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
        """Raises `FrameError` if this node should not authenticate to the node that answered."""
        assert self.peer is not None
        self._on_answer(self, self.peer)
        ssl_object = cast("ssl.SSLObject | None", transport.get_extra_info("ssl_object"))
        if not self._trust.certifies(ssl_object, self.peer_id):
            text = f"the certificate at that address is not for {self.peer_id}"
            raise Refused(Verdict.WRONG_CERTIFICATE, text)

    def eof_received(self) -> bool:
        """Returns false, which makes asyncio close the connection."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Drops the queued messages, and completes the futures `ready` and `lost`."""
        self._transport = None
        self._buffer.clear()
        if not self.ready.done():
            self.ready.set_exception(self.failure or self._why_closed(exc))
            self.ready.exception()  # prevents asyncio's warning if nobody awaits the future
        if not self.lost.done():
            self.lost.set_result(None)
        if self._sealer is not None:
            self._on_lost(self)

    def _why_closed(self, exc: Exception | None) -> Exception:
        """Returns the error for a connection that the peer has closed during the handshake.

        If the peer closes right after this node has tried to authenticate, the two nodes usually
        have different secrets. However, the peer may also just have exited.
        """
        if self._dialling.waits_for_verdict and self._trust.certificates is None:
            return SecretRefused("it closed the connection when this node authenticated")
        text = (
            "the peer closed the connection during the handshake: check that both nodes have the"
            " same raft.secret or certificates from the same CA"
        )
        return exc or ConnectionError(text)

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closing or closed, and so accepts no messages."""
        return self._transport is None or self._transport.is_closing()

    # --- messages ---------------------------------------------------------------------------------

    def send(self, message: bytes, kind: int = MESSAGE) -> bool:
        """Queues a message. Returns false if the buffer is full or the connection is not ready.

        Raises `ValueError` if the message exceeds `MESSAGE_SIZE_MAX`.
        """
        transport = self._transport
        sealer = self._sealer
        if transport is None or sealer is None or transport.is_closing():
            return False
        if not self._buffer.has_capacity(transport, len(message) + OVERHEAD):
            return False
        head, _, seal = sealer.seal(message, kind)
        if self._buffer.is_empty():
            self._loop.call_soon(self.flush)
        self._buffer.add(head, message, seal)
        return True

    def flush(self) -> None:
        """Writes the queued messages. `send` schedules this, but it may be called sooner."""
        if self._transport is not None:
            self._buffer.write_to(self._transport)

    # --- closing ----------------------------------------------------------------------------------

    def review(self, now: float) -> None:
        """Closes the connection if sending has stalled for too long. Call this regularly."""
        transport = self._transport
        if transport is None:
            return
        error = self._buffer.check_progress(transport, now)
        if error is not None:
            self._fail(error)

    def close(self) -> None:
        """Closes the connection after sending all queued bytes. Await `lost` for the end."""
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
