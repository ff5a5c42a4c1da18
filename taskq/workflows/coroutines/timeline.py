"""Records the order in which a workflow's asyncio tasks are created, call steps, and fail.

`undoing.py` uses the order to find the steps that began before a failure, because compensation has
to wait for those steps.
"""

import sys
from collections.abc import Iterator


class BranchTimeline:
    """The times of one branch's events. A time of 0 means that the event has not happened.

    `clock` is an event counter that all branches of the workflow share.
    """

    __slots__ = ("_clock", "called_at", "failed_at", "made_at")

    def __init__(self, clock: Iterator[int]) -> None:
        self._clock = clock
        # When the branch was created.
        self.made_at = next(clock)
        # When the branch last called a step.
        self.called_at = 0
        # When the latest failure occurred that this branch may have to handle, such as the failure
        # of a task that it has created.
        self.failed_at = 0

    def record_call(self) -> None:
        """Records that the branch calls a step."""
        self.called_at = next(self._clock)

    def postpone_call(self) -> None:
        """Treats the branch's step as called after every failure, including future failures."""
        self.called_at = sys.maxsize

    def record_failure(self) -> None:
        """Records a failure that this branch may have to handle."""
        self.failed_at = next(self._clock)
