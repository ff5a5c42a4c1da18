"""One sample of a cluster, and the rates per second between two samples.

Without a leader the connected node answers from its own state (`stale`), so that the view also
works when something is wrong.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from heapq import nsmallest
from typing import Any

from taskq.cli.command import sentence
from taskq.cli.members.survey import ask
from taskq.client import Client
from taskq.client.views import QueueStatus, WorkerStatus, queue_status, worker_status
from taskq.commands import ExplainQueues, GetStats, ListQueues, ListWorkers
from taskq.errors import InvalidRequest, TaskqError
from taskq.limits import EXPLAIN_COUNT_MAX, LIST_LIMIT_MAX
from taskq.results import ClusterStatus, Stats

# Rates that are shown, each the sum of these totals of `Stats`.
RATES: dict[str, tuple[str, ...]] = {
    "submitted": ("submitted",),
    "claimed": ("claimed",),
    "completed": ("completed",),
    "failed": ("failed",),
    "leases_lost": ("lease_expiries", "worker_deaths"),
}
# How many values a curve keeps.
CURVE_COUNT = 40


@dataclass(frozen=True)
class Sample:
    """The cluster at `at` (seconds of a monotonic clock). If not everything could be read,
    `trouble` is a sentence about the error, and the missing fields are None or empty."""

    at: float
    status: ClusterStatus | None = None
    stats: Stats | None = None
    queues: list[QueueStatus] = field(default_factory=list)
    workers: list[WorkerStatus] = field(default_factory=list)
    trouble: str = ""
    reasons: dict[str, str] = field(default_factory=dict)  # queue -> `WaitCode` of its next task


def take_sample(client: Client, at: float) -> Sample:
    """Reads everything. Never raises TaskqError: an error goes into `trouble`."""
    status: ClusterStatus | None = None
    try:
        status = ask(client)
        stale = not status.leader
        stats: Stats = client.call(GetStats(stale=stale))
        views = _all(client, ListQueues(limit=LIST_LIMIT_MAX, stale=stale))
        queues = [queue_status(view) for view in views]
        workers = _all(client, ListWorkers(limit=LIST_LIMIT_MAX, stale=stale))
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
    """The number of tasks in a queue that wait for a worker or for their time."""
    return queue.ready + queue.scheduled - queue.suspended + queue.retrying


def urgency(queue: QueueStatus) -> tuple[Any, ...]:
    """Sorts queues by the whole minutes that they are behind, and then by their depth."""
    return -((queue.oldest_ready or 0) // 60), -depth(queue), -queue.leased, queue.name


def _reasons(client: Client, queues: list[QueueStatus], *, stale: bool) -> dict[str, str]:
    """Why the next tasks of the most urgent queues wait: as many as a screen could show."""
    waiting = (queue for queue in queues if queue.ready or queue.scheduled)
    names = [queue.name for queue in nsmallest(EXPLAIN_COUNT_MAX, waiting, key=urgency)]
    if not names:
        return {}
    try:
        causes = client.call(ExplainQueues(names, stale=stale)).causes
    except InvalidRequest:  # a node of an older version cannot tell
        return {}
    return {name: cause.code for name, cause in zip(names, causes, strict=True)}


def _all(client: Client, command: Any) -> list[Any]:
    records: list[Any] = []
    while True:
        page, after = client.call(command)
        records += page
        if after is None:
            return records
        command = command._replace(after=after)


class Rates:
    """Counts per second between the last two samples with counts, and the values before them."""

    def __init__(self) -> None:
        self.now: dict[str, float] = {}
        self.curves: dict[str, deque[float]] = {name: deque(maxlen=CURVE_COUNT) for name in RATES}
        self._before: tuple[float, dict[str, int]] | None = None

    def add(self, sample: Sample) -> None:
        """Adds the next sample."""
        if sample.stats is None:
            return  # the next rates are means over the gap
        if not sample.stats.totals:
            return  # a key for some queues gets no totals: the rates are unknown, not 0
        totals = sample.stats.totals
        counts = {name: sum(totals.get(one, 0) for one in parts) for name, parts in RATES.items()}
        before, self._before = self._before, (sample.at, counts)
        if before is None or sample.at <= before[0]:
            return
        secs = sample.at - before[0]
        for name, count in counts.items():
            # Never below 0: a stale answer may be older than the last one.
            self.now[name] = max(0, count - before[1][name]) / secs
            self.curves[name].append(self.now[name])
