"""Calls an app's `on_failure` hooks in the worker's main process.

These hooks normally run in the process that ran the task. That is not possible if the process has
died, or if the cluster refuses the task's result afterwards. This module handles those two cases.
"""

import asyncio
import logging
import threading
import time

from taskq.client.runtime.current_run import current_run
from taskq.functions.failure import describe, first_line
from taskq.functions.function import FunctionCall
from taskq.functions.hooks.django import close_connections
from taskq.functions.secrecy import has_secrets
from taskq.results import ClaimedTask
from taskq.typed.shape import is_secret
from taskq.worker.executors.calls.batch_call import BatchCall
from taskq.worker.executors.calls.workload import Runnable, Workload
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.runtime.shared_loop import BACKGROUND_SECS

_log = logging.getLogger("taskq.worker")


class FailureHooks:
    """Calls the hooks with the task's arguments and context variables, as a normal failure does."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._threads: list[threading.Thread] = []

    def call(self, task: ClaimedTask, error: Exception) -> None:
        """Starts the hooks in a thread, because they must not block the worker's loop."""
        runnable = self._workload.find(task.name)
        # The name is known, because a worker returns ("releases") unknown tasks to the cluster
        # without running them.
        assert runnable is not None, "a task of an unknown name was not released"
        thread = threading.Thread(
            target=self._workload.clean.run,
            args=(_call_hooks, runnable, task, error),
            name="taskq-hook",
            daemon=True,  # a hook that hangs must not keep the process from ending
        )
        self._threads = [other for other in self._threads if other.is_alive()]
        self._threads.append(thread)
        thread.start()

    async def close(self) -> None:
        """Waits up to `BACKGROUND_SECS` for the hooks that are still running."""
        deadline = time.monotonic() + BACKGROUND_SECS
        for thread in self._threads:
            await asyncio.to_thread(thread.join, max(deadline - time.monotonic(), 0.0))


def _call_hooks(runnable: Runnable, task: ClaimedTask, error: Exception) -> None:
    """Rebuilds the context in which the task ran, and calls the hooks in that context."""
    run = TaskRun(task, arrived=0.0, deadline_wall=None).context(extend=None)
    current_run.set(run)
    is_secret.set(has_secrets(runnable.rules, task.headers))  # keeps values out of error texts
    # Even for a batch function, `task` is a single task, so decode it as an ordinary call.
    call_class = FunctionCall if runnable.kind is BatchCall else runnable.kind
    rules = runnable.rules._replace(log_level=0)  # an ended run cannot store log lines
    try:
        rules.hooks.carry.restore(task.headers)
        call = call_class(runnable.function, task.payload, task.headers, rules, run)
        call.arguments()  # decodes the arguments, and stores them in `run`
    except Exception as problem:  # noqa: BLE001 - the hooks are called without the arguments
        reason = first_line(describe(problem))
        _log.warning("Cannot read the arguments of task %s for its hooks: %s", run.id, reason)
    rules.hooks.failed(run, error)
    close_connections()
