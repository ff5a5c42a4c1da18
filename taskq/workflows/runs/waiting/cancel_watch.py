"""Lets a running step find out that its workflow was cancelled.

The cluster records a cancellation alongside the workflow's stored steps, but does not notify the
worker. So `current_task().is_cancelled` has to poll the cluster when a step uses it. A poll either
writes steps (`PutSteps`) or reads them (`LoadSteps`). Both replies report a cancellation.

A step may run in any thread. These requests therefore bypass `run.exchange`, which sends the
workflow's other requests. They go directly to `run.host`, the process that runs the workflow.
"""

import asyncio
import math
from typing import TYPE_CHECKING

from taskq.client.runtime.loop_thread import Bell
from taskq.messages.steps import LoadSteps, PutSteps, StepPage, StepsStored
from taskq.workflows.runs.host import Draining

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# The minimum interval between requests. It also limits how long a thread waits for a reply.
POLL_SECS = 0.5


class CancelWatch:
    """Polls for the cancellation on behalf of all steps of one run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._is_requested = False
        # When the next request may be sent, by the host's clock.
        self._next_poll = -math.inf
        # Whether a reply has shown that the cluster keeps steps for this task.
        self._has_begun = False
        # The reply to the last read. The next read continues from there.
        self._page: StepPage | None = None

    def is_requested(self) -> bool:
        """Returns whether the workflow is known to be cancelled, and polls if that is due.

        Inside an event loop, this method does not wait for the reply. A later call sees the answer.
        """
        run = self._run
        if run.cancel.number or self._is_requested:
            return True
        if run.is_direct or run.host.clock() < self._next_poll:
            return False
        self._next_poll = math.inf  # Send no other request until this one is answered.
        bell = Bell()

        def done(reply: object) -> None:
            # A worker that is shutting down wraps each reply in `Draining`.
            self._answered(reply.reply if isinstance(reply, Draining) else reply)
            bell.ring()

        run.host.send(self._request(), done)
        if not _is_in_event_loop():
            bell.wait(POLL_SECS)
        return self._is_requested

    def _request(self) -> PutSteps | LoadSteps:
        run = self._run
        task_id = run.state.task_id
        if not (self._has_begun or run.exchange.has_begun):
            # The cluster starts recording cancellations for a task at its first `PutSteps`. This
            # task has sent none yet, so send an empty one.
            return PutSteps(task_id, run.context.token)
        # Ask only for what has changed since the last read.
        known = self._page or run.history
        return LoadSteps(task_id, run.context.token, known.last, known.generation, known.origin)

    def _answered(self, reply: object) -> None:
        if isinstance(reply, StepPage):
            self._page = reply._replace(steps=[])
        if isinstance(reply, StepPage | StepsStored):
            self._has_begun = True
            self._is_requested = reply.cancel > 0
        self._next_poll = self._run.host.clock() + POLL_SECS


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
