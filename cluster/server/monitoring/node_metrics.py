"""Metrics that every node has of itself, read at the time of the scrape."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from cluster.server.connections.tcp import BrokerServer
from cluster.server.requests.counters import LATENCY_BOUNDS
from cluster.server.requests.replica import ReplicaPort
from taskq.registry import MESSAGES

OK = "ok"
# For frames that were no valid request.
NO_MESSAGE = "none"


class NodeMetrics:
    """A collector. `free_size()` is the free space on the disk of the data folder, in bytes."""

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


def cumulative(bounds: tuple[float, ...], counts: list[int]) -> list[tuple[str, float]]:
    """Buckets as Prometheus wants them: (upper bound, count of all values up to it)."""
    buckets: list[tuple[str, float]] = []
    total = 0
    for bound, count in zip(bounds, counts, strict=False):
        total += count
        buckets.append((repr(float(bound)), total))
    buckets.append(("+Inf", total + counts[len(bounds)]))
    return buckets
