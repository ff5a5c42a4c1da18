"""Defines the objects that the gateway passes to its HTTP, gRPC and webhook interfaces."""

import asyncio
from typing import TYPE_CHECKING, NamedTuple

from cluster.gateway.upstream.broker import Broker
from cluster.gateway.upstream.channel import GatewaySettings
from cluster.watched_files import WatchedFiles

if TYPE_CHECKING:
    from cluster.certificates.port_certificates import PortCertificates


class Context(NamedTuple):
    """The settings and services that all interfaces of one gateway share."""

    settings: GatewaySettings
    broker: Broker  # sends commands to the node
    certificates: PortCertificates | None  # None if TLS is off
    files: WatchedFiles  # reports changes to files, such as certificates
    stopping: asyncio.Event  # set when the node stops; long requests must then end
