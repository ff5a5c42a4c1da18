"""Connects `taskq reload` to `taskq up`, through a Unix socket in the data folder.

    taskq reload                        taskq up
    {"timeout_secs": 60.0}         -->
                                   <--  {"event": "reload", "message": ...}, for each step
                                   <--  {"event": "reloaded" or "reload_failed", "message": ...}

Each message is a line of JSON. The two commands may be of different versions of taskq, so fields
are only ever added. The socket's file permissions decide who may reload.
"""

import contextlib
import json
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

SOCKET_NAME = "reload.sock"
# The events that `taskq up` sends. The last two end the connection.
PROGRESS = "reload"
SUCCESS = "reloaded"
FAILURE = "reload_failed"

# How long `taskq up` waits for the other side, while its supervision is interrupted.
_PATIENCE_SECS = 1.0
# The longest path that the address of a socket can hold on all systems, in bytes.
_ADDRESS_SIZE_MAX = 103


class Notice(NamedTuple):
    """One message from `taskq up`."""

    event: str
    message: str


class ReloadRequest:
    """The connection to one waiting `taskq reload`. Raises OSError or ValueError if it is invalid.

    `timeout_secs` is how long the new worker may take to start, and then the new web server.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        connection.settimeout(_PATIENCE_SECS)
        with connection.makefile("rb") as lines:
            match json.loads(lines.readline()):
                case {"timeout_secs": int(secs) | float(secs)}:
                    self.timeout_secs: float = secs
                case _:
                    raise ValueError("the request has no timeout")

    def tell(self, event: str, message: str) -> None:
        """Sends a notice. The reload continues even if nobody waits for it any more."""
        line = json.dumps(Notice(event, message)._asdict()) + "\n"
        with contextlib.suppress(OSError):
            self._connection.sendall(line.encode())
        if event != PROGRESS:
            self._connection.close()


class ReloadListener:
    """Accepts the requests of `taskq reload`. Raises OSError if the socket cannot be created.

    Create it only after a node has locked the folder `data`, because it replaces any existing
    socket.
    """

    def __init__(self, data: Path) -> None:
        self._path = data.resolve() / SOCKET_NAME
        self._path.unlink(missing_ok=True)  # A killed command leaves its socket behind.
        self._socket = _socket_at(self._path, socket.socket.bind)
        self._socket.listen()
        self._socket.setblocking(False)

    def accept(self) -> ReloadRequest | None:
        """Returns the next request, or None if there is none."""
        try:
            connection, _ = self._socket.accept()
        except OSError:
            return None
        try:
            return ReloadRequest(connection)
        except OSError, ValueError:
            connection.close()
            return None

    def close(self) -> None:
        """Stops accepting requests, and removes the socket."""
        self._socket.close()
        with contextlib.suppress(OSError):
            self._path.unlink()


def request_reload(data: Path, timeout_secs: float) -> Iterator[Notice]:
    """Asks the `taskq up` of a data folder to reload, and yields its notices.

    Raises OSError if that command cannot be reached.
    """
    with _socket_at(data.resolve() / SOCKET_NAME, socket.socket.connect) as connection:
        connection.sendall(json.dumps({"timeout_secs": timeout_secs}).encode() + b"\n")
        with connection.makefile("rb") as lines:
            for line in lines:
                fields = json.loads(line)
                yield Notice(fields["event"], fields["message"])


def _socket_at(path: Path, attach: Callable[[socket.socket, str], None]) -> socket.socket:
    """Returns a socket that `attach` has bound or connected to `path`, however long that is."""
    family = getattr(socket, "AF_UNIX", None)
    if family is None:
        raise FileNotFoundError("this system has no Unix sockets")
    unix_socket = socket.socket(family)
    try:
        if len(bytes(path)) <= _ADDRESS_SIZE_MAX:
            attach(unix_socket, str(path))
        else:
            with contextlib.chdir(path.parent):
                attach(unix_socket, path.name)
    except OSError:
        unix_socket.close()
        raise
    return unix_socket
