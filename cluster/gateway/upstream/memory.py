"""Limits the memory that requests hold together, for their bodies or for their answers.

A request that finds no room waits for it. One tenant may fill half of the room, and one request of
each API key may exceed it. So a key waits only for its own requests, and requests that have half of
what they need cannot deadlock. A tenant is the pattern of a key's queues.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from taskq.commands import ClaimTask
from taskq.errors import ErrorCode, Unavailable
from taskq.limits import KIB, MIB
from taskq.registry import MESSAGE_OF, Sort

RETRY_AFTER_SECS = 1.0
# The room for the answers of one port, and the size up to which an answer is not counted.
ANSWERS_SIZE = 64 * MIB
ANSWER_FREE_SIZE = 128 * KIB
# Until it is encoded, a reply counts so many times its size: for itself, its text and a copy.
WEIGHT = 4
# A larger page of a listing is asked for again with a lower limit.
PAGE_SIZE_MAX = 4 * MIB
# How long a question waits for room, and a claim, whose leases run meanwhile. Seconds.
ROOM_WAIT_SECS = 60.0
CLAIM_ROOM_WAIT_SECS = 10.0
# What a field or an item takes, besides its text.
_VALUE_SIZE = 16


class Memory:
    """A budget of `size` bytes that requests share. `what` names its use in errors.

    A request of at most `free_size` is not counted: the limit on connections bounds their number.
    """

    def __init__(self, what: str, size: int, free_size: int) -> None:
        self.what = what
        self.free_size = free_size
        self._size = size
        self._held: Counter[str] = Counter()  # by tenant
        self._beyond: dict[str | None, Reservation] = {}  # by key
        self._waiting: dict[Reservation, tuple[int, asyncio.Future[None]]] = {}  # the oldest first

    def reservation(self, tenant: str, key: str | None) -> Reservation:
        """For one request. Without a tenant, keys make no difference."""
        return Reservation(self, tenant, key if tenant else None)

    def take(self, reservation: Reservation, size: int) -> bool:
        """Lets a request hold `size` bytes in all, if it may."""
        more = size - reservation.size
        is_refused = more > 0 and not self._fits(reservation.tenant, more)
        if is_refused and self._beyond.setdefault(reservation.key, reservation) is not reservation:
            return False
        self.count(reservation, size)
        return True

    def count(self, reservation: Reservation, size: int) -> None:
        """A request holds `size` bytes in all, whether or not there is room."""
        more, reservation.size = size - reservation.size, size
        self._held[reservation.tenant] += more
        if more >= 0:
            return
        for key, one in list(self._beyond.items()):
            if not one.size or self._fits(one.tenant, 0):
                del self._beyond[key]
        for one, (wanted, granted) in self._waiting.items():
            if not granted.done() and self.take(one, max(wanted, one.size)):
                granted.set_result(None)

    async def wait(self, reservation: Reservation, size: int, secs: float) -> bool:
        """As `take`, as soon as possible within `secs`."""
        granted = asyncio.get_running_loop().create_future()
        self._waiting[reservation] = size, granted
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(granted, secs)
        finally:
            del self._waiting[reservation]
        return reservation.size >= size

    def is_awaited(self, reservation: Reservation) -> bool:
        """Whether other requests of the tenant wait for room."""
        return any(one.tenant == reservation.tenant for one in self._waiting)

    def _fits(self, tenant: str, more: int) -> bool:
        share = self._size // 2 if tenant else self._size
        return self._held[tenant] + more <= share and self._held.total() + more <= self._size


class Reservation:
    """The share of a `Memory` that one request holds: `size` bytes."""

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


def answer_memory() -> Memory:
    """The room for the answers of one port."""
    return Memory("answers", ANSWERS_SIZE, ANSWER_FREE_SIZE)


async def fitting_reply(
    ask: Callable[[Any], Awaitable[Any]], command: Any, room: Reservation
) -> Any:
    """What `ask` returns for a command, once `room` has reserved its size.

    The size of a reply is known only when it has arrived. If there is no room then, the reply is
    dropped, and asked for again when there is. That is safe because only questions and claims have
    large replies, and both can be repeated. Raises what `ask` and `Reservation.wait` raise.
    """
    is_claim = type(command) is ClaimTask
    if not is_claim and MESSAGE_OF[type(command)].sort is not Sort.READ:
        return await ask(command)
    loop, latest = asyncio.get_running_loop(), 0.0
    while True:
        reply = await ask(command)
        size = size_of(reply, _VALUE_SIZE)
        if size > PAGE_SIZE_MAX and hasattr(command, "limit") and len(reply[0]) > 1:
            # With a tenth to spare, so that the next try is likely to be the last.
            count = len(reply[0]) * PAGE_SIZE_MAX * 9 // (10 * size)
            command, size = command._replace(limit=max(count, 1)), PAGE_SIZE_MAX
        elif room.take(WEIGHT * size):
            return reply
        del reply
        latest = latest or loop.time() + (CLAIM_ROOM_WAIT_SECS if is_claim else ROOM_WAIT_SECS)
        await room.wait(WEIGHT * size, latest - loop.time())
        if hasattr(command, "wait_ms"):
            command = command._replace(wait_ms=0)


def size_of(fields: Any, value_size: int = 0) -> int:
    """Roughly the bytes of a message or a record: those of its texts and contents, and `value_size`
    for each value."""
    size = value_size * len(fields)
    for value in fields:
        kind = type(value)
        if kind is bytes or kind is str:
            size += len(value)
        elif kind is dict:
            size += size_of(value.keys(), value_size) + size_of(value.values(), value_size)
        elif isinstance(value, list | tuple):
            size += size_of(value, value_size)
    return size
