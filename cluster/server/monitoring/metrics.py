"""The monitoring port: /metrics for Prometheus, and the probes.

All values are read at the time of the scrape, so metrics cost requests nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from cluster.server.connections.tcp import BrokerServer
from cluster.server.monitoring.health import Health
from cluster.server.monitoring.http_port import Page, PageMaker, probe
from cluster.server.monitoring.member_metrics import MemberMetrics
from cluster.server.monitoring.node_metrics import NodeMetrics
from cluster.server.monitoring.task_metrics import TaskMetrics
from cluster.server.monitoring.webhook_backlog import WebhookBacklog
from cluster.server.requests.replica import ReplicaPort


class Metrics:
    """Makes /metrics. `free_size()`: free bytes on the disk of the data folder."""

    def __init__(
        self, replica: ReplicaPort, server: BrokerServer, free_size: Callable[[], int]
    ) -> None:
        # Without descriptions: making them would read the state at the start.
        self.registry = CollectorRegistry(auto_describe=False)
        self._tasks = TaskMetrics(replica)
        self.registry.register(NodeMetrics(replica, server, free_size))
        self.registry.register(MemberMetrics(replica.cluster_status))
        self.registry.register(self._tasks)
        self.registry.register(WebhookBacklog(replica))
        ProcessCollector(registry=self.registry)
        GCCollector(registry=self.registry)
        self._turn = asyncio.Lock()

    async def page(self) -> Page:
        """The text for Prometheus. Requests for it are answered one after the other."""
        async with self._turn:
            parts = [generate_latest(self.registry)]
            for part in self._tasks.queue_depths():
                parts.append(part)
                await asyncio.sleep(0)  # lets requests have their turn
        return 200, CONTENT_TYPE_LATEST, b"".join(parts)


def probes(health: Health) -> dict[str, PageMaker]:
    """The pages for probes. They are there from the start, before there are metrics."""
    return {
        "/livez": probe(health.live),
        "/readyz": probe(health.ready),
        "/readyz?exclude=disk": probe(health.ready_but_for_disk),
        "/sparez": probe(health.spare),
        "/startupz": probe(health.started_up),
        "/gatewayz": probe(health.gateway_ready),
    }
