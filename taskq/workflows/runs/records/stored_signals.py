"""Caches the signals that were sent to a workflow, as a part of its `History`.

Unlike other steps, unread signals survive a restart of the workflow.
"""

from bisect import bisect_right
from collections.abc import Iterable

from taskq.messages.steps import (
    SEPARATOR,
    Step,
    StepPage,
)


class StoredSignals:
    """The signals of one task that this process has read from the cluster."""

    def __init__(self) -> None:
        # The signals, by their step names, which have the form `name/key`.
        self.by_step_name: dict[str, Step] = {}
        # The signals of each name, in order of arrival.
        self.arrivals: dict[str, list[Step]] = {}

    def add(self, signals: Iterable[Step]) -> None:
        """Adds the signals that are not cached yet."""
        for step in sorted(signals, key=lambda signal: signal.number):
            if step.name not in self.by_step_name:
                self.by_step_name[step.name] = step
                self.arrivals.setdefault(step.name.partition(SEPARATOR)[0], []).append(step)

    def forget_dropped(self, page: StepPage) -> None:
        """Forgets the signals that the cluster has dropped, according to the reply to a read."""
        if not page.kept:  # The cluster is sending all signals again.
            self.by_step_name = {}
            self.arrivals = {}
        # For each signal name, `read_to` has the number of the last signal that was dropped.
        for name, number in page.read_to.items():
            arrived = self.arrivals.get(name, [])
            count = bisect_right(arrived, number, key=lambda signal: signal.number)
            for signal in arrived[:count]:
                del self.by_step_name[signal.name]
            del arrived[:count]
