"""A connection that the caller's own thread uses, for one request at a time.

It repeats nothing and looks for no leader. A signal handler may raise an exception anywhere in the
caller's thread, so after any exception the socket must be closed.
"""

from __future__ import annotations

import select
import socket
import ssl
import time
from enum import Enum, auto
from typing import Any

from taskq.client.network.address import Address
from taskq.client.network.dial import CONNECT_SECONDS
from taskq.errors import ConnectionFailed, ProtocolError, Refusal
from taskq.limits import DURATION_MS_MAX, KIB
from taskq.protocol.codec import NO_REQUEST, Reply
from taskq.protocol.connection import ClientConnection
from taskq.registry import MESSAGE_OF
from taskq.results import HelloReply

_select: Any = select  # Windows has no `poll`, and uses no such connection

# A frame of this size fits into the empty buffer of a socket.
FRAME_SIZE_MAX = 16 * KIB
# More than a record of TLS, so that nothing stays where `poll` does not see it.
_READ_SIZE = 64 * KIB


class Miss(Enum):
    """Why there is no answer."""

    NOT_SENT = auto()
    LOST = auto()  # the request may have been carried out


class DirectSocket:
    """Blocks until the node at `place` has accepted it. `host` is the name in the node's
    certificate. Raises OSError or TaskqError."""

    def __init__(
        self, place: Address, host: str, tls: ssl.SSLContext | None, client: str, key: str | None
    ) -> None:
        self._wire = ClientConnection()
        self._socket = socket.socket(socket.AF_INET6 if ":" in place.host else socket.AF_INET)
        try:
            self._socket.settimeout(CONNECT_SECONDS)
            self._socket.connect((place.host, place.port))
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                self._socket = tls.wrap_socket(self._socket, server_hostname=host)
            self.hello = self._greet(client, key)
        except BaseException:
            self.close()
            raise
        self._socket.setblocking(False)
        self._poll = _select.poll()
        self._poll.register(self._socket, _select.POLLIN)

    def _greet(self, client: str, key: str | None) -> HelloReply:
        self._socket.sendall(self._wire.greet(client, key))
        while (data := self._socket.recv(_READ_SIZE)) and not self._wire.receive(data):
            pass
        if self._wire.hello is None:
            raise ConnectionFailed("the node did not accept the connection")
        return self._wire.hello

    def close(self) -> None:
        """Closes the socket. The node drops a request that waits."""
        self._socket.close()

    def has_news(self) -> bool:
        """Whether the node has closed the connection, or announced a leader."""
        return bool(self._poll.poll(0))

    def ask(self, command: Any, deadline_seconds: float, wait_seconds: float) -> Any:
        """The reply, a `Refusal` or a `Miss`. Waits at most `wait_seconds` for it."""
        try:
            deadline_ms = min(int(deadline_seconds * 1000), DURATION_MS_MAX)
            request_id, frame = self._wire.request(command, deadline_ms)
        except (ProtocolError, TypeError, ValueError, OverflowError):
            return Miss.NOT_SENT
        if len(frame) > FRAME_SIZE_MAX:
            return Miss.NOT_SENT
        try:
            if self._socket.send(frame) < len(frame):
                return Miss.LOST
            answer = self._answer(request_id, wait_seconds)
        except ProtocolError:
            return Miss.LOST
        except OSError as error:
            if error.errno is None:
                raise  # a signal handler's, such as TimeoutError
            return Miss.LOST
        return answer if type(answer) in (MESSAGE_OF[type(command)].reply, Refusal) else Miss.LOST

    def _answer(self, request_id: int, seconds: float) -> Any:
        """None if none comes."""
        until = time.monotonic() + seconds
        while seconds > 0 and self._poll.poll(seconds * 1000):
            try:
                data = self._socket.recv(_READ_SIZE)
            except (BlockingIOError, ssl.SSLWantReadError):
                pass
            else:
                if not data:
                    break
                for event in self._wire.receive(data):
                    if type(event) is not Reply or event.request_id not in (request_id, NO_REQUEST):
                        return None
                    if event.request_id == request_id:
                        return event.value
            seconds = until - time.monotonic()
        return None
