"""The pair of sockets between a node and its gateway.

The node sends one line of JSON, what the gateway is to serve. Then the gateway sends records. Each
hands over one end of a new connection, and says for which client it is. A record without a
connection is a beat. Nobody else has this channel, so the node believes what it says. When one end
is closed, the other process ends too.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

# Room for an IPv6 address with its zone and a port. Every record has this size. Bytes.
RECORD_SIZE = 128
SETTINGS_SIZE_MAX = 1 << 20
_BEAT = re.compile(r"([0-9]+) ([0-9]+)")


class ChannelClosed(Exception):
    """The other process is gone."""


class Received(NamedTuple):
    """A new connection. `caller` is the client's address, empty for the gateway itself."""

    caller: str
    connection: socket.socket


class Beat(NamedTuple):
    """The gateway serves. With the calls that wait, and those that it has refused in all."""

    waiting_count: int
    refused_count: int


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


def send_beat(channel: socket.socket, beat: Beat) -> None:
    """Says that the gateway serves, unless the node does not read."""
    with suppress(OSError):
        channel.send(_record(" ".join(map(str, beat))))


def _record(text: str) -> bytes:
    return text.encode("utf-8", "replace")[:RECORD_SIZE].ljust(RECORD_SIZE, b"\0")


def take_record(channel: socket.socket) -> Received | Beat | None:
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
    text = data.rstrip(b"\0").decode("utf-8", "replace")
    if not descriptors:
        # It may also be a connection for which this process has no descriptor left.
        found = _BEAT.fullmatch(text)
        return Beat(*map(int, found.groups())) if found else None
    connection = socket.socket(fileno=descriptors[0])
    connection.setblocking(False)
    return Received(text, connection)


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
