"""Metrics of this node's gateway. A node that has none yields nothing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric


class Watched(Protocol):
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
    """A collector."""

    def __init__(self, gateway: Watched) -> None:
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
