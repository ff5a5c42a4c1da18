"""Gathers the acknowledgements of finished tasks while a worker has a backlog.

Each acknowledgement makes room for a claim, and both cost the cluster as much for one task as for
several. So they are held while more tasks wait in the worker than are held: its pool does not run
dry, and a worker without a backlog holds none.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from taskq.client.runtime.loop_thread import loop_thread
from taskq.commands import Ack

# The longest that one is held. If the worker is killed meanwhile, the task runs again.
HOLD_SECONDS = 0.025


class HeldAcks:
    """See the module. `settle` sends one, on the client's loop."""

    def __init__(self, settle: Callable[[Ack], None]) -> None:
        self._settle = settle
        self._acks: deque[Ack] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_timed = False  # the timer runs, or the loop was asked to start it

    def add(self, ack: Ack, waiting_count: int) -> None:
        """For any thread. `waiting_count`: tasks that the worker has and has not started."""
        self._acks.append(ack)
        if len(self._acks) >= waiting_count:
            loop_thread().loop.call_soon_threadsafe(self.send)
        elif not self._is_timed:
            self._is_timed = True
            loop_thread().loop.call_soon_threadsafe(self._start_timer)

    def _start_timer(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(HOLD_SECONDS, self.send)

    def send(self) -> None:
        """Sends all that are held. On the client's loop."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_timed = None, False  # first: `add` may run at the same time
        while self._acks:
            self._settle(self._acks.popleft())
