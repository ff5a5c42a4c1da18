"""The pair of sockets between a node and its gateway, and what is sent over it.

First the node sends `GatewaySettings` as one line of JSON. After that only the gateway sends, in
records of a fixed size. A record either hands over one end of a new connection, with the address of
the client that it is for, or is a beat. No other process has this channel, so the node trusts these
addresses. When one end is closed, the other process ends too.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from pydantic import BaseModel, ConfigDict, SecretStr, field_serializer

from cluster.config.groups import Api, Monitoring
from cluster.config.groups import Broker as BrokerSettings
from cluster.config.webhooks import Webhooks

# Room for an IPv6 address with its zone and a port. Every record has this size. Bytes.
RECORD_SIZE = 128
SETTINGS_SIZE_MAX = 1 << 20
_BEAT = re.compile(r"([0-9]+) ([0-9]+)")
# How often the gateway's event loop sends a beat.
BEAT_SECS = 1.0


class Bounds(BaseModel):
    """How many calls may wait, and what the node allows: requests on a connection, connections."""

    model_config = ConfigDict(frozen=True)

    waiting_count_max: int = Api().max_waiting_calls
    waiting_per_key_max: int = Api().max_waiting_calls_per_key
    pacing_factor: int = Api().pacing_factor
    request_count_max: int = BrokerSettings().max_requests_in_flight
    connection_count_max: int = BrokerSettings().max_connections


class GatewaySettings(BaseModel):
    """The settings that concern the gateway. They contain no API keys: the node checks those.

    `rest`, `grpc`: descriptors of the sockets that listen, which the process has inherited.
    `login_secrets`: the descriptor of the file with the secrets that seal the page's cookies.
    """

    model_config = ConfigDict(frozen=True)

    node_id: str
    version: str
    api: Api
    monitoring: Monitoring
    auth_enabled: bool
    rest: tuple[int, ...]
    login_secrets: int
    grpc: tuple[int, ...]
    webhooks: Webhooks = Webhooks()
    bounds: Bounds = Bounds()

    @field_serializer("webhooks")
    def _with_secrets(self, group: Webhooks) -> dict[str, Any]:
        """The gateway signs with them. By default pydantic would send stars."""
        secrets = {key: one.get_secret_value() for key, one in group if isinstance(one, SecretStr)}
        return group.model_dump(mode="json") | secrets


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
