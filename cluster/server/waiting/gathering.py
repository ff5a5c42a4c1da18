"""Gathers the tasks of a program that submits in a tight loop, so that one claim takes several.

Otherwise each of its entries would carry a claim and an outcome, too, which cost more than the
submit. A *row* is the submits of one connection to one queue, each sent as soon as the last was
answered. It ends with a pause, with any other submit, and with a query that asks to wait. So a task
that is submitted alone is not held back, and neither is one whose result a client awaits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from cluster.server.requests.requester import Requester

# Tasks are gathered from this submit of a row on.
ROW_MIN = 16
# A row ends if no submit comes for this long after an entry. Seconds.
PAUSE_SECS = 0.0025
# So many tasks are gathered. Claims for fewer do not wait: their workers do not claim ahead.
TASK_COUNT = 8
# After this time the tasks go with the next submit, and after the second without one. Seconds.
GATHER_SECS = 0.010
GATHER_SECS_MAX = 0.015


class Gathering:
    """Follows the present row of submits, and holds claims back for it. `wake(queue)` proposes the
    claims that are not held back any more."""

    def __init__(self, loop: asyncio.AbstractEventLoop, wake: Callable[[str], object]) -> None:
        self._loop = loop
        self._wake = wake
        self._peer = ""  # the connection of the row
        self._queue = ""
        self._length = 0
        self._applied_at = 0.0
        self._timer: asyncio.TimerHandle | None = None  # set while tasks are held back
        self._due_at = 0.0

    def submitted(self, session: Requester, queue: str) -> None:
        """A submit has arrived. `queue` is empty if its task will not be ready at once."""
        is_prompt = self._loop.time() - self._applied_at <= PAUSE_SECS
        is_same = session.peer == self._peer and queue == self._queue
        if not (is_prompt and is_same and session.account.in_flight == 1):
            self.end()
            self._peer, self._queue = session.peer, queue
        self._length += 1

    def applied(self) -> None:
        """An entry was applied."""
        self._applied_at = self._loop.time()

    def holds(self, queue: str, wanted_count: int, task_count: int) -> bool:
        """Whether a claim should wait, although the queue has `task_count` tasks for it."""
        if self._length < ROW_MIN or queue != self._queue:
            return False
        if not task_count < TASK_COUNT <= wanted_count:
            return False
        now = self._loop.time()
        if self._timer is None:
            self._due_at = now + GATHER_SECS
            self._timer = self._loop.call_later(GATHER_SECS_MAX, self.end)
        return now < self._due_at

    def claimed(self, queue: str) -> None:
        """A claim for the tasks of this queue was proposed."""
        if self._timer is not None and queue == self._queue:
            self._timer.cancel()
            self._timer = None

    def end(self) -> None:
        """Ends the row, and hands out its tasks."""
        self._length = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._wake(self._queue)
