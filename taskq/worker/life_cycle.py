"""Tracks whether a worker is starting, working or shutting down.

A shutdown begins with draining: the worker stops claiming tasks, and waits for its running tasks.
A hurried shutdown skips that wait. This module records which kind of shutdown was requested, and
`Worker` carries it out.
"""

import asyncio
import logging

from taskq.client.leases.keeper import Keeper
from taskq.errors import TaskqError
from taskq.functions.target import WorkerError
from taskq.worker import supervision

_log = logging.getLogger("taskq.worker")


class LifeCycle:
    """The start and shutdown state of one worker. Change it only on the worker's event loop."""

    def __init__(self) -> None:
        # The asyncio task that starts the executor.
        self.start_task: asyncio.Task[None] | None = None
        # The keeper claims tasks and renews their leases. It is None until the worker has started.
        self.keeper: Keeper | None = None
        # Set when the shutdown begins.
        self.ending = asyncio.Event()
        # The error that forced a hurried shutdown.
        self.error: TaskqError | None = None
        # The executor's fatal error. The worker raises it after draining.
        self.executor_error: WorkerError | None = None
        # Whether running tasks may take as long as they need.
        self.drains_without_timeout = False
        # Whether the worker skips the wait for its running tasks.
        self.is_hurried = False
        # Whether the worker has begun to kill its remaining tasks.
        self.is_killing = False
        # Why the worker cannot run tasks (see `watchdog.py`), or an empty string if it can.
        self.why_stuck = ""
        self._has_stop_request = False

    def request_stop(self) -> None:
        """Begins to drain. A second call hurries the shutdown."""
        if self._has_stop_request or self.error is not None:
            self._hurry()
        else:
            self._has_stop_request = True
            _log.info("Stopping: waiting for running tasks. Signal again to release them now.")
            self.ending.set()
            self._start_drain_timeout()

    def retire(self) -> None:
        """Begins to drain because `taskq up` is replacing this worker.

        The new worker handles new tasks, so the running tasks may take as long as they need. A
        timeout applies only if the user has set one, or if a stop request follows.
        """
        supervision.announce_retirement()
        if self.keeper is None:
            self._hurry()  # the worker is still starting, and has no tasks
        if not self.ending.is_set():
            _log.info("Retiring: waiting for running tasks.")
            self.drains_without_timeout = not supervision.limits_retirement
            self.ending.set()

    def dismiss(self) -> None:
        """Begins to drain because an operator has stopped the worker through the cluster.

        This does not count as a stop request, so a later SIGTERM does not hurry the shutdown.
        """
        if not self.ending.is_set():
            _log.info("An operator has stopped this worker: waiting for running tasks.")
            self.ending.set()
        self._start_drain_timeout()

    def fail(self, error: TaskqError) -> None:
        """Begins a hurried shutdown because of an error. Only the first error is kept."""
        self.error = self.error or error
        self.ending.set()
        self._hurry()

    def fail_after_draining(self, error: WorkerError) -> None:
        """Begins to drain because of an executor's error, unless the shutdown has already begun."""
        if not self.ending.is_set():
            _log.error("%s Stopping: waiting for running tasks.", error)
            self.executor_error = error
            self.ending.set()

    def abandon_runs(self, error: WorkerError) -> None:
        """Hurries the shutdown because runs hang. A worker that was stopping anyway only logs."""
        if self.ending.is_set():
            _log.error("%s", error)
            self._hurry()
        else:
            self.fail(error)

    def why_not_alive(self) -> str:
        """Returns why the liveness probe fails, or an empty string if it succeeds."""
        return self.why_stuck

    def why_not_ready(self) -> str:
        """Returns why the readiness probe fails, or an empty string if the worker is ready."""
        if self.why_stuck:
            return self.why_stuck
        if self.ending.is_set():
            return "the worker is stopping"
        if self.keeper is None:
            return "the worker is starting"
        return "" if self.keeper.is_in_contact else "the cluster does not answer"

    def wake_keeper(self) -> None:
        """Makes the keeper recheck the conditions that it is waiting for."""
        if self.keeper is not None:
            self.keeper.changed.set()

    def _start_drain_timeout(self) -> None:
        self.drains_without_timeout = False
        self.wake_keeper()

    def _hurry(self) -> None:
        self.is_hurried = True
        if self.start_task is not None:
            self.start_task.cancel()  # a start hook might never return
        self.wake_keeper()
