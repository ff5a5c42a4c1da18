"""The ports of the gateway, taken by the node when it starts.

Their sockets listen already, and the gateway inherits them. So a port that is in use is found at
once, and stays the node's while the gateway is started again.
"""

from __future__ import annotations

import importlib.util
import socket
from collections.abc import Sequence
from typing import NamedTuple

import structlog

from cluster.config import Config
from cluster.config.model import DEFAULT
from cluster.listening import listen, places_of
from cluster.place import Place, place_of_grpc, place_of_rest
from taskq.cli.install import install_command

log = structlog.get_logger(__name__)

BACKLOG = 1024
# What serves each protocol, beyond the rest of a node.
REST_MODULES = ("starlette", "uvicorn")
GRPC_MODULES = ("grpc", "grpc_health", "grpc_reflection")


class PortTaken(Exception):
    """A port that was set cannot be opened; the text names the setting."""


class GatewayPort(NamedTuple):
    """Sockets of one port, all with the same number. `address` is where clients of this machine
    reach it. None of it if the port is not served."""

    sockets: Sequence[socket.socket] = ()
    address: str = ""

    def close(self) -> None:
        """Gives the port back."""
        for one in self.sockets:
            one.close()


async def take_rest(config: Config) -> GatewayPort:
    """The port for REST."""
    if not config.api.enable_rest:
        return GatewayPort()
    return await _take("REST", REST_MODULES, config, place_of_rest(config))


async def take_grpc(config: Config) -> GatewayPort:
    """The port for gRPC."""
    if not config.api.enable_grpc:
        return GatewayPort()
    return await _take("gRPC", GRPC_MODULES, config, place_of_grpc(config))


async def _take(name: str, modules: Sequence[str], config: Config, place: Place) -> GatewayPort:
    """A port that is in use is left out with a warning if nobody has set it. Raises PortTaken."""
    missing = [one for one in modules if importlib.util.find_spec(one) is None]
    if missing:
        command = install_command("broker")
        log.warning(f"{name} is not served", missing=missing, command=command)
        return GatewayPort()
    try:
        sockets = listen(await places_of(place.host, place.port), place.port, BACKLOG)
    except OSError as error:
        why = place.obstacle(error)
        if config.source(place.port_key) != DEFAULT:
            raise PortTaken(why) from error
        log.warning(f"{name} is not served", why=why)
        return GatewayPort()
    return GatewayPort(sockets, place.reached_at(sockets[0].getsockname()[1]))
