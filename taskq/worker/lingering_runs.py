"""Lets running workflows wait briefly for a signal or a child without being suspended.

This is called lingering (see `taskq/workflows/runs/linger.py`). The workflow sends a long-polling
read, and keeps occupying one of the worker's slots. The worker interrupts the read if a claimed
task needs the slot, or if a shutdown begins.

A worker whose slots are all occupied may stop claiming, and would then not notice new tasks. So in
such a worker, a read also asks the cluster to watch the worker's queues. The cluster ends the read
as soon as a task is ready in one of them.
"""

from __future__ import annotations

import asyncio

from taskq.client.leases.held import Held
from taskq.client.leases.link import WorkerLink
from taskq.errors import TaskqError
from taskq.messages.steps import YIELD_QUEUE_COUNT_MAX, LoadSteps, StepPage
from taskq.workflows.runs.host import Done


class LingeringRuns:
    """Sends the reads of lingering runs. All methods are called on the worker's loop."""

    def __init__(self, link: WorkerLink, held: Held, concurrency: int, queues: list[str]) -> None:
        self._link = link
        self._held = held
        self._concurrency = concurrency
        self._queues = queues
        # The reads in progress, each with the callback for its reply.
        self._reads: dict[asyncio.Future[StepPage], Done] = {}
        self._is_draining = False

    def read(self, command: LoadSteps, done: Done) -> None:
        """Sends a long-polling read, and calls `done` with the reply or an exception.

        A failed read is not retried, because the workflow can be suspended instead.
        """
        if self._is_draining or self._free_slot_count() < 0:
            _decline(done)
            return
        if self._free_slot_count() == 0:
            # Ask the cluster to watch the worker's queues. A request can list only so many queues.
            if len(self._queues) > YIELD_QUEUE_COUNT_MAX:
                _decline(done)
                return
            command = command._replace(yields_to=self._queues)
        try:
            future = self._link.request(command)
        except Exception as error:  # noqa: BLE001 - the caller must always get an answer
            done(error)
            return
        self._reads[future] = done
        future.add_done_callback(self._answered)

    def yield_slots(self) -> None:
        """Interrupts all reads if a claimed task has no slot."""
        if self._reads and self._free_slot_count() < 0:
            self._decline_all()

    def drain(self) -> None:
        """Interrupts all reads, and declines further ones."""
        self._is_draining = True
        self._decline_all()

    def _free_slot_count(self) -> int:
        """Returns the number of free slots. It is negative if claimed tasks are waiting for one."""
        return self._concurrency - self._held.unfinished_count()

    def _decline_all(self) -> None:
        while self._reads:
            _, done = self._reads.popitem()
            _decline(done)

    def _answered(self, future: asyncio.Future[StepPage]) -> None:
        has_failed = future.cancelled() or future.exception() is not None
        done = self._reads.pop(future, None)
        if done is None:
            return  # `_decline_all` has already answered this read
        if has_failed:
            _decline(done)
        else:
            done(future.result())


def _decline(done: Done) -> None:
    """Tells a workflow that it may not linger, so that it is suspended instead."""
    done(TaskqError("the run cannot wait in its slot"))
