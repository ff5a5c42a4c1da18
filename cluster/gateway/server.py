"""The process of the gateway: from what the node says it is to serve, until the node ends it."""

from __future__ import annotations

import asyncio
import gc
import json
import signal
import socket
import sys
from contextlib import suppress

import structlog

from cluster.certificates.errors import CertificatesRefused
from cluster.gateway.broker import Broker
from cluster.gateway.channel import Beat, read_settings, send_beat
from cluster.gateway.http.interface import HttpInterface
from cluster.gateway.http.port import certificates_of
from cluster.gateway.interface import Context, Interface
from cluster.gateway.settings import GatewaySettings
from cluster.gateway.watchdog import BEAT_SECS
from cluster.logging import set_up_logging
from cluster.process import bound_memory, loop_factory
from cluster.watched_files import WatchedFiles
from taskq.client.runtime.parent import KILL, end_with_parent

log = structlog.get_logger(__name__)

# A full collection walks the objects of every waiting call, and all clients wait meanwhile. So it
# is rare, and the young objects, among which the garbage is, are collected in small portions.
GC_THRESHOLDS = (700, 10, 100)


def main(channel: int, parent_pid: int) -> None:
    """`channel`: the descriptor of this end of the channel to the node, which is process
    `parent_pid`."""
    end_with_parent(parent_pid, KILL)
    bound_memory()
    # Whoever stops the node may send the signal to all of its processes. The node ends this one.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    node = socket.socket(fileno=channel)
    settings = GatewaySettings.model_validate(json.loads(read_settings(node)))
    node.setblocking(False)
    set_up_logging(settings.monitoring, node_id=settings.node_id)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_serve(settings, node))


async def _serve(settings: GatewaySettings, node: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    loop.add_reader(node, stopping.set)  # the node sends no more: it stops, or is gone
    broker = Broker(node, auth_enabled=settings.auth_enabled, bounds=settings.bounds)
    files = WatchedFiles(loop)
    try:
        certificates = certificates_of(settings.api)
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
    await asyncio.sleep(0)  # transports close their sockets in the next round


def _interfaces(context: Context) -> list[Interface]:
    """Everything that the gateway runs, in the order of starting."""
    interfaces: list[Interface] = []
    if context.settings.rest:
        interfaces.append(HttpInterface(context))
    if context.settings.grpc:
        # It takes memory and time to load, and may not be installed.
        from cluster.gateway.grpc.interface import GrpcInterface

        interfaces.append(GrpcInterface(context))
    if context.settings.webhooks.allowed_hosts:
        from cluster.gateway.webhooks.dispatcher import WebhookDispatcher

        interfaces.append(WebhookDispatcher(context))
    return interfaces


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
