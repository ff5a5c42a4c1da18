"""Metrics of output and kept logs, from the replicated state."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from taskq.machine.machine import Machine
from taskq.machine.store.task import OPEN


def output_metrics(machine: Machine) -> Iterator[Metric]:
    """All families."""
    counts = machine.state.output_counts
    about = "Size of the output and kept logs of tasks that have not ended."
    yield GaugeMetricFamily("tq_output_bytes", about, value=counts.sizes[OPEN])
    size_max = machine.settings.output_size_max
    yield GaugeMetricFamily("tq_output_bytes_limit", "output_max_bytes.", value=size_max)
    for name, about, value in (
        ("tq_output_pieces", "Pieces of output that were stored.", counts.pieces),
        ("tq_output_log_lines", "Lines of logs that were stored.", counts.lines),
        ("tq_output_losses", "Places at which pieces could not be stored.", counts.losses),
    ):
        yield CounterMetricFamily(name, about, value=value)
