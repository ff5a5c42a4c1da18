"""Tells of webhook deliveries that wait, and of those beyond a receiver's bound."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import structlog
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.flow.memory import Flow
from taskq.machine.machine import Applied

log = structlog.get_logger(__name__)

# At most one line in this time. Seconds.
LOG_SECS = 10.0


class WebhookBacklog:
    """A collector. Each node counts what overflowed while it led, so a sum over nodes is right."""

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica
        self._count = self._logged = 0
        self._receiver = ""
        self._is_quiet = False
        replica.subscribe(self._applied)

    def _applied(self, applied: Applied) -> None:
        if not applied.ended:
            return
        flow = self._replica.machine.state.memory(Flow)
        count, flow.overflow_count = flow.overflow_count, 0
        if count and self._replica.is_leader():
            self._count += count
            self._receiver = flow.overflow_receiver
            if not self._is_quiet:
                self._log()

    def _log(self) -> None:
        self._is_quiet = self._count > self._logged
        if not self._is_quiet:
            return
        log.warning(
            "webhooks became dead letters without an attempt: too many are waiting for their"
            " receiver. When it is back, send them with"
            f" `taskq dead redrive --queue {WEBHOOK_QUEUE}`",
            count=self._count - self._logged,
            receiver=self._receiver,
            queue=WEBHOOK_QUEUE,
        )
        self._logged = self._count
        asyncio.get_running_loop().call_later(LOG_SECS, self._log)

    def collect(self) -> Iterator[Metric]:
        """All families. Only the leader tells of the deliveries in the state."""
        about = "Webhook deliveries that became dead letters because their receiver had too many."
        yield CounterMetricFamily("tq_webhook_overflows", about, value=self._count)
        replica = self._replica
        if not replica.is_leader() or replica.unavailable() is not None:
            return
        queue = replica.machine.state.queues.find(WEBHOOK_QUEUE)
        about = "Webhook deliveries by state. They are part of tq_tasks_by_state."
        family = GaugeMetricFamily("tq_webhook_deliveries", about, labels=["state"])
        for state in ("scheduled", "ready", "leased", "retrying", "dead"):
            family.add_metric([state], 0 if queue is None else getattr(queue.by_state, state))
        yield family
