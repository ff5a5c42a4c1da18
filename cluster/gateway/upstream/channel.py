"""Defines the channel, which is the socket pair between a node and its gateway process.

First the node sends `GatewaySettings` as one line of JSON. After that only the gateway sends, in
records of a fixed size. There are two kinds of record:

- A new connection to the node. The record has a client's address and a socket's descriptor.
- A heartbeat. The record contains two counters for the node's metrics.

No other process has access to the channel, so the node trusts the addresses. The gateway exits when
the node closes its end.
"""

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

# The size of every record, in bytes. It fits an IPv6 address with its zone and a port.
RECORD_SIZE = 128
SETTINGS_SIZE_MAX = 1 << 20
# The text of a heartbeat record: two counters, separated by a space.
_BEAT = re.compile(r"([0-9]+) ([0-9]+)")
# How often the gateway's event loop sends a heartbeat.
BEAT_SECS = 1.0


class Bounds(BaseModel):
    """The configured limits that the gateway must respect.

    Each field is a copy of one of the node's settings.
    """

    model_config = ConfigDict(frozen=True)

    waiting_count_max: int = Api().max_waiting_calls
    waiting_per_key_max: int = Api().max_waiting_calls_per_key
    pacing_factor: int = Api().pacing_factor
    request_count_max: int = BrokerSettings().max_requests_in_flight
    connection_count_max: int = BrokerSettings().max_connections


class GatewaySettings(BaseModel):
    """The settings that the node sends to its gateway.

    They contain no API keys, because the node checks the keys. Three fields hold file descriptors
    that the gateway inherits:

    - `rest` and `grpc`: the listening sockets.
    - `login_secrets`: the file with the secrets that encrypt the web UI's cookies.
    """

    model_config = ConfigDict(frozen=True)

    node_id: str
    version: str
    api: Api
    monitoring: Monitoring
    auth_enabled: bool
    is_protected: bool  # whether the ports serve only loopback addresses
    rest: tuple[int, ...]
    login_secrets: int
    grpc: tuple[int, ...]
    webhooks: Webhooks = Webhooks()
    bounds: Bounds = Bounds()

    @field_serializer("webhooks")
    def _with_secrets(self, group: Webhooks) -> dict[str, Any]:
        """Serializes the webhook secrets unmasked, because the gateway signs requests with them."""
        secrets = {
            key: value.get_secret_value() for key, value in group if isinstance(value, SecretStr)
        }
        return group.model_dump(mode="json") | secrets


class ChannelClosed(Exception):
    """Raised when the process at the other end has closed the channel."""


class Received(NamedTuple):
    """A new connection. `caller` is the client's address, empty for the gateway itself."""

    caller: str
    connection: socket.socket


class Beat(NamedTuple):
    """A heartbeat, which shows that the gateway's event loop is running."""

    waiting_count: int  # long polls and streams that are open now
    refused_count: int  # long polls and streams that this process has refused at a limit


def hand_over(channel: socket.socket, caller: str) -> socket.socket:
    """Opens a connection to the node, and returns the gateway's end.

    `caller` is the address of the client that the connection is for. Raises OSError on failure.
    """
    gateway_end, node_end = socket.socketpair()
    with node_end:
        try:
            socket.send_fds(channel, [_record(caller)], [node_end.fileno()])
        except OSError:
            gateway_end.close()
            raise
    gateway_end.setblocking(False)
    return gateway_end


def send_beat(channel: socket.socket, beat: Beat) -> None:
    """Sends a heartbeat, or drops it if the channel is full or closed."""
    with suppress(OSError):
        channel.send(_record(" ".join(map(str, beat))))


def _record(text: str) -> bytes:
    return text.encode("utf-8", "replace")[:RECORD_SIZE].ljust(RECORD_SIZE, b"\0")


def take_record(channel: socket.socket) -> Received | Beat | None:
    """Returns the next record from a non-blocking channel, or None if none has arrived.

    Raises ChannelClosed if the gateway has exited.
    """
    try:
        data, descriptors, _, _ = socket.recv_fds(channel, RECORD_SIZE, 1)
    except BlockingIOError:
        return None
    except OSError as error:
        raise ChannelClosed(str(error)) from error
    if len(data) != RECORD_SIZE:
        for descriptor in descriptors:
            socket.close(descriptor)
        raise ChannelClosed("the gateway has exited")
    text = data.rstrip(b"\0").decode("utf-8", "replace")
    if not descriptors:
        # This is usually a heartbeat. But a new connection also arrives without its descriptor if
        # this process has too many open files. Such a record does not match, and is dropped.
        match = _BEAT.fullmatch(text)
        return Beat(*map(int, match.groups())) if match else None
    connection = socket.socket(fileno=descriptors[0])
    connection.setblocking(False)
    return Received(text, connection)


def read_settings(channel: socket.socket) -> str:
    """Returns the line of JSON that the node sends first.

    Raises ChannelClosed if the node exits before the line is complete.
    """
    data = b""
    while not data.endswith(b"\n") and len(data) < SETTINGS_SIZE_MAX:
        part = channel.recv(65_536)
        if not part:
            raise ChannelClosed("the node exited before it sent the gateway's settings")
        data += part
    return data.decode()


async def connect(
    channel: socket.socket, caller: str, protocol_factory: Callable[[], asyncio.BaseProtocol]
) -> object:
    """Opens an asyncio connection to the node for the client at the address `caller`.

    Raises OSError on failure.
    """
    loop = asyncio.get_running_loop()
    connection = hand_over(channel, caller)
    try:
        return await loop.create_unix_connection(protocol_factory, sock=connection)
    except BaseException:
        connection.close()
        raise
