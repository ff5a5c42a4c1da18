"""Runs CPU-heavy work in short time slices, so that one request cannot block the event loop.

The work is written as a generator that yields wherever it may be interrupted. Slices are shared
between tenants. A tenant is the group of API keys that are restricted to the same queue pattern.

- Ordinary work takes turns with the same tenant's other ordinary work.
- Heavy work, such as parsing a large body, takes turns with all other heavy work. It also pauses
  between its slices while another tenant is active.
"""

import asyncio
from collections import defaultdict
from time import monotonic

from cluster.gateway.upstream.large_commands import Activity
from taskq.primitives.slices import Steps

# The first slice of ordinary work is long enough for most requests to finish.
FIRST_SLICE_SECS = 0.002
SLICE_SECS = 0.0003
PAUSE_SECS = 0.002


class Pacer:
    """Schedules the time slices of all requests of a port."""

    def __init__(self) -> None:
        self._heavy_lock = asyncio.Lock()
        self._tenant_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._activity = Activity()
        # `note(tenant)` records that a tenant has sent a request.
        self.note = self._activity.note

    async def run[Value](self, steps: Steps[Value], tenant: str, *, heavy: bool) -> Value:
        """Runs the generator `steps` to its end, and returns its result."""
        try:
            _run_slice(steps, SLICE_SECS if heavy else FIRST_SLICE_SECS)
            while True:
                if heavy:
                    await self.pause(tenant)
                else:
                    await self._give_way(tenant)
                _run_slice(steps, SLICE_SECS)
        except StopIteration as end:
            value: Value = end.value
            return value

    async def _give_way(self, tenant: str) -> None:
        """Waits until the next slice of the tenant's ordinary work may run."""
        # With the lock, the tenant's requests resume one by one, in separate event loop iterations.
        async with self._tenant_locks[tenant]:
            await asyncio.sleep(0)

    async def pause(self, tenant: str) -> None:
        """Waits until the next slice of heavy work may run."""
        async with self._heavy_lock:
            is_other_tenant_active = self._activity.has_other_than(tenant)
            await asyncio.sleep(PAUSE_SECS if is_other_tenant_active else 0)


def _run_slice[Value](steps: Steps[Value], secs: float) -> None:
    """Advances `steps` for about `secs` seconds, and raises StopIteration when it finishes."""
    end = monotonic() + secs
    next(steps)
    while monotonic() < end:
        next(steps)
