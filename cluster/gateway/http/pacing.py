"""Long work for one request, done in slices between which the loop serves the others.

Such work is a generator that yields whenever it may be interrupted. The requests of one tenant
take turns. Heavy work takes turns among all, and pauses between its slices while another tenant
sends requests.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from time import monotonic

from cluster.gateway.upstream.large_commands import Activity
from taskq.primitives.slices import Steps, Value

# Most requests are done within their first slice. Seconds.
FIRST_SLICE_SECS = 0.002
SLICE_SECS = 0.0003
PAUSE_SECS = 0.002


class Pacer:
    """Schedules the slices of all requests of a port. A tenant is the pattern of a key's queues."""

    def __init__(self) -> None:
        self._heavy_lock = asyncio.Lock()
        self._tenant_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._activity = Activity()
        self.note = self._activity.note

    async def run(self, steps: Steps[Value], tenant: str, *, heavy: bool) -> Value:
        """The result of the work."""
        try:
            _work(steps, SLICE_SECS if heavy else FIRST_SLICE_SECS)
            while True:
                await (self.pause(tenant) if heavy else self._give_way(tenant))
                _work(steps, SLICE_SECS)
        except StopIteration as end:
            value: Value = end.value
            return value

    async def _give_way(self, tenant: str) -> None:
        async with self._tenant_locks[tenant]:
            await asyncio.sleep(0)

    async def pause(self, tenant: str) -> None:
        """Returns when it is the turn of the next slice of heavy work."""
        async with self._heavy_lock:
            await asyncio.sleep(PAUSE_SECS if self._activity.beside(tenant) else 0)


def _work(steps: Steps[Value], secs: float) -> None:
    end = monotonic() + secs
    next(steps)
    while monotonic() < end:
        next(steps)
