"""Lets running workflows wait briefly for a signal or a child without being suspended.

This is called lingering (see `taskq/workflows/runs/waiting/linger.py`). The workflow sends a
long-polling read, and keeps occupying one of the worker's slots. The worker interrupts the read if
a claimed task needs the slot, or if a shutdown begins.

A worker whose slots are all occupied may stop claiming, and would then not notice new tasks. So in
such a worker, a read also asks the cluster to watch the worker's queues. The cluster ends the read
as soon as a task is ready in one of them. If the last slot is taken during a read, as by the
workflow's own child, the read is sent again in that form, and the first reply counts.
"""

import asyncio
from dataclasses import dataclass
from functools import partial

from taskq.client.leases.held import Held
from taskq.client.leases.link import WorkerLink
from taskq.errors import TaskqError
from taskq.messages.steps import YIELD_QUEUE_COUNT_MAX, LoadSteps, StepPage
from taskq.workflows.runs.host import Done


@dataclass(eq=False)
class _Read:
    """The wait of one lingering run."""

    # The request that was sent last.
    command: LoadSteps
    # Receives the reply or an exception, once.
    done: Done


class LingeringRuns:
    """Sends the reads of lingering runs. All methods are called on the worker's loop."""

    def __init__(self, link: WorkerLink, held: Held, concurrency: int, queues: list[str]) -> None:
        self._link = link
        self._held = held
        self._concurrency = concurrency
        self._queues = queues
        # The reads in progress, oldest first.
        self._reads: list[_Read] = []
        self._is_draining = False

    def read(self, command: LoadSteps, done: Done) -> None:
        """Sends a long-polling read, and calls `done` with the reply or an exception.

        A failed read is not retried, because the workflow can be suspended instead.
        """
        read = _Read(command, done)
        self._reads.append(read)
        if self._is_draining or self._free_slot_count() < 0:
            self._decline(read)
        elif self._free_slot_count() == 0:
            self._watch_queues(read)
        else:
            self._send(read)

    def yield_slots(self) -> None:
        """Makes the lingering runs give way to other tasks. Call it after each claim.

        If a claimed task has no slot, all reads are interrupted. If the last slot has just been
        taken, they begin to watch the worker's queues.
        """
        if not self._reads:
            return
        if self._free_slot_count() < 0:
            self._decline_all()
        elif self._free_slot_count() == 0:
            for read in list(self._reads):
                if not read.command.yields_to:
                    self._watch_queues(read)

    def drain(self) -> None:
        """Interrupts all reads, and declines further ones."""
        self._is_draining = True
        self._decline_all()

    def _free_slot_count(self) -> int:
        """Returns the number of free slots. It is negative if claimed tasks are waiting for one."""
        return self._concurrency - self._held.unfinished_count()

    def _watch_queues(self, read: _Read) -> None:
        """Sends a read that also ends when a task is ready in one of the worker's queues."""
        if len(self._queues) > YIELD_QUEUE_COUNT_MAX:  # A request can list only so many queues.
            self._decline(read)
            return
        read.command = read.command._replace(yields_to=self._queues)
        self._send(read)

    def _send(self, read: _Read) -> None:
        try:
            future = self._link.request(read.command)
        except Exception as error:  # noqa: BLE001 - the caller must always get an answer
            self._finish(read, error)
            return
        future.add_done_callback(partial(self._answered, read))

    def _answered(self, read: _Read, future: asyncio.Future[StepPage]) -> None:
        if future.cancelled() or future.exception() is not None:
            self._decline(read)
        else:
            self._finish(read, future.result())

    def _decline_all(self) -> None:
        for read in list(self._reads):
            self._decline(read)

    def _decline(self, read: _Read) -> None:
        """Tells a workflow that it may not linger, so that it is suspended instead."""
        self._finish(read, TaskqError("the run cannot wait in its slot"))

    def _finish(self, read: _Read, reply: StepPage | Exception) -> None:
        """Passes a reply to the workflow, unless the read already has one."""
        if read in self._reads:
            self._reads.remove(read)
            read.done(reply)
