"""Warns early that new workflows will be refused."""

from __future__ import annotations

from cluster.monitors.queues import WARN_PERCENT
from taskq.machine.machine import Machine


def warning(machine: Machine) -> str:
    """A warning about the number or the size of workflows, or empty."""
    counts, settings = machine.state.step_counts, machine.settings
    for setting, used, allowed in (
        ("suspended_max", counts.begun, settings.suspended_max),
        ("steps_max_bytes", counts.live_size, settings.steps_size_max),
    ):
        if used * 100 >= allowed * WARN_PERCENT:
            return (
                f"workflows use more than {WARN_PERCENT} % of broker.{setting}. At the limit, new"
                " workflows wait or are refused. Cancel some, or raise the limit"
            )
    return ""
