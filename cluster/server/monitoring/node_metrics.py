"""Builds the Prometheus page /metrics, and collects the metrics about the node itself.

All values are read during the scrape, so metrics do not slow down requests. The metrics about tasks
and queues are in `state_metrics.py`.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Protocol

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from cluster.server.connections.tcp import BrokerServer
from cluster.server.monitoring.capacity_metrics import CapacityMetrics
from cluster.server.monitoring.http_port import Page
from cluster.server.monitoring.refusals import Refusals
from cluster.server.monitoring.state_metrics import TaskMetrics, cumulative
from cluster.server.monitoring.webhook_backlog import WebhookBacklog
from cluster.server.requests.counters import LATENCY_BOUNDS
from cluster.server.requests.replica import ReplicaPort
from taskq.membership.quorum import headcount, is_member, relied_on, voters
from taskq.registry import MESSAGES
from taskq.results import ClusterStatus, MemberRole

OK = "ok"
# The "message" label for frames that were not valid requests.
NO_MESSAGE = "none"


class Metrics:
    """Builds the page /metrics. `free_size()` returns the free bytes on the data folder's disk."""

    def __init__(
        self, replica: ReplicaPort, server: BrokerServer, free_size: Callable[[], int]
    ) -> None:
        # `auto_describe` would run each collector, and so read the state, during startup.
        self.registry = CollectorRegistry(auto_describe=False)
        self._tasks = TaskMetrics(replica)
        self.registry.register(NodeMetrics(replica, server, free_size))
        self.registry.register(MemberMetrics(replica.cluster_status))
        self.registry.register(self._tasks)
        self.registry.register(CapacityMetrics(replica))
        self.registry.register(WebhookBacklog(replica))
        refusals = Refusals(replica)
        server.dispatcher.full_queues.on_refusals = refusals.add
        self.registry.register(refusals)
        ProcessCollector(registry=self.registry)
        GCCollector(registry=self.registry)
        self._scrape_lock = asyncio.Lock()

    async def page(self) -> Page:
        """Returns the page in Prometheus's text format. Concurrent scrapes run one at a time."""
        async with self._scrape_lock:
            parts = [generate_latest(self.registry)]
            for part in self._tasks.queue_depths():
                parts.append(part)
                await asyncio.sleep(0)  # lets the event loop serve clients
        return 200, CONTENT_TYPE_LATEST, b"".join(parts)


class NodeMetrics:
    """Collects metrics about connections, requests, the Raft log and the disk."""

    def __init__(
        self, replica: ReplicaPort, server: BrokerServer, free_size: Callable[[], int]
    ) -> None:
        self._replica = replica
        self._server = server
        self._free_size = free_size

    def collect(self) -> Iterator[Metric]:
        """Yields the node's gauges, counters and latency histogram."""
        yield from self._gauges()
        yield from self._counts()
        yield self._requests()
        yield self._latency()

    def _gauges(self) -> Iterator[Metric]:
        replica = self._replica
        server = self._server
        waiting = server.waiting
        status = replica.cluster_status()
        disk_size, live_size = replica.state_sizes()
        rows = (
            ("tq_is_leader", "1 if this node is the leader.", int(replica.is_leader())),
            ("tq_raft_term", "Raft term.", replica.term),
            ("tq_applied_index", "Index of the last applied entry.", replica.applied_index),
            ("tq_commit_index", "Index of the last committed entry.", replica.commit_index),
            ("tq_feature_level", "The cluster's feature level.", replica.machine.level),
            (
                "tq_feature_level_possible",
                "Highest feature level that all members support; 0 if a member has not reported.",
                status.level_possible,
            ),
            ("tq_connections", "Open client connections.", len(server.sessions)),
            ("tq_parked_claims", "Claims waiting for a task.", waiting.claims.count),
            (
                "tq_parked_queries",
                "Queries waiting for a result.",
                waiting.queries.count,
            ),
            (
                "tq_held_requests",
                "Requests waiting for a leader.",
                server.forwarding.held_count,
            ),
            (
                "tq_forwarded_open",
                "Forwarded requests waiting for the leader's reply.",
                server.forwarding.under_way_count,
            ),
            (
                "tq_buffered_bytes",
                "Size of pending requests and unread replies.",
                server.sessions.total.size,
            ),
            (
                "tq_proposed_bytes",
                "Commands waiting to be appended to the log.",
                replica.in_flight_bytes(),
            ),
            ("tq_disk_free_bytes", "Free space for the data folder.", self._free_size()),
            ("tq_state_disk_bytes", "Size of the state on disk.", disk_size),
            ("tq_state_live_bytes", "Size of its live records, as last measured.", live_size),
            (
                "tq_growth_refused",
                "1 while free disk space is below the reserve.",
                int(replica.growth_refused() is not None),
            ),
        )
        for name, help_text, value in rows:
            yield GaugeMetricFamily(name, help_text, value=value)

        help_text = "Always 1; the labels describe the build that this node runs."
        build = GaugeMetricFamily("tq_build_info", help_text, labels=["version", "build"])
        for member in status.members:
            if member.node_id == status.node_id:
                build.add_metric([member.version, member.build], 1)
        yield build

    def _counts(self) -> Iterator[Metric]:
        counters = self._server.counters
        rows = (
            ("tq_received_bytes", "Bytes received from clients.", counters.bytes_in),
            ("tq_sent_bytes", "Bytes sent to clients.", counters.bytes_out),
            ("tq_connections_accepted", "Connections accepted.", counters.accepted),
            (
                "tq_connections_refused",
                "Connections refused because of max_connections.",
                counters.turned_away,
            ),
            ("tq_forwarded", "Requests forwarded to the leader.", counters.forwarded),
            (
                "tq_forwarded_lost",
                "Forwarded requests whose outcome was lost with a connection.",
                counters.forwarded_lost,
            ),
            (
                "tq_raft_entries_sent",
                "Log entries that this leader sent to other members in its term.",
                self._replica.entries_sent(),
            ),
            ("tq_pushes", "Messages sent without a request.", counters.pushed),
        )
        for name, help_text, value in rows:
            yield CounterMetricFamily(name, help_text, value=value)
        help_text = "Connections whose API key was missing, unknown or revoked."
        refused = CounterMetricFamily("tq_authentications_refused", help_text, labels=["reason"])
        for reason, count in sorted(counters.unauthenticated.items()):
            refused.add_metric([reason], count)
        yield refused
        help_text = "Connections that the node closed, by reason."
        dropped = CounterMetricFamily("tq_connections_dropped", help_text, labels=["reason"])
        for reason, count in sorted(counters.dropped.items()):
            dropped.add_metric([reason], count)
        yield dropped

    def _requests(self) -> Metric:
        counters = self._server.counters
        help_text = "Answered requests by message type; outcome is ok or the error code."
        family = CounterMetricFamily("tq_requests", help_text, labels=["message", "outcome"])
        for code, count in enumerate(counters.answered):
            if count:
                family.add_metric([MESSAGES[code].name, OK], count)
        for (code, error), count in sorted(counters.refused.items()):
            # Invalid requests are counted under the message code 0.
            message_name = MESSAGES[code].name if code else NO_MESSAGE
            family.add_metric([message_name, error], count)
        return family

    def _latency(self) -> Metric:
        counters = self._server.counters
        help_text = "Time from the arrival of a request to its reply, including waits for tasks."
        buckets = cumulative(LATENCY_BOUNDS, counters.latencies)
        return HistogramMetricFamily(
            "tq_request_duration_seconds",
            help_text,
            buckets=buckets,
            sum_value=counters.latency_sum,
        )


class MemberMetrics:
    """Collects metrics about the cluster's members. `status()` returns this node's view of them.

    Prometheus scrapes only running nodes, so only these metrics reveal a missing member.
    """

    def __init__(self, status: Callable[[], ClusterStatus]) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Yields the member counts. A non-member omits them, because its view may be outdated."""
        status = self._status()
        belongs = is_member(status)
        yield GaugeMetricFamily("tq_is_member", "1 if this node is a member.", value=int(belongs))
        if not belongs:
            return
        count = headcount(status.members)
        rows = (
            ("tq_members", "Members of the cluster, running or not.", count.members),
            ("tq_members_voting", "Members that this node reaches and that vote.", count.voting),
            ("tq_members_healthy", "Voting members that have no problem.", count.healthy),
            ("tq_members_spare", "How many more members may fail.", count.spare),
        )
        for name, help_text, value in rows:
            yield GaugeMetricFamily(name, help_text, value=value)
        if status.leader == status.node_id:
            help_text = "1 if the member votes and has no problem, as the leader sees it."
            health = GaugeMetricFamily("tq_member_healthy", help_text, labels=["member"])
            for member in voters(status.members):
                health.add_metric([member.node_id], int(relied_on(member)))
            yield health
            yield _lags(status)


def _lags(status: ClusterStatus) -> Metric:
    help_text = "Age of the oldest committed entry that the member has not applied."
    family = GaugeMetricFamily("tq_member_behind_seconds", help_text, labels=["member"])
    for member in voters(status.members):
        if member.behind_ms is not None and member.role != MemberRole.UNREACHABLE:
            family.add_metric([member.node_id], member.behind_ms / 1000)
    return family


class _CertifiedPort(Protocol):
    """The part of `PortCertificates` that is read here."""

    def expiries(self) -> Mapping[str, datetime]:
        """Returns the expiry time of each certificate, keyed by the name of its setting."""


class CertificateMetrics:
    """Collects the expiry times of the node's TLS certificates."""

    def __init__(self, ports: Sequence[_CertifiedPort]) -> None:
        self._ports = ports

    def collect(self) -> Iterator[Metric]:
        """Yields one metric, with a sample for each certificate file."""
        help_text = "Expiry time of the certificate in a setting, in seconds since 1970."
        family = GaugeMetricFamily("tq_certificate_expiry_seconds", help_text, labels=["setting"])
        for port in self._ports:
            for setting, expiry in port.expiries().items():
                family.add_metric([setting], expiry.timestamp())
        yield family


class _WatchedGateway(Protocol):
    """The status of the gateway, which serves REST and gRPC (see `cluster/gateway/process.py`)."""

    waiting_count: int  # the calls that are waiting now
    refused_count: int  # the calls that were refused because too many were waiting already

    @property
    def is_wanted(self) -> bool:
        """Whether the node runs a gateway."""

    @property
    def restarts(self) -> Mapping[str, int]:
        """The number of the gateway's restarts, by reason."""

    def trouble(self) -> str:
        """Returns why the gateway is not serving, or "" if it is serving."""


class GatewayMetrics:
    """Collects metrics about this node's gateway process."""

    def __init__(self, gateway: _WatchedGateway) -> None:
        self._gateway = gateway

    def collect(self) -> Iterator[Metric]:
        """Yields the gateway's metrics, or nothing if the node has no gateway."""
        gateway = self._gateway
        if not gateway.is_wanted:
            return
        help_text = "1 while the gateway responds; 0 while it is starting, frozen or has exited."
        yield GaugeMetricFamily("tq_gateway_up", help_text, value=not gateway.trouble())
        help_text = "Restarts of the gateway by reason."
        restarts = CounterMetricFamily("tq_gateway_restarts", help_text, labels=["reason"])
        for reason, count in gateway.restarts.items():
            restarts.add_metric([reason], count)
        yield restarts
        help_text = "REST and gRPC calls that are waiting, streams included."
        yield GaugeMetricFamily("tq_gateway_waiting_calls", help_text, value=gateway.waiting_count)
        help_text = "Waiting calls that were refused at a limit."
        name = "tq_gateway_waiting_calls_refused"
        yield CounterMetricFamily(name, help_text, value=gateway.refused_count)
