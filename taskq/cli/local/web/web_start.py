"""Determines whether a new web server has started.

Neither a running process nor a listening socket shows that: gunicorn listens before its workers
import the app. A server has started when it has *accepted* a connection at each of the site's
addresses, and has then kept listening for a while.

The test connection carries no data, so it works with any protocol and never reaches the app. Its
sending side is closed at once, and a server that accepts it closes the other side.
"""

import errno
import socket
from collections.abc import Collection, Mapping

from taskq.cli.local.web.web_command import WebCommand
from taskq.worker.holdings import Address, Endpoint

# How long a server must keep listening after it has accepted a connection.
SETTLE_SECS = 5.0
# The same if it lacks an address of its predecessor, which it may be about to open. This is also
# how long a server must run if no socket can be seen, as outside Linux or under `docker run`.
UNSURE_SECS = 10.0
# A local connection takes longer than this only if the server's backlog is full.
_CONNECT_SECS = 0.2
# These errors mean that this process cannot reach a socket, whatever the server does. A path
# that is too long has no error number.
_UNREACHABLE = (errno.EACCES, errno.ENOENT, errno.EADDRNOTAVAIL, errno.ENETUNREACH, None)


class Probe:
    """Tests whether a server accepts connections at `endpoint`."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._connection: socket.socket | None = None
        self._was_accepted = False

    def was_accepted(self) -> bool:
        """Returns whether a connection was accepted, without waiting for that. Call it regularly.

        A socket that this process cannot reach counts as accepting.
        """
        if not self._was_accepted:
            try:
                self._exchange()
            except BlockingIOError:
                return False  # The connection is waiting in the server's backlog.
            except TimeoutError:
                pass
            except OSError as error:
                self._was_accepted = error.errno in _UNREACHABLE
            else:
                self._was_accepted = True
            self.close()
        return self._was_accepted

    def close(self) -> None:
        """Closes the connection, if there is one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _exchange(self) -> None:
        """Connects if necessary, and raises BlockingIOError unless the server has responded."""
        if self._connection is None:
            self._connection = socket.socket(self._endpoint.family)
            self._connection.settimeout(_CONNECT_SECS)
            try:
                self._connection.connect(self._endpoint.target)
            except BlockingIOError:  # This is how a Unix socket reports a full backlog.
                raise TimeoutError from None
            self._connection.shutdown(socket.SHUT_WR)
            self._connection.setblocking(False)
        self._connection.recv(1)


class StartCheck:
    """Observes a server that `command` has just started.

    `previous` contains the addresses on which the server's predecessor listened.
    """

    def __init__(self, command: WebCommand, previous: Collection[Address]) -> None:
        self._command = command
        self._previous = set(previous)
        self._probes: dict[Address, Probe] = {}
        # The addresses that are being tested.
        self.addresses: set[Address] = set()
        # The monotonic time since which the server has accepted connections at all of them.
        self._accepting_since: float | None = None

    @property
    def is_settling(self) -> bool:
        """Whether the server will count as started if nothing changes."""
        return self._accepting_since is not None

    def has_started(self, listeners: Mapping[Address, Endpoint], now: float) -> bool:
        """Returns whether the server has started, given its present sockets. Call it regularly."""
        known = self._previous.union(listeners)
        named = set(filter(self._command.names, known))
        # Beside a TCP port, a Unix socket has another purpose, such as gunicorn's control socket.
        candidates = named or {address for address in known if isinstance(address, int)} or known
        # A release may change an address that the command does not name.
        addresses = named or candidates.intersection(listeners) or candidates
        if addresses != self.addresses:
            self.addresses = addresses
            self._accepting_since = None
        if not self._accepts(listeners):
            self._accepting_since = None
            return False
        if self._accepting_since is None:
            self._accepting_since = now
        is_complete = bool(addresses) and addresses == candidates
        return now - self._accepting_since >= (SETTLE_SECS if is_complete else UNSURE_SECS)

    def close(self) -> None:
        """Closes the test connections."""
        for probe in self._probes.values():
            probe.close()

    def _accepts(self, listeners: Mapping[Address, Endpoint]) -> bool:
        """Returns whether the server has accepted a connection at each address under test."""
        for address in self._probes.keys() - listeners.keys():
            self._probes.pop(address).close()
        if not self.addresses.issubset(listeners):
            return False
        for address in self.addresses - self._probes.keys():
            self._probes[address] = Probe(listeners[address])
        return all(self._probes[address].was_accepted() for address in self.addresses)
