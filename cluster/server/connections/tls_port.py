"""Listens on a TLS port, and limits the number and duration of handshakes.

The port peeks at the first byte of each connection. TLS begins with the byte 22, which no taskq
frame or HTTP request does. A client without TLS can therefore be sent a readable error. After a
successful handshake, the connection is handed to an asyncio protocol.

The TLS context and the maximum number of handshakes are fetched for each connection, so changes
apply without a restart.

Until its first byte arrives, a connection costs only a socket and a timer.
"""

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
# The kernel's listen backlog. It is large enough for the burst of connections after a restart.
BACKLOG = 1024
# At the limit of handshakes, new connections wait in the kernel until a handshake ends or is
# evicted. A *silent* connection, which has sent nothing, may be evicted at this age.
SILENT_SECS = 0.2
# If no connection is silent, the oldest may be evicted at this age. The longer time lets a burst of
# real clients finish their handshakes.
CROWDED_SECS = 1.0
# The pause after `accept` has failed, for example because no file descriptor was free.
ACCEPT_PAUSE_SECS = 0.05
# Failed connections are logged at most once in this time.
LOG_SECS = 10.0
# How many bytes are read from a client without TLS before its socket is closed. Closing with unread
# bytes would reset the connection, and the client would not get the error message.
DRAIN_SIZE = 65_536
# The socket's receive buffer (SO_RCVBUF) before and after authentication. Linux allocates twice the
# requested size. A small buffer keeps each read small. That saves memory, because a TLS transport
# keeps two buffers of its own, each as large as its largest read.
UNAUTHENTICATED_READ_SIZE = 16 * KIB
AUTHENTICATED_READ_SIZE = 64 * KIB

# The reasons for closing a connection, as they appear in metrics.
PLAIN = "no tls"
TLS_FAILED = "tls failed"
SLOW = "slow tls"
CROWDED = "crowded"
_TEXTS = {
    PLAIN: "a connection was closed: the port requires TLS, and the client does not use it",
    TLS_FAILED: "a connection was closed: its TLS handshake failed",
    SLOW: "a connection was closed: its TLS handshake timed out",
    CROWDED: "a connection was closed: too many TLS handshakes at once",
    "accept": "the port could not accept a connection and will retry",
}


class PortRules(NamedTuple):
    """The configuration of a `TlsPort`."""

    setting: str  # the name of the port's setting, for logs
    count_max: Callable[[], int]  # returns the maximum number of concurrent handshakes
    secs: float  # the timeout of each handshake
    # Builds the error response for a client without TLS, given the first bytes that it sent.
    plain_answer: Callable[[bytes], bytes]


class _Handshake:
    """A connection whose handshake has not ended."""

    __slots__ = ("address", "crowded_out", "has_sent_data", "since", "stream")

    def __init__(self, stream: socket.socket, address: str, since: float) -> None:
        self.stream = stream
        self.address = address
        self.since = since  # when the connection was accepted
        self.has_sent_data = False  # whether the client has sent anything
        self.crowded_out = False  # whether it is being closed in favour of a new connection


class TlsPort:
    """Accepts connections, and hands each to an asyncio protocol after its TLS handshake.

    - `context()`: returns the server's current TLS context.
    - `make()`: creates the protocol for a connection.
    - `dropped(reason)`: is called for each connection that fails.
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
        self._logged_at = float("-inf")  # when a failure was last logged
        self._unlogged = 0  # the number of failures since then

    async def open(self, host: str, port: int) -> int:
        """Listens on every address of `host`, and returns the port number.

        If `port` is 0, the system chooses it. Raises `OSError` if the port cannot be opened.
        """
        self._listeners = listen(await places_of(host, port), port, BACKLOG)
        for listener in self._listeners:
            # Accepted sockets inherit this size as their maximum, so set the larger size here.
            # `_accept` then reduces it for each socket.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, AUTHENTICATED_READ_SIZE)
        self._accepting = [
            self._loop.create_task(self._accept(listener)) for listener in self._listeners
        ]
        for task in self._accepting:
            task.add_done_callback(_log_crash)
        return int(self._listeners[0].getsockname()[1])

    def close(self) -> None:
        """Stops accepting connections, and cancels the handshakes in progress."""
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()

    @property
    def handshake_count(self) -> int:
        """The number of handshakes in progress."""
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
            task = self._loop.create_task(self._serve_connection(handshake))
            self._handshakes[task] = handshake
            task.add_done_callback(self._handshakes.pop)

    async def _make_room(self) -> None:
        """Waits until another handshake may start, and closes old ones if necessary."""
        while len(self._handshakes) >= max(1, self._rules.count_max()):
            handshakes = self._handshakes.items()
            # Choose the oldest silent connection, or else the oldest of all.
            silent = (
                (task, handshake) for task, handshake in handshakes if not handshake.has_sent_data
            )
            oldest_silent = next(silent, None)
            task, handshake = oldest_silent or next(iter(handshakes))
            allowed_secs = CROWDED_SECS if handshake.has_sent_data else SILENT_SECS
            remaining_secs = handshake.since + allowed_secs - self._loop.time()
            if remaining_secs <= 0:
                handshake.crowded_out = True
                task.cancel()
                timeout_secs = CROWDED_SECS  # only an upper bound: the cancelled task ends the wait
            else:
                timeout_secs = remaining_secs
            await asyncio.wait(
                self._handshakes, timeout=timeout_secs, return_when=asyncio.FIRST_COMPLETED
            )

    async def _serve_connection(self, handshake: _Handshake) -> None:
        """Takes a connection through its handshake, or closes it."""
        handed_over = False
        try:
            async with asyncio.timeout(self._rules.secs):
                first_byte = await self._peek(handshake)
                if first_byte == TLS_HANDSHAKE:
                    await self._shake_hands(handshake.stream)
                    handed_over = True
                elif first_byte:
                    self._refuse_plain(handshake)
        except asyncio.CancelledError:
            if not handshake.crowded_out:
                raise
            self._note(CROWDED, handshake.address, "the oldest was closed to accept a new one")
        except TimeoutError:
            self._note(SLOW, handshake.address, f"not within {self._rules.secs:g} s")
        except ConnectionError:
            # This is normal. A client that dials several nodes keeps only the first to answer.
            self._dropped(TLS_FAILED)
            log.debug("a client hung up during its TLS handshake", address=handshake.address)
        except OSError as error:  # includes ssl.SSLError
            self._note(TLS_FAILED, handshake.address, reason_of(error))
        finally:
            if not handed_over:
                # A failed handshake may have closed the socket already. Closing twice is harmless.
                handshake.stream.close()

    async def _peek(self, handshake: _Handshake) -> bytes:
        """Returns the first byte without consuming it, or b"" if the client has disconnected."""
        stream = handshake.stream
        readable = asyncio.Event()
        self._loop.add_reader(stream, readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(stream)
        handshake.has_sent_data = True
        return stream.recv(1, socket.MSG_PEEK)

    async def _shake_hands(self, stream: socket.socket) -> None:
        await self._loop.connect_accepted_socket(
            self._make, stream, ssl=self._context(), ssl_handshake_timeout=self._rules.secs
        )

    def _refuse_plain(self, handshake: _Handshake) -> None:
        """Sends an error to a client that does not use TLS."""
        self._note(PLAIN, handshake.address, f"{self._rules.setting} requires TLS")
        received = handshake.stream.recv(DRAIN_SIZE)
        handshake.stream.send(self._rules.plain_answer(received))

    def _note(self, kind: str, address: str, reason: str) -> None:
        """Counts a failure, and logs it with a rate limit, so that clients cannot fill the log."""
        if kind != "accept":  # after a failed `accept`, there is no connection to count
            self._dropped(kind)
        now = self._loop.time()
        if now - self._logged_at < LOG_SECS:
            self._unlogged += 1
            return
        more = self._unlogged
        self._unlogged = 0
        self._logged_at = now
        log.warning(_TEXTS[kind], address=address, reason=reason, more=more)


def enlarge_receive_buffer(transport: asyncio.BaseTransport) -> None:
    """Enlarges the receive buffer of a TLS connection whose client has authenticated."""
    stream = transport.get_extra_info("socket")
    if transport.get_extra_info("ssl_object") is not None and stream is not None:
        with contextlib.suppress(OSError):  # the socket may be closed already
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, AUTHENTICATED_READ_SIZE)


def _log_crash(task: asyncio.Task[None]) -> None:
    """Logs if a bug has ended the task that accepts connections."""
    error = None if task.cancelled() else task.exception()
    if error is not None:
        log.error(
            "a port stopped accepting connections because of a bug in taskq: restart the node, and"
            " report the traceback",
            exc_info=error,
        )


# Explanations of OpenSSL's error codes for operators.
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
    """Returns a readable explanation of a failed TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate was refused: {error.verify_message}"
    reason = getattr(error, "reason", None) or ""
    return _REASONS.get(reason) or reason or error.strerror or str(error) or "closed by the client"
