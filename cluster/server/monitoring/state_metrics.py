"""Collects Prometheus metrics about tasks, queues, workers and the rest of the replicated state.

Only the leader reports these metrics, so the sum over all nodes is correct. The values survive
restarts and changes of leader.

The number of time series is bounded. Schedules and lanes (the tenants of a queue) have no
individual series, because there may be 100,000 of them. Among task names and rate or concurrency
limits, only the busiest have individual series.
"""

from collections.abc import Callable, Iterator
from heapq import nlargest
from math import inf

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from cluster.server.monitoring.demand import startable_tasks
from cluster.server.requests.replica import ReplicaPort
from taskq.commands import GetStats, ListQueues
from taskq.limits import DURATION_BUCKETS_MS, QUEUE_COUNT_MAX, RULE_COUNT_MAX
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.machine import Machine
from taskq.machine.maps.memory import Maps
from taskq.machine.reads.activity import aged
from taskq.machine.schedules.memory import Schedules
from taskq.machine.settings import UNLIMITED
from taskq.machine.store.task import OPEN
from taskq.messages.flow import LimitView, ListBlocks, ListLimits
from taskq.results import QueueView, Stats, TaskState, WaitCode

# These keys of `Stats.totals` become labels of `tq_tasks`. Each other key gets its own metric.
_OUTCOMES = (
    "submitted",
    "completed",
    "failed",
    "retried",
    "dead",
    "cancelled",
    "expired",
    "released",
)
# A lease counts as overdue this long after its deadline. A short delay in expiring it is normal.
OVERDUE_MS = 15_000
# The number of queues that `queue_depths` formats at a time. This takes a few milliseconds.
QUEUES_PER_PAGE = 200

_BOUNDS = tuple(bound / 1000 for bound in DURATION_BUCKETS_MS)
_DEPTH = "tq_broker_queue_depth"
_OLDEST = "tq_queue_oldest_ready_seconds"
_DEMAND = "tq_queue_demand"


class TaskMetrics:
    """Collects the metrics of the replicated state. It yields nothing on a follower."""

    def __init__(self, replica: ReplicaPort) -> None:
        self._replica = replica

    def collect(self) -> Iterator[Metric]:
        """Yields all metrics except the per-queue ones, which come from `queue_depths`."""
        replica = self._replica
        if not replica.is_leader() or replica.unavailable() is not None:
            return
        stats: Stats = replica.machine.ask(GetStats())
        yield from _tasks(stats)
        yield from self._sizes(stats)
        yield from _flow_metrics(replica.machine, replica.wall_ms())
        yield from _name_metrics(replica.machine)
        yield from _step_metrics(replica.machine, stats)
        yield from _output_metrics(replica.machine)
        help_text = "Run time of completed tasks."
        buckets = cumulative(_BOUNDS, stats.durations)
        seconds = stats.duration_sum_ms / 1000
        name = "tq_task_processing_duration_seconds"
        yield HistogramMetricFamily(name, help_text, buckets=buckets, sum_value=seconds)

    def _sizes(self, stats: Stats) -> Iterator[Metric]:
        settings = self._replica.machine.settings
        counters = self._replica.machine.state.counters
        dead_size_max = inf if settings.dead_size_max == UNLIMITED else settings.dead_size_max
        rows = (
            ("tq_workers_connected", "Live workers.", stats.workers),
            ("tq_queues", "Queues.", stats.queues),
            ("tq_queues_limit", "Maximum number of queues.", QUEUE_COUNT_MAX),
            (
                "tq_queues_lasting",
                "Queues that are not replaced by new ones when the maximum is reached.",
                self._replica.machine.lasting_queue_count(),
            ),
            ("tq_tasks_pending_limit", "queue_depth_threshold.", settings.queue_depth_threshold),
            ("tq_tasks_delayed", "Pending tasks that were scheduled far ahead.", counters.delayed),
            ("tq_tasks_delayed_limit", "delayed_max.", settings.delayed_count_max),
            ("tq_delayed_bytes", "Their part of tq_waiting_bytes.", counters.delayed_size),
            ("tq_waiting_bytes", "Size of waiting tasks.", stats.waiting_size),
            ("tq_waiting_bytes_limit", "queue_bytes_threshold.", settings.queue_bytes_threshold),
            ("tq_finished_bytes", "Size of finished tasks and their results.", stats.finished_size),
            ("tq_dead_letter_bytes", "Size of dead letters.", stats.dead_size),
            ("tq_dead_letter_bytes_limit", "dead_letter_max_bytes.", dead_size_max),
            (
                "tq_overage_leases",
                "Leases that are more than 15 s overdue. Must be 0.",
                self._overdue_lease_count(),
            ),
            ("tq_cluster_time_seconds", "Cluster time in the log.", stats.elapsed_ms / 1000),
        )
        for name, help_text, value in rows:
            yield GaugeMetricFamily(name, help_text, value=value)

    def _overdue_lease_count(self) -> int:
        """Returns the number of leases that are more than `OVERDUE_MS` past their deadline."""
        machine = self._replica.machine
        until_ms = self._replica.cluster_time_ms() - OVERDUE_MS
        next_deadline_ms, _ = machine.next_due()
        if next_deadline_ms >= until_ms:
            return 0  # nothing is that late, so there is no need to look at every lease
        return machine.overdue_leases(until_ms)

    def queue_depths(self) -> Iterator[bytes]:
        """Yields the per-queue metrics as pieces of text.

        This method formats the text itself, because `prometheus_client` would take 5 µs per line,
        and there may be 10,000 queues. Queue names never contain characters that need escaping.

        The lines of one metric must stay together. So the depths are yielded page by page, while
        the ages and demands are collected and yielded at the end.
        """
        replica = self._replica
        if not replica.is_leader() or replica.unavailable() is not None:
            return
        head = f"# HELP {_DEPTH} Ready tasks by queue and tier.\n# TYPE {_DEPTH} gauge\n"
        help_text = "How long the oldest ready task of a queue has been ready."
        ages = [f"# HELP {_OLDEST} {help_text}\n# TYPE {_OLDEST} gauge\n"]
        help_text = "Tasks of a queue that are running, or that could start on a free worker."
        demands = [f"# HELP {_DEMAND} {help_text}\n# TYPE {_DEMAND} gauge\n"]
        after: bytes | None = None
        while True:
            page = replica.machine.ask(ListQueues(after, QUEUES_PER_PAGE))
            demands += [_demand(replica.machine, queue) for queue in page.queues]
            yield (head + "".join(map(_depth, page.queues))).encode()
            # The machine's clock stops at its last log entry, so add the time since to each age.
            since_last_entry_ms = replica.wall_ms() - replica.machine.wall_ms
            ages += map(_oldest, aged(page, since_last_entry_ms).queues)
            head = ""  # only the first page has the HELP and TYPE lines
            after = page.after
            if after is None or replica.unavailable() is not None:
                break
        yield "".join(ages + demands).encode()


def _tasks(stats: Stats) -> Iterator[Metric]:
    states = stats.states
    help_text = "Tasks by outcome; a retried task is counted under several."
    total = CounterMetricFamily("tq_tasks", help_text, labels=["outcome"])
    for outcome in _OUTCOMES:
        total.add_metric([outcome], stats.totals[outcome])
    yield total
    # A suspended workflow (one that waits for a result) has the state "scheduled".
    pending = states["ready"] + states["scheduled"] + states["retrying"] - stats.suspended
    help_text = "Tasks that are ready, scheduled or retrying, without suspended workflows."
    yield GaugeMetricFamily("tq_tasks_pending", help_text, value=pending)
    help_text = "Leased tasks."
    yield GaugeMetricFamily("tq_tasks_in_progress", help_text, value=states["leased"])
    by_state = GaugeMetricFamily("tq_tasks_by_state", "Tasks by state.", labels=["state"])
    for state, count in states.items():
        by_state.add_metric([state], count)
    yield by_state
    for name, count in stats.totals.items():
        if name not in _OUTCOMES and name not in _STEP_TOTALS:
            help_text = f"Total count of {name.replace('_', ' ')}."
            yield CounterMetricFamily(f"tq_{name}", help_text, value=count)


def _oldest(queue: QueueView) -> str:
    return f'{_OLDEST}{{queue="{queue.name}"}} {(queue.oldest_ready_ms or 0) / 1000}\n'


def _demand(machine: Machine, queue: QueueView) -> str:
    start = f'{_DEMAND}{{queue="{queue.name}",state='
    startable = startable_tasks(machine.state, queue.name)
    return f'{start}"running"}} {queue.leased}\n{start}"startable"}} {startable}\n'


def _depth(queue: QueueView) -> str:
    start = f'{_DEPTH}{{queue="{queue.name}",tier='
    return (
        f'{start}"high"}} {queue.ready_high}\n'
        f'{start}"normal"}} {queue.ready_normal}\n'
        f'{start}"low"}} {queue.ready_low}\n'
    )


# The number of limits that get individual series. The limits with the most tasks are chosen.
LIMIT_COUNT_SHOWN = 200

# The metrics of each limit, as (name suffix, help text, function that returns the value).
_OF_LIMIT: tuple[tuple[str, str, Callable[[LimitView], int]], ...] = (
    (
        "held_tasks",
        "Ready tasks that the limit holds back.",
        lambda limit: limit.waiting if limit.holding else 0,
    ),
    ("running", "Running tasks that count against the limit.", lambda limit: limit.running),
    (
        "concurrency",
        "Maximum number of concurrent tasks; 0 means unlimited.",
        lambda limit: limit.concurrency,
    ),
    ("started", "Runs that started in the limit's last period.", lambda limit: limit.started),
    ("rate", "Maximum number of starts per period; 0 means unlimited.", lambda limit: limit.rate),
    (
        "closed",
        "1 while the limit is closed.",
        lambda limit: limit.holding == WaitCode.LIMIT_CLOSED,
    ),
)


def _flow_metrics(machine: Machine, wall_ms: int) -> Iterator[Metric]:
    """Yields the metrics of schedules, limits, lanes, blocks and maps at the time `wall_ms`."""
    state = machine.state
    figures = state.memory(Schedules).figures(wall_ms)
    blocks = machine.ask(ListBlocks(limit=RULE_COUNT_MAX)).blocks
    blocked = sum(block.waiting for block in blocks)
    late_secs = figures.late_ms_max / 1000
    rows = (
        ("tq_schedules", "Schedules.", figures.schedules),
        ("tq_schedules_paused", "Schedules that are paused.", figures.paused),
        ("tq_schedules_late", "Schedules whose next run is overdue.", figures.late),
        ("tq_schedule_late_seconds", "Delay of the most overdue schedule.", late_secs),
        ("tq_lanes", "Lanes that have tasks.", len(state.memory(Flow).lane_names)),
        ("tq_blocks", "Active blocks on task names and lanes.", len(blocks)),
        ("tq_blocked_tasks", "Ready tasks that are blocked, counted once per block.", blocked),
        ("tq_map_bytes", "Size of all maps.", state.memory(Maps).size),
    )
    for name, help_text, value in rows:
        yield GaugeMetricFamily(name, help_text, value=value)
    help_text = "Due times of schedules by outcome."
    due = CounterMetricFamily("tq_schedule_due_times", help_text, labels=["outcome"])
    due.add_metric(["submitted"], figures.runs)
    due.add_metric(["skipped"], figures.skipped)
    due.add_metric(["missed"], figures.missed)
    yield due
    yield from _limits(machine.ask(ListLimits(limit=RULE_COUNT_MAX)).limits)


def _limits(limits: list[LimitView]) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "tq_limits", "Number of rate and concurrency limits.", value=len(limits)
    )
    busiest = nlargest(LIMIT_COUNT_SHOWN, limits, key=lambda limit: limit.waiting + limit.running)
    for name, help_text, value_of in _OF_LIMIT:
        family = GaugeMetricFamily(f"tq_limit_{name}", help_text, labels=["limit"])
        for limit in busiest:
            family.add_metric([limit.name], value_of(limit))
        yield family


# The number of (queue, task name) pairs that get individual series, 8 per pair. The pairs with the
# most tasks are chosen.
NAME_COUNT_SHOWN = 100

_STATES = (
    TaskState.SCHEDULED,
    TaskState.READY,
    TaskState.LEASED,
    TaskState.RETRYING,
    TaskState.DEAD,
)
_LABELS = ("queue", "name")


def _name_metrics(machine: Machine) -> Iterator[Metric]:
    """Yields the metrics per task name."""
    names = machine.state.names
    if names is None:
        return  # the state of a new or old cluster has not been raised to the floor yet
    rows = [row for of_queue in names.rows.values() for row in of_queue.values()]
    help_text = "Task names that are counted, once for each queue."
    yield GaugeMetricFamily("tq_task_names", help_text, value=len(rows))
    help_text = "Tasks that are not counted by name, because there are too many names."
    # `rests` holds the overflow rows, which count the tasks whose name has no row of its own.
    unlisted = sum(row.task_count for row in names.rests.values())
    yield GaugeMetricFamily("tq_task_names_unlisted_tasks", help_text, value=unlisted)
    help_text = "Tasks of a name by state."
    tasks = GaugeMetricFamily("tq_task_name_tasks", help_text, labels=[*_LABELS, "state"])
    help_text = "Runs of a name by outcome."
    runs = CounterMetricFamily("tq_task_name_runs", help_text, labels=[*_LABELS, "outcome"])
    help_text = "Sum of the run times of a name's completed runs."
    seconds = CounterMetricFamily("tq_task_name_run_seconds", help_text, labels=_LABELS)
    for row in nlargest(NAME_COUNT_SHOWN, rows, key=lambda row: row.task_count):
        labels = [row.queue, row.name or ""]
        for state in _STATES:
            tasks.add_metric([*labels, state.name.lower()], row.states[state])
        completed_count = sum(row.durations)  # `durations` has a count per histogram bucket
        runs.add_metric([*labels, "completed"], completed_count)
        runs.add_metric([*labels, "failed"], row.failed)
        seconds.add_metric(labels, row.sum_ms / 1000)
    yield from (tasks, runs, seconds)


# The totals of `Stats` that are about workflows.
_STEP_TOTALS = {
    "steps": "Steps that were made, with children and timers.",
    "suspensions": "Runs of workflows that ended in a wait.",
    "signals": "Signals that were stored; a repeat does not count.",
    "unread_signals": "Signals that their task had not read when it ended or died.",
}


def _step_metrics(machine: Machine, stats: Stats) -> Iterator[Metric]:
    """Yields the metrics of workflows, even if no workflow has run yet."""
    settings = machine.settings
    rows = (
        ("tq_workflows_suspended", "Workflows that wait for a result.", stats.suspended),
        (
            "tq_workflows_waiting",
            "Workflows that have begun, and are suspended or about to go on.",
            machine.state.step_counts.begun,
        ),
        ("tq_workflows_waiting_limit", "suspended_max.", settings.suspended_max),
        ("tq_step_bytes", "Size of workflows that have begun and not ended.", stats.step_size),
        ("tq_step_bytes_limit", "steps_max_bytes.", settings.steps_size_max),
    )
    for name, help_text, value in rows:
        yield GaugeMetricFamily(name, help_text, value=value)
    for name, help_text in _STEP_TOTALS.items():
        yield CounterMetricFamily(f"tq_{name}", help_text, value=stats.totals.get(name, 0))


def _output_metrics(machine: Machine) -> Iterator[Metric]:
    """Yields the metrics of tasks' stored output and logs."""
    counts = machine.state.output_counts
    help_text = "Size of the output and kept logs of tasks that have not ended."
    size_of_unfinished = counts.sizes[OPEN]
    yield GaugeMetricFamily("tq_output_bytes", help_text, value=size_of_unfinished)
    size_max = machine.settings.output_size_max
    yield GaugeMetricFamily("tq_output_bytes_limit", "output_max_bytes.", value=size_max)
    for name, help_text, value in (
        ("tq_output_pieces", "Pieces of output that were stored.", counts.pieces),
        ("tq_output_log_lines", "Lines of logs that were stored.", counts.lines),
        ("tq_output_losses", "Places at which pieces could not be stored.", counts.losses),
    ):
        yield CounterMetricFamily(name, help_text, value=value)


def cumulative(bounds: tuple[float, ...], counts: list[int]) -> list[tuple[str, float]]:
    """Converts histogram counts to Prometheus's cumulative (upper bound, count) buckets.

    `counts` has one more item than `bounds`, for the values above the last bound.
    """
    buckets: list[tuple[str, float]] = []
    total = 0
    for bound, count in zip(bounds, counts, strict=False):
        total += count
        buckets.append((repr(float(bound)), total))
    buckets.append(("+Inf", total + counts[len(bounds)]))
    return buckets
