"""The pair of sockets between a node and its gateway.

The node sends one line of JSON, what the gateway is to serve. Then the gateway sends records. Each
hands over one end of a new connection, and says for which client it is. Nobody else has this
channel, so the node believes what it says. When one end is closed, the other process ends too.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import NamedTuple

# Room for an IPv6 address with its zone and a port. Every record has this size. Bytes.
RECORD_SIZE = 128
# The only record without a connection.
READY = "ready"
SETTINGS_SIZE_MAX = 1 << 20


class ChannelClosed(Exception):
    """The other process is gone."""


class Received(NamedTuple):
    """A record. `caller` is the client's address, empty for the gateway itself. `connection` is
    None if the gateway says that it is ready."""

    caller: str
    connection: socket.socket | None


def hand_over(channel: socket.socket, caller: str) -> socket.socket:
    """Opens a connection to the node for the client at `caller`; our end of it. Raises OSError."""
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            socket.send_fds(channel, [_record(caller)], [theirs.fileno()])
        except OSError:
            ours.close()
            raise
    ours.setblocking(False)
    return ours


def tell_ready(channel: socket.socket) -> None:
    """Says that the gateway serves. Raises OSError."""
    channel.sendall(_record(READY))


def _record(text: str) -> bytes:
    return text.encode("utf-8", "replace")[:RECORD_SIZE].ljust(RECORD_SIZE, b"\0")


def take_record(channel: socket.socket) -> Received | None:
    """The next record of a channel that does not block; None if there is none yet.

    Raises ChannelClosed."""
    try:
        data, descriptors, _, _ = socket.recv_fds(channel, RECORD_SIZE, 1)
    except BlockingIOError:
        return None
    except OSError as error:
        raise ChannelClosed(str(error)) from error
    if len(data) != RECORD_SIZE:
        for one in descriptors:
            socket.close(one)
        raise ChannelClosed("the gateway has exited")
    connection = socket.socket(fileno=descriptors[0]) if descriptors else None
    if connection is not None:
        connection.setblocking(False)
    return Received(data.rstrip(b"\0").decode("utf-8", "replace"), connection)


def read_settings(channel: socket.socket) -> str:
    """The line with which the node begins. Raises ChannelClosed."""
    data = b""
    while not data.endswith(b"\n") and len(data) < SETTINGS_SIZE_MAX:
        part = channel.recv(65_536)
        if not part:
            raise ChannelClosed("the node exited before it sent the gateway's settings")
        data += part
    return data.decode()


async def connect(
    channel: socket.socket, caller: str, make: Callable[[], asyncio.BaseProtocol]
) -> object:
    """Connects the protocol that `make` makes to the node. Raises OSError."""
    loop = asyncio.get_running_loop()
    connection = hand_over(channel, caller)
    try:
        return await loop.create_unix_connection(make, sock=connection)
    except BaseException:
        connection.close()
        raise
