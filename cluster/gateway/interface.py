"""The protocol that each interface of the gateway implements, and the context that it gets."""

from __future__ import annotations

import asyncio
from typing import NamedTuple, Protocol

from cluster.certificates.port_certificates import PortCertificates
from cluster.gateway.broker import Broker
from cluster.gateway.settings import GatewaySettings
from cluster.watched_files import WatchedFiles


class Context(NamedTuple):
    """Shared by all interfaces. `certificates` is None without TLS. `files` reports changed files.
    `stopping` is set when the node stops: long requests must end then."""

    settings: GatewaySettings
    broker: Broker
    certificates: PortCertificates | None
    files: WatchedFiles
    stopping: asyncio.Event


class Interface(Protocol):
    """Something that serves clients or works by itself, from `start` to `stop`."""

    async def start(self) -> None:
        """Serves from now on."""

    async def stop(self) -> None:
        """Takes nothing new, and answers what is under way. There are two seconds for it."""
