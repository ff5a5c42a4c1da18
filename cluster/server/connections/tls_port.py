"""A port that speaks TLS: accepts connections, checks that they speak TLS, does the handshake.

    accepted --first byte--> handshake --> handed over (its protocol begins)
         |                       |
         +-- no TLS: told so     +-- refused, slow, crowded out: closed

The first byte is looked at, not taken. Only TLS begins with 22: no frame and no HTTP request does.
So a client that speaks without TLS is told why it is closed, in the port's own protocol.

The TLS context and the limits are asked for at each handshake, so they are always the newest. Until
its first byte a connection costs a socket and a timer, but no TLS.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from typing import NamedTuple

import structlog

from cluster.listening import listen, places_of
from taskq.client.network.address import Address
from taskq.limits import KIB

log = structlog.get_logger(__name__)

# The first byte of a TLS connection: the content type "handshake" (RFC 8446, section 5.1).
TLS_HANDSHAKE = b"\x16"
# A burst of connections after a restart waits here instead of being refused by the kernel.
BACKLOG = 1024
# If there are as many handshakes as allowed, the oldest one that has sent no byte is closed after
# SILENT_SECS. If all have sent something, the oldest is closed after CROWDED_SECS. Until then newer
# connections wait in the kernel. So a crowd of honest clients gets in, and silent connections block
# the others only for a moment. Seconds.
SILENT_SECS = 0.2
CROWDED_SECS = 1.0
# If no descriptor was free, or a connection broke before it was accepted. Seconds.
ACCEPT_PAUSE_SECS = 0.05
# Failed connections get at most one log line in this time, with the number of the others. Seconds.
LOG_SECS = 10.0
# Bytes that are read from a client without TLS before it is closed. Closing a socket with unread
# bytes would lose the answer.
DRAIN_SIZE = 65_536
# SO_RCVBUF of a connection before and after its client is authenticated. A TLS transport keeps two
# buffers as large as its largest read until it ends, so this bounds the memory of a connection.
# Linux doubles the value.
UNAUTHENTICATED_READ_SIZE = 16 * KIB
AUTHENTICATED_READ_SIZE = 64 * KIB

PLAIN, TLS_FAILED, SLOW, CROWDED = "no tls", "tls failed", "slow tls", "crowded"
_TEXTS = {
    PLAIN: "a connection was closed: the port requires TLS, and the client does not use it",
    TLS_FAILED: "a connection was closed: its TLS handshake failed",
    SLOW: "a connection was closed: its TLS handshake timed out",
    CROWDED: "a connection was closed: too many TLS handshakes at once",
    "accept": "the port could not accept a connection and will retry",
}


class PortRules(NamedTuple):
    """The limits of a TLS port and its words."""

    setting: str  # names the port in logs
    count_max: Callable[[], int]  # handshakes at once
    secs: float  # for each handshake
    plain_answer: Callable[[bytes], bytes]  # first bytes of a client without TLS -> the answer


class _Handshake:
    """A connection whose handshake has not ended."""

    __slots__ = ("address", "crowded_out", "since", "spoke", "stream")

    def __init__(self, stream: socket.socket, address: str, since: float) -> None:
        self.stream = stream
        self.address = address
        self.since = since
        self.spoke = False  # it has sent a byte
        self.crowded_out = False  # it is closed to make room


class TlsPort:
    """Listens, and hands each connection to its protocol once the handshake is done.

    `context()` returns the server's TLS context as it is now. `make()` returns the protocol of a
    connection whose handshake succeeded. `dropped(kind)` is called for each one that failed.
    """

    def __init__(
        self,
        context: Callable[[], ssl.SSLContext],
        make: Callable[[], asyncio.Protocol],
        rules: PortRules,
        dropped: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._context = context
        self._make = make
        self._rules = rules
        self._dropped = dropped
        self._loop = asyncio.get_running_loop()
        self._listeners: list[socket.socket] = []
        self._accepting: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], _Handshake] = {}  # the oldest first
        self._logged_at = float("-inf")
        self._unlogged = 0

    async def open(self, host: str, port: int) -> int:
        """Listens on every address of `host`. Returns the port, which the system chooses if `port`
        is 0. Raises OSError."""
        self._listeners = listen(await places_of(host, port), port, BACKLOG)
        for listener in self._listeners:  # accepted sockets inherit it as their largest
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, AUTHENTICATED_READ_SIZE)
        self._accepting = [self._loop.create_task(self._accept(one)) for one in self._listeners]
        for task in self._accepting:
            task.add_done_callback(_told)
        return int(self._listeners[0].getsockname()[1])

    def close(self) -> None:
        """Accepts no more connections and ends the handshakes under way."""
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()

    @property
    def handshake_count(self) -> int:
        """Connections whose handshake has not ended."""
        return len(self._handshakes)

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await self._make_room()
            try:
                stream, address = await self._loop.sock_accept(listener)
            except OSError as error:
                self._note("accept", "", str(error))
                await asyncio.sleep(ACCEPT_PAUSE_SECS)
                continue
            stream.setblocking(False)
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, UNAUTHENTICATED_READ_SIZE)
            handshake = _Handshake(stream, str(Address(*address[:2])), self._loop.time())
            task = self._loop.create_task(self._welcome(handshake))
            self._handshakes[task] = handshake
            task.add_done_callback(self._handshakes.pop)

    async def _make_room(self) -> None:
        while len(self._handshakes) >= max(1, self._rules.count_max()):
            handshakes = self._handshakes.items()
            silent = ((task, handshake) for task, handshake in handshakes if not handshake.spoke)
            task, handshake = next(silent, None) or next(iter(handshakes))
            secs = CROWDED_SECS if handshake.spoke else SILENT_SECS
            left = handshake.since + secs - self._loop.time()
            if left <= 0:
                handshake.crowded_out = True
                task.cancel()
                left = CROWDED_SECS
            await asyncio.wait(self._handshakes, timeout=left, return_when=asyncio.FIRST_COMPLETED)

    async def _welcome(self, handshake: _Handshake) -> None:
        """Takes a connection through its handshake, or closes it."""
        handed_over = False
        try:
            async with asyncio.timeout(self._rules.secs):
                first = await self._peek(handshake)
                if first == TLS_HANDSHAKE:
                    await self._shake_hands(handshake.stream)
                    handed_over = True
                elif first:
                    self._turn_down(handshake)
        except asyncio.CancelledError:
            if not handshake.crowded_out:
                raise
            self._note(CROWDED, handshake.address, "the oldest was closed to accept a new one")
        except TimeoutError:
            self._note(SLOW, handshake.address, f"not within {self._rules.secs:g} s")
        except ConnectionError:
            # No alarm: a client that dials several nodes at once keeps only the first to answer.
            self._dropped(TLS_FAILED)
            log.debug("a client hung up during its TLS handshake", address=handshake.address)
        except OSError as error:  # ssl.SSLError is one
            self._note(TLS_FAILED, handshake.address, reason_of(error))
        finally:
            if not handed_over:
                # If a transport was made, it has closed the socket already.
                handshake.stream.close()

    async def _peek(self, handshake: _Handshake) -> bytes:
        """Waits for the first byte and leaves it in the socket. Empty at the end of the stream."""
        stream = handshake.stream
        readable = asyncio.Event()
        self._loop.add_reader(stream, readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(stream)
        handshake.spoke = True
        return stream.recv(1, socket.MSG_PEEK)

    async def _shake_hands(self, stream: socket.socket) -> None:
        await self._loop.connect_accepted_socket(
            self._make, stream, ssl=self._context(), ssl_handshake_timeout=self._rules.secs
        )

    def _turn_down(self, handshake: _Handshake) -> None:
        self._note(PLAIN, handshake.address, f"{self._rules.setting} requires TLS")
        said = handshake.stream.recv(DRAIN_SIZE)
        handshake.stream.send(self._rules.plain_answer(said))

    def _note(self, kind: str, address: str, reason: str) -> None:
        """Counts each failure, but logs few: clients must not be able to fill the log."""
        if kind != "accept":
            self._dropped(kind)
        now = self._loop.time()
        if now - self._logged_at < LOG_SECS:
            self._unlogged += 1
            return
        more, self._unlogged, self._logged_at = self._unlogged, 0, now
        log.warning(_TEXTS[kind], address=address, reason=reason, more=more)


def read_more(transport: asyncio.BaseTransport) -> None:
    """The client is authenticated: if it uses TLS, larger pieces are read from it."""
    stream = transport.get_extra_info("socket")
    if transport.get_extra_info("ssl_object") is not None and stream is not None:
        with contextlib.suppress(OSError):  # it is gone
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, AUTHENTICATED_READ_SIZE)


def _told(task: asyncio.Task[None]) -> None:
    """Logs if a bug has ended the task that accepts connections."""
    error = None if task.cancelled() else task.exception()
    if error is not None:
        log.error(
            "a port stopped accepting connections because of a bug in taskq: restart the node, and"
            " report the traceback",
            exc_info=error,
        )


# OpenSSL's reasons in words that name the setting to change.
_REASONS = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": (
        "the client sent no certificate, and api.client_ca_file requires one"
    ),
    "TLSV1_ALERT_UNKNOWN_CA": (
        "the client does not trust the authority that signed api.cert_file: check its ca_file"
    ),
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client refused the certificate of this port as invalid",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the client refused the certificate of this port as expired",
    "UNSUPPORTED_PROTOCOL": "the client does not support TLS 1.2 or newer",
}


def reason_of(error: OSError) -> str:
    """Why TLS failed, in words."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate was refused: {error.verify_message}"
    reason = getattr(error, "reason", None) or ""
    return _REASONS.get(reason) or reason or error.strerror or str(error) or "closed by the client"
