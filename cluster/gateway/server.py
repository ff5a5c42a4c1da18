"""The entry point of the gateway process, which serves REST, gRPC, the web UI and webhooks.

The node starts this module as a child process (see `process.py`). The two processes share a socket
pair, called the channel. The gateway reads its settings from the channel, and runs until the node
closes the channel.
"""

import gc

from cluster.lean_imports import import_structlog_without_rich

if __name__ == "__main__":
    gc.disable()  # imports make many objects and little garbage
    import_structlog_without_rich()
    # All messages must be registered before other modules build their tables from them.
    import taskq.messages  # noqa: F401

import asyncio
import json
import signal
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

import structlog

from cluster.certificates.errors import CertificatesRefused
from cluster.config.groups import Api
from cluster.gateway.http.admission import OriginCheck
from cluster.gateway.http.application import Application
from cluster.gateway.http.port import HttpInterface
from cluster.gateway.page.routes import page_routes
from cluster.gateway.rest.routes import rest_routes
from cluster.gateway.rest.streams import Streams
from cluster.gateway.upstream.broker import Broker
from cluster.gateway.upstream.channel import (
    BEAT_SECS,
    Beat,
    GatewaySettings,
    read_settings,
    send_beat,
)
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.keys import KeyCheck
from cluster.logging import set_up_logging
from cluster.process import bound_memory, loop_factory
from cluster.watched_files import WatchedFiles
from taskq.client.runtime.parent import KILL, end_with_parent

if TYPE_CHECKING:
    from cluster.certificates.port_certificates import PortCertificates

log = structlog.get_logger(__name__)

# A full garbage collection visits the objects of every open call, and blocks all clients. These
# thresholds make full collections rare. Most garbage is young, and is collected in small portions.
GC_THRESHOLDS = (700, 10, 100)


class Interface(Protocol):
    """A service that the gateway runs, such as the HTTP port or the delivery of webhooks."""

    async def start(self) -> None:
        """Starts the service."""

    async def stop(self) -> None:
        """Stops accepting work, and finishes the work in progress within two seconds."""


def main(channel: int, parent_pid: int) -> None:
    """Runs the gateway until the node stops.

    `channel` is the file descriptor of the gateway's end of the channel. `parent_pid` is the node's
    process id.
    """
    end_with_parent(parent_pid, KILL)
    bound_memory()
    # A service manager may signal all processes of the node at once. Ignore these signals, because
    # the node stops its gateway itself.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    node = socket.socket(fileno=channel)
    settings = GatewaySettings.model_validate(json.loads(read_settings(node)))
    node.setblocking(False)
    set_up_logging(settings.monitoring, node_id=settings.node_id)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_serve(settings, node))


async def _serve(settings: GatewaySettings, node: socket.socket) -> None:
    """Starts the interfaces, sends heartbeats until the node stops, and then shuts down."""
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    # The node sends nothing after the settings. So the channel becomes readable only when the node
    # closes it.
    loop.add_reader(node, stopping.set)
    broker = Broker(node, auth_enabled=settings.auth_enabled, bounds=settings.bounds)
    files = WatchedFiles(loop)
    try:
        certificates = _certificates_of(settings.api)
    except CertificatesRefused as error:
        log.error("the gateway cannot use the certificates", why=str(error))
        return
    context = Context(settings, broker, certificates, files, stopping)
    interfaces = _interfaces(context)
    for interface in interfaces:
        await interface.start()
    files.start()
    gc.freeze()  # full collections then skip all that was imported
    gc.set_threshold(*GC_THRESHOLDS)
    while not stopping.is_set():
        send_beat(node, Beat(broker.waiting_count, broker.refused_count))
        with suppress(TimeoutError):
            await asyncio.wait_for(stopping.wait(), BEAT_SECS)
    loop.remove_reader(node)
    files.stop()
    await asyncio.gather(*(interface.stop() for interface in interfaces))
    broker.stop()
    await asyncio.sleep(0)  # transports close their sockets in the loop's next iteration


def _interfaces(context: Context) -> list[Interface]:
    """Returns the enabled interfaces, in the order in which they start."""
    interfaces: list[Interface] = []
    if context.settings.rest:
        interfaces.append(_http_interface(context))
    if context.settings.grpc:
        # Import gRPC only when needed. It is large and slow to load, and may not be installed.
        from cluster.gateway.grpc.interface import GrpcInterface

        interfaces.append(GrpcInterface(context))
    if context.settings.webhooks.allowed_hosts:
        from cluster.gateway.webhooks.dispatcher import WebhookDispatcher

        interfaces.append(WebhookDispatcher(context))
    return interfaces


def _http_interface(context: Context) -> HttpInterface:
    """Builds the HTTP port, with the routes of the REST API and the web UI."""
    settings = context.settings
    keys = KeyCheck(context.broker, auth_enabled=settings.auth_enabled)
    streams = Streams(keys, context.stopping)
    routes = [*rest_routes(context, streams), *page_routes(context, streams)]
    # The Host header is restricted only if no API keys are required. None allows any host.
    host_names = None if settings.auth_enabled else settings.api.host_names
    origins = OriginCheck(host_names, settings.api.cors_origins)
    application = Application(
        routes, origins, settings.api, keys, is_protected=settings.is_protected
    )
    return HttpInterface(context, application)


def _certificates_of(api: Api) -> PortCertificates | None:
    """Loads the certificates of the gateway's ports.

    Returns None if TLS is off. Raises CertificatesRefused if the files are unusable.
    """
    if not (api.enable_tls and api.cert_file and api.key_file):
        return None
    # Imported only with TLS, because the parser of certificates is large.
    from cluster.certificates.port_certificates import PortCertificates, PortFiles

    files = PortFiles("api", api.cert_file, api.key_file, api.client_ca_file, "client_ca_file")
    return PortCertificates(files, dials=False)


if __name__ == "__main__":
    gc.freeze()
    gc.enable()
    main(*map(int, sys.argv[1:]))
