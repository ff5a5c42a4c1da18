"""Reports the submits for which a queue had no room, in the log and as a metric."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping

import structlog
from prometheus_client.core import CounterMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.machine.live.queue import Refused, add_refused
from taskq.machine.machine import Applied

log = structlog.get_logger(__name__)

# The first refusal is logged at once. Later ones are summed up, and logged this often.
LOG_SECS = 60.0
# At most this many queues get their own log line each time. The rest share one line.
LOGGED_QUEUE_COUNT_MAX = 10


class Refusals:
    """A Prometheus collector for refused submits.

    A node counts refusals only while it is the leader, so the sum over all nodes is correct.
    """

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica
        self._totals: Counter[str] = Counter()  # refused tasks by queue, since the node started
        self._unlogged: dict[str, Refused] = {}  # the part of `_totals` that is not logged yet
        self._is_log_scheduled = False  # whether a timer will call `_log`
        replica.subscribe(self._applied)

    def _applied(self, _applied: Applied) -> None:
        """Takes over the refusals that the state machine counted while applying an entry."""
        refused = self._replica.machine.state.queues.refused
        if not refused:
            return
        if self._replica.is_leader():
            self.add(refused)
        refused.clear()

    def add(self, by_queue: Mapping[str, Refused]) -> None:
        """Counts refused tasks."""
        for queue, refused in by_queue.items():
            self._totals[queue] += refused.task_count
            add_refused(self._unlogged, queue, refused)
        if not self._is_log_scheduled:
            self._log()

    def _log(self) -> None:
        """Logs the new refusals, and repeats every `LOG_SECS` until there are none."""
        self._is_log_scheduled = bool(self._unlogged)
        if not self._unlogged:
            return
        counts = Counter({queue: refused.task_count for queue, refused in self._unlogged.items()})
        for queue, count in counts.most_common(LOGGED_QUEUE_COUNT_MAX):
            log.warning(
                "submits were refused for lack of room. Add workers, redrive or delete dead"
                " letters, or raise the limit that the reason names",
                queue=queue,
                count=count,
                reason=self._unlogged[queue].reason,
            )
            del counts[queue]
        if counts:
            log.warning(
                "submits to further queues were refused for lack of room",
                queues=len(counts),
                count=counts.total(),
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
        first refusal as an increase. Other queues appear only after a refusal, because every node
        would otherwise export a series for every queue.
        """
        counts = dict(self._totals)
        if self._replica.unavailable() is None:
            for queue in self._replica.machine.state.queues.by_name.values():
                if queue.max_waiting or queue.lane_max_waiting:
                    counts.setdefault(queue.name, 0)
        help_text = "Tasks for which a queue or one of its lanes had no room, at each attempt."
        family = CounterMetricFamily("tq_queue_cap_refusals", help_text, labels=["queue"])
        for name, count in sorted(counts.items()):
            family.add_metric([name], count)
        yield family
