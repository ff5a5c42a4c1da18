"""Tracks the tasks that a worker has sent to one pool process."""

from collections import deque

from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.pace import Pace


class AssignedRuns(deque[TaskRun]):
    """The tasks that were sent to a process and have no outcome yet. The first one is running."""

    __slots__ = ("expected_secs", "sent_count")

    def __init__(self) -> None:
        super().__init__()
        self.expected_secs = 0.0  # the estimated total run time of these tasks
        self.sent_count = 0  # all tasks sent so far, except those that were given back

    def add(self, run: TaskRun, expected_secs: float) -> None:
        """Adds a task that is estimated to take `expected_secs`."""
        self.append(run)
        self.sent_count += 1
        self.expected_secs += expected_secs

    def pop_ended(self) -> TaskRun:
        """Removes and returns the first task, which has ended."""
        count_before = len(self)
        run = self.popleft()
        count_after = len(self)
        if count_after:  # assume that each task has an equal share of the estimate
            self.expected_secs = self.expected_secs * count_after / count_before
        else:
            self.expected_secs = 0.0
        return run

    def pop_returned(self, tokens: set[int], pace: Pace) -> list[TaskRun]:
        """Removes and returns the unstarted tasks with these lease tokens.

        `pace` provides a new estimate for the remaining tasks.
        """
        returned = [run for run in self if run.task.token in tokens]
        kept = [run for run in self if run.task.token not in tokens]
        self.clear()
        self.extend(kept)
        self.sent_count -= len(returned)
        self.expected_secs = sum(pace.expect(run.task.name) for run in kept)
        return returned
