"""Metrics by task name, from the replicated state. Only the busiest names have series."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nlargest

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from taskq.machine.machine import Machine
from taskq.results import TaskState

# Pairs of a queue and a name with series of their own: those with most tasks. Each has 8 lines.
NAME_COUNT_SHOWN = 100

_STATES = (
    *(TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED),
    *(TaskState.RETRYING, TaskState.DEAD),
)
_LABELS = ("queue", "name")


def name_metrics(machine: Machine) -> Iterator[Metric]:
    """All families; none below feature level 3."""
    names = machine.state.names
    if names is None:
        return
    rows = [row for of_queue in names.rows.values() for row in of_queue.values()]
    about = "Task names that are counted, once for each queue."
    yield GaugeMetricFamily("tq_task_names", about, value=len(rows))
    about = "Tasks that are not counted by name, because there are too many names."
    unlisted = sum(row.task_count for row in names.rests.values())
    yield GaugeMetricFamily("tq_task_names_unlisted_tasks", about, value=unlisted)
    about = "Tasks of a name by state."
    tasks = GaugeMetricFamily("tq_task_name_tasks", about, labels=[*_LABELS, "state"])
    about = "Runs of a name by outcome."
    runs = CounterMetricFamily("tq_task_name_runs", about, labels=[*_LABELS, "outcome"])
    about = "Sum of the run times of a name's completed runs."
    seconds = CounterMetricFamily("tq_task_name_run_seconds", about, labels=_LABELS)
    for row in nlargest(NAME_COUNT_SHOWN, rows, key=lambda row: row.task_count):
        labels = [row.queue, row.name or ""]
        for state in _STATES:
            tasks.add_metric([*labels, state.name.lower()], row.states[state])
        runs.add_metric([*labels, "completed"], sum(row.durations))
        runs.add_metric([*labels, "failed"], row.failed)
        seconds.add_metric(labels, row.sum_ms / 1000)
    yield from (tasks, runs, seconds)
