"""Reads the data for `taskq top`, and computes rates from consecutive samples.

If the cluster has no leader, the data comes from the connected node and may be stale. This keeps
`taskq top` useful during an outage.
"""

from collections import deque
from dataclasses import dataclass, field
from heapq import nsmallest
from typing import Any

from taskq.cli.command import sentence
from taskq.cli.members.survey import ask
from taskq.client import Client
from taskq.client.views import QueueStatus, WorkerStatus, queue_status, worker_status
from taskq.commands import ExplainQueues, GetStats, ListQueues, ListWorkers
from taskq.errors import TaskqError
from taskq.limits import EXPLAIN_COUNT_MAX, LIST_LIMIT_MAX
from taskq.results import ClusterStatus, Stats

# Maps each displayed rate to the counters in `Stats.totals` that are summed for it.
RATES: dict[str, tuple[str, ...]] = {
    "submitted": ("submitted",),
    "claimed": ("claimed",),
    "completed": ("completed",),
    "failed": ("failed",),
    "leases_lost": ("lease_expiries", "worker_deaths"),
}
# The number of past values that are kept for each rate's sparkline.
CURVE_COUNT = 40


@dataclass(frozen=True)
class Sample:
    """The state of the cluster at one moment. Fields that could not be read are None or empty."""

    at: float  # The monotonic time of the sample, in seconds.
    status: ClusterStatus | None = None
    stats: Stats | None = None
    queues: list[QueueStatus] = field(default_factory=list)
    workers: list[WorkerStatus] = field(default_factory=list)
    # The error message if a request failed.
    trouble: str = ""
    # Why each queue's next task is waiting, as a `WaitCode` by queue name.
    reasons: dict[str, str] = field(default_factory=dict)


def take_sample(client: Client, at: float) -> Sample:
    """Queries the cluster. A TaskqError is not raised, but recorded in the sample's `trouble`."""
    status: ClusterStatus | None = None
    try:
        status = ask(client)
        stale = not status.leader
        stats: Stats = client.call(GetStats(stale=stale))
        views = _read_all_pages(client, ListQueues(limit=LIST_LIMIT_MAX, stale=stale))
        queues = [queue_status(view) for view in views]
        workers = _read_all_pages(client, ListWorkers(limit=LIST_LIMIT_MAX, stale=stale))
        reasons = _reasons(client, queues, stale=stale)
    except TaskqError as error:
        return Sample(at, status, trouble=sentence(error))
    return Sample(
        at=at,
        status=status,
        stats=stats,
        queues=queues,
        workers=[worker_status(view) for view in workers],
        reasons=reasons,
    )


def depth(queue: QueueStatus) -> int:
    """Returns the number of tasks in a queue that wait for a worker or for their due time."""
    # `scheduled` also counts suspended workflows, which are not part of the backlog.
    return queue.ready + queue.scheduled - queue.suspended + queue.retrying


def urgency(queue: QueueStatus) -> tuple[float, int, int, str]:
    """Returns a sort key that puts queues with the longest wait first, then the fullest queues."""
    minutes_behind = (queue.oldest_ready or 0) // 60
    return -minutes_behind, -depth(queue), -queue.leased, queue.name


def _reasons(client: Client, queues: list[QueueStatus], *, stale: bool) -> dict[str, str]:
    """Returns why the next task is waiting, for each of the most urgent queues."""
    waiting = (queue for queue in queues if queue.ready or queue.scheduled)
    names = [queue.name for queue in nsmallest(EXPLAIN_COUNT_MAX, waiting, key=urgency)]
    if not names:
        return {}
    causes = client.call(ExplainQueues(names, stale=stale)).causes
    return {name: cause.code for name, cause in zip(names, causes, strict=True)}


def _read_all_pages(client: Client, command: ListQueues | ListWorkers) -> list[Any]:
    records: list[Any] = []
    while True:
        page, after = client.call(command)
        records += page
        if after is None:
            return records
        command = command._replace(after=after)


class Rates:
    """Computes events per second from the counters of consecutive samples.

    `now` contains the latest value of each rate, and `curves` contains its recent history.
    """

    def __init__(self) -> None:
        self.now: dict[str, float] = {}
        self.curves: dict[str, deque[float]] = {name: deque(maxlen=CURVE_COUNT) for name in RATES}
        # The time and the counters of the last usable sample.
        self._previous: tuple[float, dict[str, int]] | None = None

    def add(self, sample: Sample) -> None:
        """Adds the next sample."""
        if sample.stats is None:
            return  # The sample failed. The next rates will span the time since the last good one.
        if not sample.stats.totals:
            return  # An API key that is restricted to some queues gets no totals.
        totals = sample.stats.totals
        counts = {}
        for name, counters in RATES.items():
            counts[name] = sum(totals.get(counter, 0) for counter in counters)
        previous = self._previous
        self._previous = (sample.at, counts)
        if previous is None:
            return
        previous_time, previous_counts = previous
        secs = sample.at - previous_time
        if secs <= 0:
            return
        for name, count in counts.items():
            # A counter can appear to decrease if this sample came from a stale node.
            self.now[name] = max(0, count - previous_counts[name]) / secs
            self.curves[name].append(self.now[name])
