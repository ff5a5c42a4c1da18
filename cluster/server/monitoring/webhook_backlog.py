"""Reports the webhook deliveries that wait, and those for which there was no room."""

import asyncio
from collections.abc import Iterator

import structlog
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.machine import Applied

log = structlog.get_logger(__name__)

# Each kind of warning is logged at most once in this time.
LOG_SECS = 10.0
_REDRIVE = f"`taskq dead redrive --queue {WEBHOOK_QUEUE}`"


class WebhookBacklog:
    """Collects metrics about webhook deliveries, and logs overflows and discards.

    A delivery *overflows* if too many are already waiting for its receiver. A failed delivery is
    *discarded* if too many are already dead. A node counts both only while it is the leader, so the
    sum over all nodes is correct.
    """

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica
        self._overflows = _LoggedCount(
            "webhooks became dead letters without an attempt: too many are waiting for their"
            f" receiver. When it is back, send them with {_REDRIVE}"
        )
        self._discards = _LoggedCount(
            "failed webhooks were discarded: too many are dead letters already. Send those with"
            f" {_REDRIVE}, or delete them"
        )
        replica.subscribe(self._applied)

    def _applied(self, applied: Applied) -> None:
        """Takes over what the state machine counted while applying a log entry."""
        if not applied.ended:
            return  # no task has ended, so no webhook was created or has failed
        state = self._replica.machine.state
        flow = state.memory(Flow)
        if flow.overflow_count and self._replica.is_leader():
            self._overflows.add(flow.overflow_count, receiver=flow.overflow_receiver)
        if state.usage.discarded_count and self._replica.is_leader():
            self._discards.add(state.usage.discarded_count)
        flow.overflow_count = 0
        state.usage.discarded_count = 0

    def collect(self) -> Iterator[Metric]:
        """Yields both counts and, on the leader, the number of deliveries in each state."""
        help_text = (
            "Webhook deliveries that became dead letters because their receiver had too many."
        )
        yield CounterMetricFamily("tq_webhook_overflows", help_text, value=self._overflows.total)
        help_text = "Failed webhook deliveries that were cancelled because too many were dead."
        yield CounterMetricFamily("tq_webhook_discards", help_text, value=self._discards.total)
        replica = self._replica
        if not replica.is_leader() or replica.unavailable() is not None:
            return
        queue = replica.machine.state.queues.find(WEBHOOK_QUEUE)
        help_text = "Webhook deliveries by state. They are part of tq_tasks_by_state."
        family = GaugeMetricFamily("tq_webhook_deliveries", help_text, labels=["state"])
        for state in ("scheduled", "ready", "leased", "retrying", "dead"):
            family.add_metric([state], 0 if queue is None else getattr(queue.by_state, state))
        yield family


class _LoggedCount:
    """Counts events. The first is logged at once, and later ones are summed up."""

    def __init__(self, warning: str) -> None:
        self._warning = warning
        self.total = 0  # the events since the node started
        self._logged = 0  # the part of `total` that has been logged
        self._details: dict[str, str] = {}  # about the latest event
        self._is_log_scheduled = False  # whether a timer will call `_log`

    def add(self, count: int, **details: str) -> None:
        """Counts events. `details` become fields of the log line."""
        self.total += count
        self._details = details
        if not self._is_log_scheduled:
            self._log()

    def _log(self) -> None:
        """Logs the new events, and repeats every `LOG_SECS` until there are none."""
        count = self.total - self._logged
        self._is_log_scheduled = count > 0
        if count:
            log.warning(self._warning, count=count, **self._details, queue=WEBHOOK_QUEUE)
            self._logged = self.total
            asyncio.get_running_loop().call_later(LOG_SECS, self._log)
