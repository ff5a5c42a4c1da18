"""Bounds on the memory that requests hold together: for their bodies, or for their answers.

A request that finds no room waits for it. One tenant may fill half of the room, and one request of
each API key may go beyond it. So a key waits only for its own requests, and requests that have half
of what they need cannot block each other. A tenant is the pattern of a key's queues.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

from taskq.errors import ErrorCode, Unavailable

RETRY_AFTER_SECS = 1.0


class Memory:
    """See the module. `what` names its use in errors. `size`: of the room, in bytes. Up to
    `free_size`, a request is not counted: connections bound the number of those."""

    def __init__(self, what: str, size: int, free_size: int) -> None:
        self.what = what
        self.free_size = free_size
        self._size = size
        self._held: Counter[str] = Counter()  # by tenant
        self._beyond: dict[str | None, Holding] = {}  # by key
        self._waiting: dict[Holding, tuple[int, asyncio.Future[None]]] = {}  # the oldest first

    def holding(self, tenant: str, key: str | None) -> Holding:
        """For one request. Without a tenant, keys make no difference."""
        return Holding(self, tenant, key if tenant else None)

    def take(self, holding: Holding, size: int) -> bool:
        """Lets a request hold `size` bytes in all, if it may."""
        more = size - holding.size
        is_refused = more > 0 and not self._fits(holding.tenant, more)
        if is_refused and self._beyond.setdefault(holding.key, holding) is not holding:
            return False
        self.count(holding, size)
        return True

    def count(self, holding: Holding, size: int) -> None:
        """A request holds `size` bytes in all, whether or not there is room."""
        more, holding.size = size - holding.size, size
        self._held[holding.tenant] += more
        if more >= 0:
            return
        for key, one in list(self._beyond.items()):
            if not one.size or self._fits(one.tenant, 0):
                del self._beyond[key]
        for one, (wanted, turn) in self._waiting.items():
            if not turn.done() and self.take(one, max(wanted, one.size)):
                turn.set_result(None)

    async def wait(self, holding: Holding, size: int, secs: float) -> bool:
        """As `take`, as soon as possible within `secs`."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting[holding] = size, turn
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(turn, secs)
        finally:
            del self._waiting[holding]
        return holding.size >= size

    def is_awaited(self, holding: Holding) -> bool:
        """Whether other requests of the tenant wait for room."""
        return any(one.tenant == holding.tenant for one in self._waiting)

    def _fits(self, tenant: str, more: int) -> bool:
        share = self._size // 2 if tenant else self._size
        return self._held[tenant] + more <= share and self._held.total() + more <= self._size


class Holding:
    """What one request holds. `size`: the bytes that are counted."""

    __slots__ = ("_memory", "key", "size", "tenant")

    def __init__(self, memory: Memory, tenant: str, key: str | None) -> None:
        self._memory = memory
        self.tenant = tenant
        self.key = key
        self.size = 0

    def take(self, size: int) -> bool:
        """Holds at least `size` bytes, if that needs no wait."""
        return size <= max(self.size, self._memory.free_size) or self._memory.take(self, size)

    async def wait(self, size: int, secs: float) -> None:
        """Holds at least `size` bytes. Raises Unavailable if there is no room within `secs`."""
        if not self.take(size) and not await self._memory.wait(self, size, secs):
            text = f"other requests with this API key use the memory for {self._memory.what}"
            raise Unavailable(ErrorCode.TOO_MANY_REQUESTS, f"{text}; retry later", RETRY_AFTER_SECS)

    def count(self, size: int) -> None:
        """Holds exactly `size` bytes, which are in memory already."""
        if self.size or size > self._memory.free_size:
            self._memory.count(self, size if size > self._memory.free_size else 0)

    def release(self) -> None:
        """Holds nothing any more."""
        self.count(0)

    @property
    def is_awaited(self) -> bool:
        """Whether other requests wait for what this one holds."""
        return bool(self.size) and self._memory.is_awaited(self)
