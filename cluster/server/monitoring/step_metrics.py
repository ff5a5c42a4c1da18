"""Metrics of workflows, from the replicated state. They are there before the first workflow is."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from taskq.machine.machine import Machine
from taskq.results import Stats

# The totals of `Stats` that are about workflows.
TOTALS = {
    "steps": "Steps that were made, with children and timers.",
    "suspensions": "Runs of workflows that ended in a wait.",
    "signals": "Signals that were stored; a repeat does not count.",
    "unread_signals": "Signals that their task had not read when it ended or died.",
}


def step_metrics(machine: Machine, stats: Stats) -> Iterator[Metric]:
    """All families."""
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
    for name, about, value in rows:
        yield GaugeMetricFamily(name, about, value=value)
    for name, about in TOTALS.items():
        yield CounterMetricFamily(f"tq_{name}", about, value=stats.totals.get(name, 0))
