"""Collects metrics that show how close each queue is to refusing submits.

Only the leader reports them. The number of time series is bounded, so only the fullest queues and
the task names with the largest dead letters have one.
"""

from collections.abc import Iterator
from heapq import nlargest
from operator import itemgetter

from prometheus_client.core import GaugeMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.live.state import State
from taskq.machine.rules import legacy
from taskq.machine.rules.capacity import backlog_of

QUEUE_COUNT_SHOWN = 200
NAME_COUNT_SHOWN = 100
# The number of task names with dead letters that a scrape reads. This takes a few milliseconds.
_NAME_COUNT_READ = 5_000
# The label for the sum of all queues, to which the limits apply at feature level 6.
ALL_QUEUES_LABEL = "*"


class CapacityMetrics:
    """A Prometheus collector. It yields nothing on a follower."""

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica

    def collect(self) -> Iterator[Metric]:
        """Yields the used capacity by queue, and the size of dead letters by task name."""
        replica = self._replica
        if not replica.is_leader() or replica.unavailable() is not None:
            return
        state = replica.machine.state
        dead_sizes = state.usage.dead_sizes(_NAME_COUNT_READ)

        if state.usage.is_complete:
            ratios = _ratios_of_queues(state, dead_sizes)
        else:
            ratios = {ALL_QUEUES_LABEL: _ratio_of_cluster(state)}
        help_text = "The used fraction of the limit that a queue is closest to. At 1, it refuses."
        used = GaugeMetricFamily("tq_queue_capacity_used_ratio", help_text, labels=["queue"])
        for queue, ratio in nlargest(QUEUE_COUNT_SHOWN, ratios.items(), key=itemgetter(1)):
            used.add_metric([queue], ratio)
        yield used

        help_text = "Size of the dead letters of a task name, with their steps and output."
        dead = GaugeMetricFamily("tq_task_name_dead_bytes", help_text, labels=["queue", "name"])
        for queue, name, size in nlargest(NAME_COUNT_SHOWN, dead_sizes, key=itemgetter(2)):
            dead.add_metric([queue, name], size)
        yield dead


def _ratios_of_queues(state: State, dead_sizes: list[tuple[str, str, int]]) -> dict[str, float]:
    """Returns each queue's used capacity, for its task name with the largest dead letters."""
    settings = state.settings
    largest_dead: dict[str, int] = {}
    for name, _, size in dead_sizes:
        largest_dead[name] = max(size, largest_dead.get(name, 0))
    ratios = {}
    for name, queue in state.queues.by_name.items():
        depth, waiting_size = backlog_of(state, queue)
        ratios[name] = max(
            depth / settings.queue_depth_threshold,
            queue.delayed / settings.delayed_count_max,
            (waiting_size + largest_dead.get(name, 0)) / settings.queue_bytes_threshold,
        )
    ratios.pop(WEBHOOK_QUEUE, None)  # Deliveries have other limits, and are never refused.
    return ratios


def _ratio_of_cluster(state: State) -> float:
    settings = state.settings
    counters = state.counters
    waiting_count, waiting_size = legacy.cluster_backlog(state)
    return max(
        (waiting_count - legacy.waiting_deliveries(state)) / settings.queue_depth_threshold,
        counters.delayed / settings.delayed_count_max,
        max(waiting_size, counters.delayed_size) / settings.queue_bytes_threshold,
    )
