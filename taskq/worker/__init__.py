"""The worker, which claims tasks, runs their Python functions and reports the outcomes.

A *run* is one execution of a task. It occupies one of the worker's slots, and is identified by the
token of the task's lease.
"""

from typing import TYPE_CHECKING

from taskq.loading import attribute_finder

if TYPE_CHECKING:
    from taskq.client.leases.heartbeats import WorkerLost
    from taskq.functions.context import TaskContext, current_task
    from taskq.functions.function import raw
    from taskq.functions.target import WorkerError
    from taskq.worker.worker import Worker
else:
    __getattr__ = attribute_finder(
        __name__,
        WorkerLost="taskq.client.leases.heartbeats",
        TaskContext="taskq.functions.context",
        current_task="taskq.functions.context",
        raw="taskq.functions.function",
        WorkerError="taskq.functions.target",
        Worker="taskq.worker.worker",
    )

__all__ = ["TaskContext", "Worker", "WorkerError", "WorkerLost", "current_task", "raw"]
