"""Claims of workers that have not registered: a script that asks for a task and ends it.

The protocol wants a worker that numbers its claims. For such scripts the gateway is that worker,
one for each API key. A lease ends by its own time alone: the worker counts as dead only after two
hours without a claim. Tasks that come after the script has hung up go back at once.
"""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict

from cluster.gateway.broker import Broker, Caller
from taskq.commands import ClaimTask, RegisterWorker
from taskq.results import Claimed

# The longest that the protocol takes. After two of them without contact a worker is dead.
INTERVAL_MS = 3_600_000
RENEW_SECS = 1800.0
WORKER_COUNT_MAX = 1000


class _Worker:
    """What the gateway is to the node, for one API key."""

    def __init__(self) -> None:
        self.id = os.urandom(16)
        self.last_number = 0
        self.unanswered: set[int] = set()
        self.registered_at = float("-inf")


class Claims:
    """See the module. `name` is what lists of workers show."""

    def __init__(self, broker: Broker, name: str) -> None:
        self._broker = broker
        self._name = name
        self._workers: OrderedDict[str | None, _Worker] = OrderedDict()

    async def claim(self, caller: Caller, command: ClaimTask) -> Claimed:
        """The answer to a claim, in which worker and numbers are put in."""
        worker = await self._worker(caller)
        number = worker.last_number = worker.last_number + 1
        worker.unanswered.add(number)
        command = command._replace(
            worker_id=worker.id,
            claim_number=number,
            lowest_unanswered=min(worker.unanswered),
        )
        late = self._broker.releaser(caller)
        try:
            reply: Claimed = await self._broker.call(caller, command, late=late)
            return reply
        finally:
            worker.unanswered.discard(number)

    async def _worker(self, caller: Caller) -> _Worker:
        worker = self._workers.pop(caller.key, None) or _Worker()
        self._workers[caller.key] = worker
        if len(self._workers) > WORKER_COUNT_MAX:
            self._workers.popitem(last=False)
        now = asyncio.get_running_loop().time()
        if now - worker.registered_at > RENEW_SECS:
            registration = RegisterWorker(worker.id, self._name, 1, INTERVAL_MS)
            await self._broker.call(caller, registration)
            worker.registered_at = now
        return worker
