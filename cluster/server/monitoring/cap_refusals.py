"""Reports submits that were refused because of a cap, in the log and as a metric."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping

import structlog
from prometheus_client.core import CounterMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.machine.machine import Applied

log = structlog.get_logger("cluster.server.monitoring.cap_refusals")

# The first refusal is logged at once. Later ones are summed up, and logged this often.
LOG_SECS = 60.0
# At most this many queues get their own log line each time. The rest share one line.
LOGGED_QUEUE_COUNT_MAX = 10


class CapRefusals:
    """A Prometheus collector for refused submits.

    A node counts refusals only while it is the leader, so the sum over all nodes is correct.
    """

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica
        self._totals: Counter[str] = Counter()  # refused tasks by queue, since the node started
        self._unlogged: Counter[str] = Counter()  # the part of `_totals` that is not logged yet
        self._is_log_scheduled = False  # whether a timer will call `_log`
        replica.subscribe(self._applied)

    def _applied(self, _applied: Applied) -> None:
        """Takes over the refusals that the state machine counted while applying an entry."""
        refused = self._replica.machine.state.queues.cap_refusals
        if not refused:
            return
        if self._replica.is_leader():
            self.add(refused)
        refused.clear()

    def add(self, refused: Mapping[str, int]) -> None:
        """Counts refused tasks, given by queue."""
        self._totals.update(refused)
        self._unlogged.update(refused)
        if not self._is_log_scheduled:
            self._log()

    def _log(self) -> None:
        """Logs the new refusals, and repeats every `LOG_SECS` until there are none."""
        self._is_log_scheduled = bool(self._unlogged)
        if not self._unlogged:
            return
        for queue, count in self._unlogged.most_common(LOGGED_QUEUE_COUNT_MAX):
            log.warning(
                "submits were refused at the cap of a queue or of one of its lanes. Add workers, or"
                " raise the cap with `taskq queues create NAME --max-waiting COUNT`",
                queue=queue,
                count=count,
            )
            del self._unlogged[queue]
        if self._unlogged:
            log.warning(
                "submits were refused at the caps of further queues",
                queues=len(self._unlogged),
                count=self._unlogged.total(),
            )
        self._unlogged.clear()
        self._forget_deleted_queues()
        asyncio.get_running_loop().call_later(LOG_SECS, self._log)

    def _forget_deleted_queues(self) -> None:
        """Drops the counts of deleted queues, so that the number of time series stays bounded."""
        if self._replica.unavailable() is None:  # the state can be read
            for name in self._totals.keys() - self._replica.machine.state.queues.by_name.keys():
                del self._totals[name]

    def collect(self) -> Iterator[Metric]:
        """Yields the metric.

        A capped queue without refusals reports 0. Prometheus needs that earlier sample to see the
        first refusal as an increase.
        """
        counts = dict(self._totals)
        if self._replica.unavailable() is None:
            for queue in self._replica.machine.state.queues.by_name.values():
                if queue.max_waiting or queue.lane_max_waiting:
                    counts.setdefault(queue.name, 0)
        help_text = (
            "Tasks that the cap of a queue or of one of its lanes has refused, at each attempt."
        )
        family = CounterMetricFamily("tq_queue_cap_refusals", help_text, labels=["queue"])
        for name, count in sorted(counts.items()):
            family.add_metric([name], count)
        yield family
