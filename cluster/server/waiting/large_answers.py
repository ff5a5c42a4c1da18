"""Claims that were granted large tasks. They are answered in turns, as memory allows.

One entry can grant a hundred claims 16 MiB each. To read all those payloads at once would fill the
leader's memory, and keep its loop until the others elect a new leader.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from cluster.server.requests.quota import ROUND_SIZE_MAX
from cluster.server.requests.replica import ReplicaPort
from cluster.server.waiting.wait_clock import Waiter
from taskq.errors import Refusal
from taskq.machine.rules.claim import Granted

# While the node holds too much, it checks this often whether its clients have read. Seconds.
PAUSE_SECS = 0.02


class LargeAnswers:
    """Reads the payloads of granted claims, oldest first, and calls `answer` with each reply."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        replica: ReplicaPort,
        answer: Callable[[Waiter, Any], None],
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._answer = answer
        self._line: deque[tuple[Waiter, Granted]] = deque()
        self._is_scheduled = False
        # Reports that the state could not be read for a command, and returns the refusal.
        self.cannot_read: Callable[[Any, Exception], Refusal]

    def add(self, waiter: Waiter, granted: Granted) -> None:
        """Takes a granted claim. Its session reserves room for the answer until that exists."""
        waiter.session.account.reserve(waiter.reserve)
        self._line.append((waiter, granted))
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._next_round)

    def refuse_all(self, refusal: Refusal) -> None:
        """The claims are in the log, so their workers get the same tasks when they ask again."""
        while self._line:
            waiter, _ = self._line.popleft()
            self._finish(waiter, refusal._replace(unknown=True))

    def _next_round(self) -> None:
        room = ROUND_SIZE_MAX
        while self._line and room > 0:
            waiter, granted = self._line[0]
            if waiter.session.sessions.is_over():
                self._loop.call_later(PAUSE_SECS, self._next_round)
                return
            self._line.popleft()
            room -= granted.payload_size
            self._finish(waiter, self._reply(waiter, granted))
        if self._line:
            self._loop.call_soon(self._next_round)
        else:
            self._is_scheduled = False

    def _reply(self, waiter: Waiter, granted: Granted) -> Any:
        if waiter.session.closed:
            return None
        refusal = self._replica.unavailable()
        if refusal is None:
            machine = self._replica.machine
            leases = [lease for lease in granted.leases if machine.is_valid(lease.token)]
            try:
                return machine.reply(Granted(leases, granted.max_tasks))
            except Exception as error:  # noqa: BLE001  # handed on
                refusal = self.cannot_read(waiter.tag.request.command, error)
        return refusal._replace(unknown=True)

    def _finish(self, waiter: Waiter, value: Any) -> None:
        waiter.session.account.reserve(-waiter.reserve)
        self._answer(waiter, value)
