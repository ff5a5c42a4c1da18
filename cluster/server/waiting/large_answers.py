"""Answers claims for large tasks a few at a time, as memory allows.

One log entry can grant 16 MiB of tasks to each of a hundred claims. Reading all those payloads at
once would fill the leader's memory. It would also block the event loop for so long that the other
nodes would elect a new leader.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from cluster.server.requests.quota import ROUND_SIZE_MAX
from cluster.server.requests.replica import ReplicaPort
from cluster.server.waiting.wait_clock import Waiter
from taskq.errors import Refusal
from taskq.machine.rules.claim import Granted

# While the node is at its memory limit, it checks this often whether memory was freed.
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
        self._queue: deque[tuple[Waiter, Granted]] = deque()
        self._is_scheduled = False
        # Reports a failed read of the state, and returns the refusal. `Dispatcher` sets it.
        self.cannot_read: Callable[[Any, Exception], Refusal]

    def add(self, waiter: Waiter, granted: Granted) -> None:
        """Queues a granted claim, and reserves memory for its answer."""
        answer_size = waiter.reserve
        waiter.session.account.reserve(answer_size)
        self._queue.append((waiter, granted))
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._next_round)

    def refuse_all(self, refusal: Refusal) -> None:
        """Refuses all queued claims. The refusal says that they may have been executed.

        The claims are already in the log, so their workers get the same tasks when they retry.
        """
        while self._queue:
            waiter, _ = self._queue.popleft()
            self._finish(waiter, refusal._replace(unknown=True))

    def _next_round(self) -> None:
        """Answers as many claims as fit into one iteration of the event loop."""
        capacity = ROUND_SIZE_MAX
        while self._queue and capacity > 0:
            waiter, granted = self._queue[0]
            if waiter.session.sessions.memory.is_full():
                self._loop.call_later(PAUSE_SECS, self._next_round)
                return
            self._queue.popleft()
            capacity -= granted.payload_size
            self._finish(waiter, self._reply(waiter, granted))
        if self._queue:
            self._loop.call_soon(self._next_round)
        else:
            self._is_scheduled = False

    def _reply(self, waiter: Waiter, granted: Granted) -> Any:
        """Builds the reply from the claim's leases that are still valid.

        Returns None if the session has closed, and a refusal if the state cannot be read.
        """
        if waiter.session.closed:
            return None
        refusal = self._replica.unavailable()
        if refusal is None:
            machine = self._replica.machine
            leases = [lease for lease in granted.leases if machine.is_valid(lease.token)]
            try:
                return machine.reply(Granted(leases, granted.max_tasks))
            except Exception as error:  # noqa: BLE001  # reported to the node
                refusal = self.cannot_read(waiter.tag.request.command, error)
        return refusal._replace(unknown=True)  # despite the refusal, the claim is in the log

    def _finish(self, waiter: Waiter, value: object) -> None:
        """Releases the memory that `add` reserved, and answers the claim."""
        waiter.session.account.reserve(-waiter.reserve)
        self._answer(waiter, value)
