"""What each interface of the gateway is given when it is made."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from cluster.certificates.port_certificates import PortCertificates
from cluster.gateway.upstream.broker import Broker
from cluster.gateway.upstream.channel import GatewaySettings
from cluster.watched_files import WatchedFiles


class Context(NamedTuple):
    """Shared by all interfaces. `certificates` is None without TLS. `files` reports changed files.
    `stopping` is set when the node stops: long requests must end then."""

    settings: GatewaySettings
    broker: Broker
    certificates: PortCertificates | None
    files: WatchedFiles
    stopping: asyncio.Event
