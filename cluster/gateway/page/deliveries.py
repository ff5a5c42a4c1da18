"""Keeps webhook deliveries out of the figures for the user's tasks.

A delivery is a task that the cluster submits itself, to `WEBHOOK_QUEUE`. The node counts it like
any other task. The web UI shows deliveries under their own name instead.
"""

from typing import Any

from cluster.gateway.page.asking import Asker
from taskq.limits import WEBHOOK_QUEUE
from taskq.messages.actions import ListTaskNames, TaskNameView
from taskq.results import History, Stats

DELIVERY_NAME = "taskq.webhook"
_COUNTED_SERIES = ("waiting", "running", "submitted", "completed", "failed")
# The states of the deliveries that have not completed.
_OPEN_STATES = ("scheduled", "ready", "leased", "retrying", "dead")


async def read_deliveries(asker: Asker) -> TaskNameView | None:
    """Returns the statistics of the deliveries, or None if there have been none."""
    page = await asker.ask(ListTaskNames(WEBHOOK_QUEUE, limit=1))
    return next(iter(page.names), None)


def stats_without(stats: Stats, deliveries: TaskNameView) -> Stats:
    """Subtracts the deliveries from the counts by state, and from the totals that are plotted."""
    states = {
        state: max(count - getattr(deliveries, state), 0) for state, count in stats.states.items()
    }
    totals = dict(stats.totals)
    if totals:  # A key that is restricted to some queues gets none.
        open_count = sum(getattr(deliveries, state) for state in _OPEN_STATES)
        totals["submitted"] -= deliveries.completed_runs + open_count
        totals["completed"] -= deliveries.completed_runs
    return stats._replace(states=states, totals=totals)


def history_without(history: History, deliveries: History) -> History:
    """Subtracts the history of the deliveries from that of all queues."""
    if not history.times:
        return history
    series = history.series[0]
    remainders: dict[str, Any] = {}
    for name in _COUNTED_SERIES:
        by_time = dict(zip(deliveries.times, getattr(deliveries.series[0], name), strict=True))
        samples = zip(history.times, getattr(series, name), strict=True)
        remainders[name] = [max(value - by_time.get(time, 0), 0) for time, value in samples]
    return history._replace(series=[series._replace(**remainders)])
