"""The line about wrong clocks in `taskq cluster status`."""

from __future__ import annotations

from taskq.client.calls.moment import datetime_of
from taskq.results import ClockState, ClusterStatus
from taskq.text.duration import duration_text


def clock_text(status: ClusterStatus) -> str:
    """A sentence about the clocks, or empty if they are right."""
    far = duration_text(abs(status.clock_ahead_ms) / 1000)
    if status.clock == ClockState.JUMPED:
        return (
            f"{far} ahead of the cluster's wall time: the clocks were changed, or all nodes were"
            " down. Tasks scheduled for a date wait until the clocks have been stable for 30 s"
        )
    if status.clock == ClockState.AHEAD:
        return (
            f"{far} behind the cluster's wall time: tasks scheduled for a date start too early."
            " Run taskq cluster upgrade to let the wall time be corrected"
        )
    when = datetime_of(status.wall_set_wall_ms)
    if when is None:
        return ""
    far = duration_text(abs(status.wall_set_by_ms) / 1000)
    if status.wall_set_by_ms < 0:
        return f"the cluster's wall time was set back by {far} at {when:%Y-%m-%d %H:%M} UTC"
    return (
        f"the cluster's wall time was set forward by {far} at {when:%Y-%m-%d %H:%M} UTC: the"
        " clocks were changed, or all nodes were down"
    )
