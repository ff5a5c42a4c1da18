"""Remembers the latest tasks that workers have returned because they cannot run them.

Such a task is delayed, becomes ready, and is claimed again, until it is dead. Only the delayed ones
can be found in the stored state, so a count of those alone would rise and fall.

This memory is not replicated, and is empty after a restart. Only queries may depend on it.
"""

from typing import NamedTuple

from taskq.machine.store.task import Task
from taskq.results import UNKNOWN_SEEN_MAX


class ReturnedRun(NamedTuple):
    """The run that has last returned a task."""

    token: int
    worker_id: bytes


class ReturnedTasks:
    """Maps the ids of returned tasks to their runs. Some tasks may since have run or ended."""

    __slots__ = ("by_id",)

    def __init__(self) -> None:
        self.by_id: dict[bytes, ReturnedRun] = {}  # the oldest first

    def add(self, task: Task) -> None:
        """Remembers a task that its worker is returning, and forgets the oldest if necessary."""
        self.by_id.pop(task.id, None)
        self.by_id[task.id] = ReturnedRun(task.token, task.worker)
        if len(self.by_id) > UNKNOWN_SEEN_MAX:
            del self.by_id[next(iter(self.by_id))]
