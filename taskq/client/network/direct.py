"""The direct connection, which lets a busy blocking client skip the event loop.

A blocking call normally hands its request to a `Link` in the event loop's thread, and sleeps until
that thread wakes it with the answer. For a small request, these two thread switches cost more than
everything else. So a client that makes many calls opens a plain socket to the node that its link is
connected to. One thread at a time sends a request on that socket and reads the answer.

The socket closes when it is idle, when an answer is missing, or when the link changes its
connection. A node with too many connections may also close it.

The socket is only a shortcut. It does not search for the leader, retry or ping, so all recovery is
left to the link. `Channel.request` handles the four possible results of an attempt:

- A reply completes the call.
- A permanent `Refusal` is raised as an exception. After a temporary one, the link retries.
- `Miss.NOT_SENT` means that the socket is closed or in use, or that the request is too large. The
  link sends the request.
- `Miss.LOST` means that the node may have received the request. The link resends it, and the
  cluster recognizes the duplicate.

Two rules keep this safe:

- Callers and the loop never wait for the socket's lock, so a thread that hangs in a call delays
  nobody.
- The socket is closed after any exception. A signal handler may have interrupted a call, and left
  an unread answer on the socket.
"""

import asyncio
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from typing import Any

from taskq.client.network.address import Address
from taskq.client.network.connection import Connection
from taskq.client.network.credential import Credential
from taskq.client.network.dial import CONNECT_SECONDS
from taskq.client.network.tls import ClientTls
from taskq.client.runtime.green import has_green_sockets, start_thread
from taskq.errors import ConnectionFailed, ProtocolError, Refusal, TaskqError
from taskq.limits import DURATION_MS_MAX, KIB
from taskq.protocol.codec import NO_REQUEST, Reply
from taskq.protocol.connection import ClientConnection
from taskq.registry import MESSAGE_OF
from taskq.results import HelloReply

# The socket is opened after BUSY_COUNT calls within BUSY_SECONDS.
BUSY_COUNT = 16
BUSY_SECONDS = 1.0
# The socket is closed if no call has used it for this long.
IDLE_SECONDS = 2.0
# How long a caller waits for an answer before the link takes over. This is short, so that the link
# notices a hung leader by the time the other nodes have elected a new one.
ANSWER_SECONDS = 0.2
# A call with a shorter timeout than this skips the socket. If the socket gave no answer, the link
# would have too little time left for a retry.
DEADLINE_SECONDS_MIN = 1.0
# The minimum time between two attempts to open the socket.
REOPEN_SECONDS = 5.0

# Typed as Any, because `select.poll` does not exist on Windows. The socket is never opened there.
_select: Any = select

# The largest request. It fits into a socket's empty send buffer, so sending never has to wait.
FRAME_SIZE_MAX = 16 * KIB
# The size of one read. It is larger than a TLS record, so each read empties OpenSSL's buffer. That
# matters because `poll` does not report data that is left in this buffer.
_READ_SIZE = 64 * KIB


class Miss(Enum):
    """The reason why an attempt on the direct connection got no answer."""

    NOT_SENT = auto()
    LOST = auto()  # the request may have been carried out


class Direct:
    """Opens the direct connection when calls are frequent, and closes it when they stop.

    `current()` returns the link's main connection. Any thread may call `ask`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        current: Callable[[], Connection | None],
        client: str,
        key: Credential,
        tls: ClientTls | None,
    ) -> None:
        self._loop = loop
        self._current = current
        self._client = client
        self._key = key
        self._tls = tls
        # Held while the socket is used or replaced. Callers and the loop never wait for it.
        self._lock = threading.Lock()
        self._socket: DirectSocket | None = None
        self._main: Connection | None = None  # The main connection when the socket was opened.
        self._was_used = False  # Whether a call has used the socket since the last idle check.
        self._call_count = 0  # The number of recent calls that found the socket closed.
        # When the period of `_call_count` starts. An attempt to open the socket sets this time
        # `REOPEN_SECONDS` into the future, and no calls are counted until then.
        self._counted_since = 0.0
        self._is_stopped = False

    def ask(self, command: object, seconds: float) -> Any:
        """Sends a command whose timeout is `seconds`. Returns a reply, a `Refusal` or a `Miss`."""
        if seconds < DEADLINE_SECONDS_MIN or not self._lock.acquire(blocking=False):
            return Miss.NOT_SENT
        try:
            return self._ask(command, seconds)
        except BaseException:
            self._close()
            raise
        finally:
            self._lock.release()
            if self._is_stopped:  # `stop` cannot close the socket while a call holds the lock.
                self._close_unless_locked()

    def _ask(self, command: object, seconds: float) -> Any:
        direct = self._socket
        if direct is None:
            self._count_call()
            return Miss.NOT_SENT
        if self._current() is not self._main or direct.has_incoming_event():
            self._close()
            return Miss.NOT_SENT
        self._was_used = True
        answer = direct.ask(command, seconds, ANSWER_SECONDS)
        if answer is Miss.LOST:
            self._close()
        return answer

    def stop(self) -> None:
        """Closes the socket permanently. If a call is using it, it closes after that call."""
        self._is_stopped = True
        self._close_unless_locked()

    # --- opening ----------------------------------------------------------------------------------

    def _count_call(self) -> None:
        """Counts a call that found the socket closed, and opens it if calls are frequent."""
        now = time.monotonic()
        if now < self._counted_since or self._is_stopped:
            return
        if now > self._counted_since + BUSY_SECONDS:
            self._call_count = 0
            self._counted_since = now
        self._call_count += 1
        connection = self._current()
        if self._call_count >= BUSY_COUNT and connection is not None and _is_possible():
            self._call_count = 0
            self._counted_since = now + REOPEN_SECONDS
            with suppress(RuntimeError):  # No thread can be started.
                start_thread(lambda: self._open(connection), "taskq-connect")

    def _open(self, main: Connection) -> None:
        """Opens the socket to the node of the main connection. This runs in its own thread."""
        address = main.address
        place = main.place
        hello = main.hello
        if address is None or place is None or hello is None:
            return
        try:
            tls = None if self._tls is None else self._tls.context()
            direct = DirectSocket(place, address.host, tls, self._client, self._key.now())
        except OSError, TaskqError:
            return  # The link continues to send all calls.
        with self._lock:
            self._close()
            self._socket = direct
            self._main = main
            if direct.hello.cluster_id != hello.cluster_id:
                self._close()
        if self._is_stopped or self._loop.is_closed():
            self._close_unless_locked()
        else:
            self._loop.call_soon_threadsafe(self._schedule_idle_check, direct)

    # --- closing ----------------------------------------------------------------------------------

    def _schedule_idle_check(self, direct: DirectSocket) -> None:
        """Schedules the next check for idleness.

        The socket sends no pings, so the client should close it before the node's idle timeout
        expires. If the last call comes just after a check, the socket stays open for almost two
        intervals. An interval is therefore at most a third of the node's timeout.
        """
        self._was_used = False
        seconds = min(IDLE_SECONDS, direct.hello.idle_timeout_ms / 1000 / 3)
        self._loop.call_later(seconds, self._close_if_idle, direct)

    def _close_if_idle(self, direct: DirectSocket) -> None:
        if self._socket is direct and not self._was_used:
            self._close_unless_locked()
            self._counted_since = 0.0  # The socket has not failed, so it may reopen without delay.
        if self._socket is direct:
            self._schedule_idle_check(direct)

    def _close_unless_locked(self) -> None:
        """Closes the socket, unless another thread is using it at this moment."""
        if self._lock.acquire(blocking=False):
            try:
                self._close()
            finally:
                self._lock.release()

    def _close(self) -> None:
        direct = self._socket
        self._socket = None
        self._main = None
        if direct is not None:
            direct.close()


def _is_possible() -> bool:
    """Returns whether this process can use a direct connection.

    Windows cannot, because it lacks `poll`. Neither can a process that gevent or eventlet has
    patched, because threads cannot share the sockets of those libraries.
    """
    return hasattr(select, "poll") and not has_green_sockets()


class DirectSocket:
    """A socket that carries one request at a time.

    `place` is the node's IP address and port, and `host` is the name in its certificate. The
    constructor blocks until the handshake is complete. It raises OSError or TaskqError on failure.
    """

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
        while True:
            data = self._socket.recv(_READ_SIZE)
            if not data:
                break
            events = self._wire.receive(data)
            if events:
                break
        if self._wire.hello is None:
            raise ConnectionFailed("the node did not accept the connection")
        return self._wire.hello

    def close(self) -> None:
        """Closes the socket. The node discards any request that it is still holding."""
        self._socket.close()

    def has_incoming_event(self) -> bool:
        """Returns whether the socket is readable.

        Between requests, that means that the node has closed it or has announced a new leader.
        """
        return bool(self._poll.poll(0))

    def ask(self, command: object, deadline_seconds: float, wait_seconds: float) -> Any:
        """Sends a command, and returns a reply, a `Refusal` or a `Miss`.

        `deadline_seconds` is the timeout that the node is told. This method itself waits for at
        most `wait_seconds`.
        """
        try:
            deadline_ms = min(int(deadline_seconds * 1000), DURATION_MS_MAX)
            request_id, frame = self._wire.request(command, deadline_ms)
        except ProtocolError, TypeError, ValueError, OverflowError:
            return Miss.NOT_SENT  # The command cannot be encoded. The link will report the error.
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
                # Socket errors have a number. This error is the program's own, such as a
                # TimeoutError that a signal handler has raised.
                raise
            return Miss.LOST
        expected_types = (MESSAGE_OF[type(command)].reply, Refusal)
        return answer if type(answer) in expected_types else Miss.LOST

    def _answer(self, request_id: int, seconds: float) -> object:
        """Reads the answer to a request. Returns None if it does not arrive within `seconds`."""
        deadline = time.monotonic() + seconds
        while seconds > 0 and self._poll.poll(seconds * 1000):
            try:
                data = self._socket.recv(_READ_SIZE)
            except BlockingIOError, ssl.SSLWantReadError:
                pass
            else:
                if not data:
                    break
                for event in self._wire.receive(data):
                    if type(event) is not Reply:
                        return None
                    if event.request_id == request_id:
                        return event.value
                    is_announcement = event.request_id == NO_REQUEST
                    if not is_announcement:
                        return None  # An unexpected reply to another request.
            seconds = deadline - time.monotonic()
        return None
