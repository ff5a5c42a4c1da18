"""Stops a worker from prefetching while tasks with the option `at_most_once` may arrive.

The cluster cannot know whether a claimed task has started. If a worker crashed, such a task would
therefore become a dead letter even if it had only been waiting for a slot.

A claim cannot select tasks by their options, so the ban covers all tasks. It begins when such a
task arrives, or at the start if the app defines one. It ends after a streak of other tasks.
"""

from operator import attrgetter

from taskq.results import ClaimedTask
from taskq.worker.executors.pace import Pace

# The ban ends after this many tasks in a row have started without the option.
STREAK = 64

_has_option = attrgetter("at_most_once")


class PrefetchBan:
    """Sets `pace.expects_at_most_once`. With `is_expected`, the ban applies from the start."""

    def __init__(self, pace: Pace, *, is_expected: bool) -> None:
        self._pace = pace
        self._pace.expects_at_most_once = is_expected
        # The number of tasks that have started since the last task with the option arrived.
        self._streak = 0

    def applies_to(self, tasks: list[ClaimedTask]) -> bool:
        """Records a claim, and returns whether its tasks need free slots."""
        if any(map(_has_option, tasks)):
            self._pace.expects_at_most_once = True
            self._streak = 0
        return self._pace.expects_at_most_once

    def started(self, tasks: list[ClaimedTask]) -> None:
        """Records that the tasks of a claim have found free slots during the ban.

        Tasks that are given back do not count. They could end the ban before a returned task with
        the option is claimed again, and that task would then never find a free slot.
        """
        if not any(map(_has_option, tasks)):
            self._streak += len(tasks)
            self._pace.expects_at_most_once = self._streak < STREAK
