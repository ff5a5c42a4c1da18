"""Which executor runs the functions of a worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from taskq.functions.target import WorkerError
from taskq.worker.executors.coroutines import Coroutines
from taskq.worker.executors.executor import EXECUTORS, Executor
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.process_pool import ProcessPool, Renewal
from taskq.worker.functions.workload import Work


def make_executor(
    work: Work,
    executor: str,
    concurrency: int,
    pace: Pace,
    cancel_grace_secs: float,
    renewal: Renewal,
    log: Callable[[Mapping[str, Any]], None],
) -> Executor:
    """The executor of this name for a work. `log` gets the log records of other processes.

    Raises WorkerError if they do not fit.
    """
    if executor not in EXECUTORS:
        raise WorkerError(f"executor must be one of {', '.join(EXECUTORS)}, not {executor!r}.")
    renewed = renewal != Renewal()
    if executor in ("thread", "coroutine"):
        if renewed:
            raise WorkerError(
                "max_tasks_per_child and max_memory_per_child are for processes; this worker runs "
                f"tasks in its own (executor={executor!r})."
            )
    elif executor == "process" or renewed or not work.load.all_async:
        target = work.target()
        return ProcessPool(target, concurrency, pace, cancel_grace_secs, renewal, log)
    return Coroutines(work.load, concurrency, pace, cancel_grace_secs)
