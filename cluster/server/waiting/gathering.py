"""Briefly delays workers' claims while a client submits in a tight loop.

A delayed claim can take several tasks at once. Without the delay, each submit would cause two more
commands in the Raft log: a claim and a task result. Together they cost more than the submit itself.
A claim that needs no gathering, as under a backlog, waits only for the next submit, whose log entry
it shares.

A *row* is a series of submits from one connection to one queue, each sent as soon as the previous
one was answered. A pause, any other submit, or a query that waits for a result ends the row. So a
task is not delayed if it is submitted alone, or if a client awaits its result.
"""

import asyncio
from collections.abc import Callable

from cluster.server.requests.requester import Requester

# Claims are delayed once a row has this many submits.
ROW_MIN = 16
# The longest pause within a row. It is measured from when the last log entry was applied, because
# that is when a submit is answered.
PAUSE_SECS = 0.0025
# A claim is delayed until this many tasks are ready. A claim for fewer tasks is never delayed,
# because its worker does not fetch tasks in advance.
TASK_COUNT = 8
# Once claims have been delayed for this long, the next submit ends the delay.
GATHER_SECS = 0.010
# If no further submit arrives, a timer ends the delay after this long.
GATHER_SECS_MAX = 0.015


class Gathering:
    """Tracks the current row of submits, and decides which claims to delay.

    `wake(queue)` is called to serve the delayed claims when the row ends.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, wake: Callable[[str], object]) -> None:
        self._loop = loop
        self._wake = wake
        self._peer = ""  # the address of the row's connection
        self._queue = ""  # the row's queue
        self._length = 0  # the number of submits in the row
        self._applied_at = 0.0  # when the last log entry was applied
        self._timer: asyncio.TimerHandle | None = None  # set while claims are delayed
        self._due_at = 0.0  # when `GATHER_SECS` will have passed

    def submitted(self, session: Requester, queue: str) -> None:
        """Adds a submit to the current row, or starts a new row.

        `queue` is empty if the task will not be ready immediately.
        """
        is_prompt = self._loop.time() - self._applied_at <= PAUSE_SECS
        is_same = session.peer == self._peer and queue == self._queue
        # If this submit is the only request in flight, the previous one has been answered.
        continues_row = is_prompt and is_same and session.account.in_flight == 1
        if not continues_row:
            self.end()
            self._peer = session.peer
            self._queue = queue
        self._length += 1

    def applied(self) -> None:
        """Records that a log entry was applied just now."""
        self._applied_at = self._loop.time()

    def may_delay(self, queue: str, wanted_count: int) -> bool:
        """Returns whether the queue has a row, and a claim for `wanted_count` tasks can wait."""
        return self._length >= ROW_MIN and queue == self._queue and wanted_count >= TASK_COUNT

    def holds(self, queue: str, wanted_count: int, task_count: int) -> bool:
        """Returns whether to delay a claim for `wanted_count` tasks when `task_count` are ready."""
        if task_count >= TASK_COUNT or not self.may_delay(queue, wanted_count):
            return False
        now = self._loop.time()
        if self._timer is None:
            self._due_at = now + GATHER_SECS
            self._timer = self._loop.call_later(GATHER_SECS_MAX, self.end)
        return now < self._due_at

    def claimed(self, queue: str) -> None:
        """Cancels the timer if a claim is taking the gathered tasks."""
        if self._timer is not None and queue == self._queue:
            self._timer.cancel()
            self._timer = None

    def end(self) -> None:
        """Ends the row, and serves any delayed claims."""
        self._length = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._wake(self._queue)
