"""The page /metrics for Prometheus, and the metrics that every node has of itself.

All values are read at the time of the scrape, so metrics cost requests nothing. Those of the
replicated state are in `state_metrics.py`.
"""

from __future__ import annotations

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
from cluster.server.monitoring.cap_refusals import CapRefusals
from cluster.server.monitoring.http_port import Page
from cluster.server.monitoring.state_metrics import TaskMetrics, WebhookBacklog, cumulative
from cluster.server.requests.counters import LATENCY_BOUNDS
from cluster.server.requests.replica import ReplicaPort
from taskq.membership.quorum import headcount, is_member, relied_on, voters
from taskq.registry import MESSAGES
from taskq.results import ClusterStatus

OK = "ok"
# For frames that were no valid request.
NO_MESSAGE = "none"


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
        self.registry.register(CapRefusals(replica))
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


class NodeMetrics:
    """Connections, requests, the log and the disk. `free_size()` is in bytes."""

    def __init__(
        self, replica: ReplicaPort, server: BrokerServer, free_size: Callable[[], int]
    ) -> None:
        self._replica = replica
        self._server = server
        self._free_size = free_size

    def collect(self) -> Iterator[Metric]:
        """All families."""
        yield from self._gauges()
        yield from self._counts()
        yield self._requests()
        yield self._latency()

    def _gauges(self) -> Iterator[Metric]:
        replica, server = self._replica, self._server
        waiting, status = server.waiting, replica.cluster_status()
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
            ("tq_state_live_bytes", "Size of its live records; 0 until measured.", live_size),
            (
                "tq_growth_refused",
                "1 while free disk space is below the reserve.",
                int(replica.growth_refused() is not None),
            ),
        )
        for name, about, value in rows:
            yield GaugeMetricFamily(name, about, value=value)

        own = [one for one in status.members if one.node_id == status.node_id]
        about = "Always 1; the labels describe the build that this node runs."
        build = GaugeMetricFamily("tq_build_info", about, labels=["version", "build"])
        for member in own:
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
        for name, about, value in rows:
            yield CounterMetricFamily(name, about, value=value)
        about = "Connections whose API key was missing, unknown or revoked."
        kept_out = CounterMetricFamily("tq_authentications_refused", about, labels=["reason"])
        for reason, count in sorted(counters.unauthenticated.items()):
            kept_out.add_metric([reason], count)
        yield kept_out
        about = "Connections that the node closed, by reason."
        dropped = CounterMetricFamily("tq_connections_dropped", about, labels=["reason"])
        for reason, count in sorted(counters.dropped.items()):
            dropped.add_metric([reason], count)
        yield dropped

    def _requests(self) -> Metric:
        counters = self._server.counters
        about = "Answered requests by message type; outcome is ok or the error code."
        family = CounterMetricFamily("tq_requests", about, labels=["message", "outcome"])
        for code, count in enumerate(counters.answered):
            if count:
                family.add_metric([MESSAGES[code].name, OK], count)
        for (code, error), count in sorted(counters.refused.items()):
            family.add_metric([MESSAGES[code].name if code else NO_MESSAGE, error], count)
        return family

    def _latency(self) -> Metric:
        counters = self._server.counters
        about = "Time from the arrival of a request to its reply, including waits for tasks."
        buckets = cumulative(LATENCY_BOUNDS, counters.latencies)
        return HistogramMetricFamily(
            "tq_request_duration_seconds", about, buckets=buckets, sum_value=counters.latency_sum
        )


class MemberMetrics:
    """Counts the members. `status()` returns the cluster as this node knows it.

    Prometheus sees only the nodes that run, so a member whose node is gone shows here alone.
    """

    def __init__(self, status: Callable[[], ClusterStatus]) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """All families. A node that is not a member counts nothing: its list may be out of date."""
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
        for name, about, value in rows:
            yield GaugeMetricFamily(name, about, value=value)
        if status.leader == status.node_id:
            about = "1 if the member votes and has no problem, as the leader sees it."
            each = GaugeMetricFamily("tq_member_healthy", about, labels=["member"])
            for member in voters(status.members):
                each.add_metric([member.node_id], int(relied_on(member)))
            yield each


class _CertifiedPort(Protocol):
    """The part of `PortCertificates` that is read here."""

    def expiries(self) -> Mapping[str, datetime]:
        """Setting -> when its certificate expires."""


class CertificateMetrics:
    """When the certificates of the node's ports expire."""

    def __init__(self, ports: Sequence[_CertifiedPort]) -> None:
        self._ports = ports

    def collect(self) -> Iterator[Metric]:
        """One family, with a sample for each file."""
        about = "Expiry time of the certificate in a setting, in seconds since 1970."
        family = GaugeMetricFamily("tq_certificate_expiry_seconds", about, labels=["setting"])
        for port in self._ports:
            for setting, end in port.expiries().items():
                family.add_metric([setting], end.timestamp())
        yield family


class _WatchedGateway(Protocol):
    """What the node knows of its gateway (`cluster/gateway/process.py`)."""

    waiting_count: int
    refused_count: int

    @property
    def is_wanted(self) -> bool:
        """Whether the node runs a gateway."""

    @property
    def restarts(self) -> Mapping[str, int]:
        """How often it was started again, by reason."""

    def trouble(self) -> str:
        """Why it does not serve; empty if it does."""


class GatewayMetrics:
    """The state of this node's gateway. A node that has none reports nothing."""

    def __init__(self, gateway: _WatchedGateway) -> None:
        self._gateway = gateway

    def collect(self) -> Iterator[Metric]:
        """All families."""
        gateway = self._gateway
        if not gateway.is_wanted:
            return
        about = "1 while the gateway responds; 0 while it is starting, frozen or has exited."
        yield GaugeMetricFamily("tq_gateway_up", about, value=not gateway.trouble())
        about = "Restarts of the gateway by reason."
        restarts = CounterMetricFamily("tq_gateway_restarts", about, labels=["reason"])
        for reason, count in gateway.restarts.items():
            restarts.add_metric([reason], count)
        yield restarts
        about = "REST and gRPC calls that are waiting, streams included."
        yield GaugeMetricFamily("tq_gateway_waiting_calls", about, value=gateway.waiting_count)
        about = "Waiting calls that were refused at a limit."
        name = "tq_gateway_waiting_calls_refused"
        yield CounterMetricFamily(name, about, value=gateway.refused_count)
