"""The leader's duties, in the order in which they are checked."""

from __future__ import annotations

from cluster.monitors import leases, queues, retention, time_mark, workflows
from cluster.monitors.runner import Duty
from cluster.monitors.schedules import ScheduleMonitor


def standard_duties() -> list[Duty]:
    """The duties of every leader."""
    schedules = ScheduleMonitor()
    return [
        Duty("leases", leases.propose, leases.wake_ms),
        Duty(
            "schedules",
            schedules.propose,
            schedules.wake_ms,
            begin=schedules.begin,
            submits=True,
        ),
        Duty("retention", retention.Pace().propose, retention.wake_ms, retention.warning),
        Duty("time mark", time_mark.propose, time_mark.wake_ms),
        Duty("queues", queues.propose, queues.wake_ms, queues.warning),
        Duty("workflows", queues.propose, queues.wake_ms, workflows.warning),
    ]
