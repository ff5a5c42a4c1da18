"""Implements an incoming connection, on which this node receives messages from one peer.

The connection starts with a handshake, after which the `Listener` admits or refuses the peer. An
admitted peer's messages are delivered in order. Any protocol error closes the connection. After
`close`, no message is delivered, even if it was already read (rule A4 in `cluster/DESIGN.md`).
"""

import asyncio
import ssl
from typing import TYPE_CHECKING, cast

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.frames import FRAME_SIZE_MAX, MESSAGE, FrameReader, Opener
from cluster.replication.peers.handshake import Accepting, Verdict
from cluster.replication.peers.tally import UNAUTHENTICATED
from taskq.client.network.address import Address

if TYPE_CHECKING:
    from cluster.replication.peers.listener import Listener


class ReceivingLink(asyncio.Protocol):
    """The asyncio protocol of a connection that a peer has dialled."""

    def __init__(self, listener: Listener, accepting: Accepting, host: str, port: int) -> None:
        self.accepting = accepting  # the state of the handshake
        self.host = host
        self.address = str(Address(host, port))
        self.ssl_object: ssl.SSLObject | None = None
        self._listener = listener
        self._transport: asyncio.Transport | None = None
        self._reader = FrameReader()
        self._opener: Opener | None = None  # verifies messages; None until the peer is admitted
        self._paused = False
        self._closed = False
        self._in_delivery = False
        self.heard_at = 0.0  # when bytes arrived last, on the loop's clock

    @property
    def peer_id(self) -> str:
        """The peer's id, or `UNAUTHENTICATED` until the peer has authenticated."""
        return UNAUTHENTICATED if self.accepting.peer is None else self.accepting.peer.node_id

    # --- called by the transport ------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Stores the transport. The peer sends the first frame of the handshake."""
        # uvloop's transports do not inherit from `asyncio.Transport`.
        self._transport = cast("asyncio.Transport", transport)
        self.ssl_object = transport.get_extra_info("ssl_object")
        if self._closed:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Continues the handshake, or delivers the messages that `data` completes."""
        if self._closed:
            return
        self.heard_at = self._listener.now()
        self._reader.feed(data)
        self._process_frames()
        # An incomplete message from an admitted peer is reported as a sign of life.
        if self._reader.pending and self._opener is not None and not self._closed:
            self._listener.deliver_part(self)

    def eof_received(self) -> bool:
        """Returns false, which makes asyncio close the connection."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Notifies the listener. Undelivered messages are dropped."""
        self._transport = None
        self._closed = True
        self._listener.left(self, exc)

    # --- frames -----------------------------------------------------------------------------------

    def _process_frames(self) -> None:
        """Processes the buffered frames, until the connection is paused or closed."""
        if self._in_delivery:
            return  # this is a nested call from a callback, and the outer call continues
        self._in_delivery = True
        try:
            while not (self._closed or self._paused):
                frame = self._reader.next()
                if frame is None:
                    return
                if self._opener is None:
                    self._continue_handshake(self.accepting.receive(frame))
                elif frame[0] == MESSAGE:  # a frame is (kind, payload)
                    self._listener.deliver(self, self._opener.open(frame))
                else:
                    # Besides messages, a peer sends only tables of node addresses ("places").
                    self._listener.deliver_places(self, bytes(self._opener.open(frame)))
        except FrameError as error:
            self._listener.on_invalid_message(self, error)
        finally:
            self._in_delivery = False

    def _continue_handshake(self, answer: bytes) -> None:
        """Sends a handshake reply. Once the peer has authenticated, admits or refuses it."""
        transport = self._transport
        if transport is None:
            return
        if answer:
            transport.write(answer)
        if self.accepting.peer is None:
            return  # the peer has not authenticated yet
        if self._reader.pending:
            # A correct peer sends nothing more until it is told whether it was admitted.
            raise FrameError("unexpected data after the authentication proof")
        verdict = self._listener.judge(self)
        transport.write(self.accepting.verdict(verdict))
        if verdict is Verdict.WELCOME:
            self._opener = Opener(self.accepting.message_key)
            self._reader.size_max = FRAME_SIZE_MAX  # only admitted peers may send large frames
            self._listener.admit(self)
        else:
            self._closed = True
            transport.close()

    # --- called by the listener -------------------------------------------------------------------

    def pause(self, paused: bool) -> None:
        """Pauses or resumes reading and delivering."""
        if paused == self._paused or self._transport is None or self._closed:
            return
        self._paused = paused
        if paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()
            self._process_frames()

    def close(self) -> None:
        """Closes the connection at once. No message is delivered after this call."""
        self._closed = True
        if self._transport is not None:
            self._transport.abort()
