"""Where a port of the node listens, by which settings, and why it cannot listen there."""

from __future__ import annotations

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
        """Why the node cannot listen there, with the setting to change."""
        host, port, port_key, host_key = self
        # This comes first: the numbers of a resolver's errors have other meanings.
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
        """The address that a client on this machine connects to."""
        host = "127.0.0.1" if self.host in ("0.0.0.0", "::", "") else self.host
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def place_of_clients(config: Config) -> Place:
    """The port for clients and workers."""
    return Place(config.broker.host, config.broker.port, "broker.port")


def place_of_raft(config: Config) -> Place:
    """The port for the other members."""
    return Place(config.broker.host, config.raft.port, "raft.port")


def place_of_monitoring(config: Config) -> Place:
    """The port for metrics and probes."""
    port, port_key = config.monitoring.prometheus_port, "monitoring.prometheus_port"
    if config.monitoring.host is None:
        return Place(config.broker.host, port, port_key)
    return Place(config.monitoring.host, port, port_key, "monitoring.host")


def place_of_rest(config: Config) -> Place:
    """Of the REST port."""
    return _place_of_gateway(config, config.api.rest_port, "api.rest_port")


def place_of_grpc(config: Config) -> Place:
    """Of the gRPC port."""
    return _place_of_gateway(config, config.api.grpc_port, "api.grpc_port")


def _place_of_gateway(config: Config, port: int, port_key: str) -> Place:
    if config.api.host is None:
        return Place(config.broker.host, port, port_key)
    return Place(config.api.host, port, port_key, "api.host")
