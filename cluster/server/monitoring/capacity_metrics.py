"""Collects metrics that show how close each queue is to refusing submits.

Only the leader reports them. The number of time series is bounded, so only the fullest queues and
the task names with the largest dead letters have one.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import nlargest
from operator import itemgetter

from prometheus_client.core import GaugeMetricFamily, Metric

from cluster.server.requests.replica import ReplicaPort
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.live.state import State
from taskq.machine.live.usage import Failed
from taskq.machine.rules import legacy
from taskq.machine.rules.capacity import backlog_of

QUEUE_COUNT_SHOWN = 200
NAME_COUNT_SHOWN = 100
# The number of task names with failed tasks that a scrape reads. This takes a few milliseconds.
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
        failing = state.usage.list_failed(_NAME_COUNT_READ)

        if state.usage.is_complete:
            ratios = _ratios_of_queues(state, failing)
        else:
            ratios = {ALL_QUEUES_LABEL: _ratio_of_cluster(state)}
        help_text = "The used fraction of the limit that a queue is closest to. At 1, it refuses."
        used = GaugeMetricFamily("tq_queue_capacity_used_ratio", help_text, labels=["queue"])
        for queue, ratio in nlargest(QUEUE_COUNT_SHOWN, ratios.items(), key=itemgetter(1)):
            used.add_metric([queue], ratio)
        yield used

        help_text = "Size of the dead letters of a task name, with their steps and output."
        dead = GaugeMetricFamily("tq_task_name_dead_bytes", help_text, labels=["queue", "name"])
        largest = nlargest(NAME_COUNT_SHOWN, failing, key=lambda entry: entry[2].dead_size)
        for queue, name, failed in largest:
            if failed.dead_size:
                dead.add_metric([queue, name], failed.dead_size)
        yield dead


def _ratios_of_queues(state: State, failing: list[tuple[str, str, Failed]]) -> dict[str, float]:
    """Returns each queue's used capacity, for the task name that is closest to a refusal."""
    settings = state.settings
    own_counts: Counter[str] = Counter()  # the highest of any task name, by queue
    own_sizes: Counter[str] = Counter()
    for name, _, failed in failing:
        own_counts[name] = max(own_counts[name], failed.retrying_count)
        own_sizes[name] = max(own_sizes[name], failed.dead_size + failed.retrying_size)
    ratios = {}
    for name, queue in state.queues.by_name.items():
        depth, waiting_size = backlog_of(state, queue)
        ratios[name] = max(
            (depth + own_counts[name]) / settings.queue_depth_threshold,
            queue.delayed / settings.delayed_count_max,
            (waiting_size + own_sizes[name]) / settings.queue_bytes_threshold,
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
