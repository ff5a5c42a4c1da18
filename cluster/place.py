"""Finds the host and port on which each of a node's servers listens.

A `Place` also remembers which settings chose the host and the port. If listening fails, the error
can then tell the operator which setting to change.
"""

import errno
import socket
from typing import NamedTuple

from cluster.config import Config


class Place(NamedTuple):
    """A host and a port, and the names of their settings."""

    host: str
    port: int
    port_key: str
    host_key: str = "broker.host"

    def obstacle(self, error: OSError) -> str:
        """Returns a message that explains why listening failed, and names the setting to change."""
        host, port, port_key, host_key = self
        # Check for resolver errors first, because their `errno` values have other meanings.
        if isinstance(error, socket.gaierror):
            return f"cannot resolve {host} ({error.strerror}): change {host_key}"
        if error.errno == errno.EADDRINUSE:
            return f"port {port} on {host} is in use by another program: change {port_key}"
        if error.errno == errno.EACCES:
            return f"port {port} on {host} is reserved for the system: change {port_key}"
        if error.errno == errno.EADDRNOTAVAIL:
            return f"{host} is not an address of this machine: change {host_key}"
        reason = error.strerror or error
        return f"cannot listen on {host} port {port}: {reason} ({host_key}, {port_key})"

    def reached_at(self, port: int) -> str:
        """Returns the address for clients on this machine, given the port that was bound."""
        host = "127.0.0.1" if self.host in ("0.0.0.0", "::", "") else self.host
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def place_of_clients(config: Config) -> Place:
    """Returns where the node listens for clients and workers."""
    return Place(config.broker.host, config.broker.port, "broker.port")


def place_of_raft(config: Config) -> Place:
    """Returns where the node listens for the other members of its cluster."""
    return Place(config.broker.host, config.raft.port, "raft.port")


def place_of_monitoring(config: Config) -> Place:
    """Returns where the node serves metrics and health probes."""
    port = config.monitoring.prometheus_port
    port_key = "monitoring.prometheus_port"
    if config.monitoring.host is None:
        return Place(config.broker.host, port, port_key)
    return Place(config.monitoring.host, port, port_key, "monitoring.host")


def place_of_rest(config: Config) -> Place:
    """Returns where the REST API listens."""
    return _place_of_gateway(config, config.api.rest_port, "api.rest_port")


def place_of_grpc(config: Config) -> Place:
    """Returns where the gRPC API listens."""
    return _place_of_gateway(config, config.api.grpc_port, "api.grpc_port")


def _place_of_gateway(config: Config, port: int, port_key: str) -> Place:
    if config.api.host is None:
        return Place(config.broker.host, port, port_key)
    return Place(config.api.host, port, port_key, "api.host")
