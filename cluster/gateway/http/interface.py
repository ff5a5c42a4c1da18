"""The interface for everything that speaks HTTP: REST, and what else has routes."""

from __future__ import annotations

import socket

from cluster.gateway.http.admission import Admission
from cluster.gateway.http.application import Application
from cluster.gateway.http.port import HttpPort
from cluster.gateway.interface import Context
from cluster.gateway.keys import KeyCheck
from cluster.gateway.page.routes import page_routes
from cluster.gateway.rest.routes import rest_routes
from cluster.gateway.rest.streams import Streams

FINISH_SECS = 1.0


class HttpInterface:
    """See the module. A further set of routes is added in `__init__`."""

    def __init__(self, context: Context) -> None:
        settings = context.settings
        names = None if settings.auth_enabled else settings.api.host_names
        keys = KeyCheck(context.broker, auth_enabled=settings.auth_enabled)
        streams = Streams(keys, context.stopping)
        routes = [*rest_routes(context, streams), *page_routes(context, streams)]
        admission = Admission(names, settings.api.cors_origins)
        application = Application(routes, admission, settings.api, keys)
        listeners = [socket.socket(fileno=number) for number in settings.rest]
        self._files = context.files
        self._port = HttpPort(
            application,
            settings.api,
            listeners,
            context.certificates,
            lambda: context.broker.waiting_count,
        )

    async def start(self) -> None:
        """Serves from now on."""
        await self._port.start(self._files)

    async def stop(self) -> None:
        """Takes nothing new, and answers what is under way."""
        self._port.close()
        await self._port.finish(FINISH_SECS)
