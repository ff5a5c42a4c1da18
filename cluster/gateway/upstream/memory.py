"""Limits the total memory that the gateway uses for request bodies and for responses.

Each request reserves bytes from a shared budget, and waits if too few are free. One tenant may use
half of the budget. A tenant is the group of API keys that are restricted to the same queue pattern.

For each API key, one request at a time may exceed the budget. A request therefore never has to wait
for the requests of other keys. This also prevents a deadlock between requests that each hold a part
of the memory that they need.
"""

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
# The budget for the responses of one of the gateway's ports (REST or gRPC).
ANSWERS_SIZE = 64 * MIB
# A response up to this size is not counted.
ANSWER_FREE_SIZE = 128 * KIB
# Until a reply is encoded, it reserves this multiple of its size. That covers the reply itself, its
# encoded form, and a copy.
WEIGHT = 4
# If a page of a listing exceeds this size, it is requested again with a lower `limit`.
PAGE_SIZE_MAX = 4 * MIB
# How long a query waits for memory.
ROOM_WAIT_SECS = 60.0
# How long a worker's claim for tasks waits for memory. The wait is shorter, because the tasks are
# already leased to the worker, and the leases could expire.
CLAIM_ROOM_WAIT_SECS = 10.0
# The estimated overhead of one field or list item, in bytes.
_VALUE_SIZE = 16


class Memory:
    """A budget of `size` bytes that requests share.

    - `what`: the name of the budget in error messages.
    - `free_size`: requests up to this size are exempt from the budget. The limit on connections
      already bounds their total.
    """

    def __init__(self, what: str, size: int, free_size: int) -> None:
        self.what = what
        self.free_size = free_size
        self._size = size
        self._held: Counter[str] = Counter()  # tenant -> reserved bytes
        # API key -> the one reservation of that key that may exceed the budget.
        self._over_budget: dict[str | None, Reservation] = {}
        # Waiting reservation -> the size that it needs, and the future that wakes it. Oldest first.
        self._waiting: dict[Reservation, tuple[int, asyncio.Future[None]]] = {}

    def reservation(self, tenant: str, key: str | None) -> Reservation:
        """Returns an empty reservation for one request.

        If `tenant` is empty, authentication is off and `key` is ignored.
        """
        return Reservation(self, tenant, key if tenant else None)

    def take(self, reservation: Reservation, size: int) -> bool:
        """Tries to resize a reservation to `size` bytes, and returns whether that was allowed."""
        growth = size - reservation.size
        if growth > 0 and not self._fits(reservation.tenant, growth):
            # The first reservation of an API key that does not fit may exceed the budget.
            allowed_to_exceed = self._over_budget.setdefault(reservation.key, reservation)
            if allowed_to_exceed is not reservation:
                return False
        self.count(reservation, size)
        return True

    def count(self, reservation: Reservation, size: int) -> None:
        """Resizes a reservation to `size` bytes, even if that exceeds the budget.

        If the reservation shrinks, waiting requests get the freed memory.
        """
        growth = size - reservation.size
        reservation.size = size
        self._held[reservation.tenant] += growth
        if growth >= 0:
            return
        # Forget the reservations that no longer exceed the budget.
        for key, other in list(self._over_budget.items()):
            if not other.size or self._fits(other.tenant, growth=0):
                del self._over_budget[key]
        for other, (wanted, granted) in self._waiting.items():
            if not granted.done() and self.take(other, max(wanted, other.size)):
                granted.set_result(None)

    async def wait(self, reservation: Reservation, size: int, secs: float) -> bool:
        """Like `take`, but waits up to `secs` seconds for memory to become free."""
        granted = asyncio.get_running_loop().create_future()
        self._waiting[reservation] = size, granted
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(granted, secs)
        finally:
            del self._waiting[reservation]
        return reservation.size >= size

    def is_awaited(self, reservation: Reservation) -> bool:
        """Returns whether any request of the reservation's tenant is waiting for memory."""
        return any(other.tenant == reservation.tenant for other in self._waiting)

    def _fits(self, tenant: str, growth: int) -> bool:
        # Without authentication the tenant is empty, and may use the whole budget.
        share = self._size // 2 if tenant else self._size
        return self._held[tenant] + growth <= share and self._held.total() + growth <= self._size


class Reservation:
    """The `size` bytes that one request has reserved from a `Memory`."""

    __slots__ = ("_memory", "key", "size", "tenant")

    def __init__(self, memory: Memory, tenant: str, key: str | None) -> None:
        self._memory = memory
        self.tenant = tenant
        self.key = key
        self.size = 0

    def take(self, size: int) -> bool:
        """Tries to reserve at least `size` bytes without waiting, and returns whether it did."""
        # Nothing more is reserved if the size is already covered, or is too small to be counted.
        return size <= max(self.size, self._memory.free_size) or self._memory.take(self, size)

    async def wait(self, size: int, secs: float) -> None:
        """Reserves at least `size` bytes, waiting if necessary.

        Raises Unavailable if the memory is not free within `secs` seconds.
        """
        if not self.take(size) and not await self._memory.wait(self, size, secs):
            text = f"other requests with this API key use the memory for {self._memory.what}"
            raise Unavailable(ErrorCode.TOO_MANY_REQUESTS, f"{text}; retry later", RETRY_AFTER_SECS)

    def count(self, size: int) -> None:
        """Records that the request already uses `size` bytes, even if that exceeds the budget."""
        if size > self._memory.free_size:
            self._memory.count(self, size)
        elif self.size:
            # The request has become too small to be counted.
            self._memory.count(self, 0)

    def release(self) -> None:
        """Returns all reserved bytes to the budget."""
        self.count(0)

    @property
    def is_awaited(self) -> bool:
        """Whether this reservation holds memory that other requests are waiting for."""
        return bool(self.size) and self._memory.is_awaited(self)


def answer_memory() -> Memory:
    """Creates the budget for the responses of one port."""
    return Memory("answers", ANSWERS_SIZE, ANSWER_FREE_SIZE)


async def fitting_reply(
    ask: Callable[[Any], Awaitable[Any]], command: Any, reservation: Reservation
) -> Any:
    """Sends a command with `ask`, and returns the reply once its size is reserved in `reservation`.

    The size of a reply is known only after it has arrived. If too little memory is free, the reply
    is dropped, and is requested again when the memory has been reserved. That is safe because only
    queries and claims have large replies, and both can be repeated.

    Passes on the errors of `ask` and `Reservation.wait`.
    """
    is_claim = type(command) is ClaimTask
    if not is_claim and MESSAGE_OF[type(command)].sort is not Sort.READ:
        return await ask(command)
    loop = asyncio.get_running_loop()
    deadline = 0.0  # when to stop waiting for memory; 0.0 until the first wait begins
    while True:
        reply = await ask(command)
        size = size_of(reply, _VALUE_SIZE)
        if size > PAGE_SIZE_MAX and hasattr(command, "limit") and len(reply[0]) > 1:
            # The reply is an oversized page of a listing, and `reply[0]` is its list of items. Ask
            # for fewer items, aiming for 9/10 of the maximum size to leave a margin.
            item_count = len(reply[0])
            smaller_count = item_count * PAGE_SIZE_MAX * 9 // (10 * size)
            command = command._replace(limit=max(smaller_count, 1))
            size = PAGE_SIZE_MAX  # reserve memory for the smaller page
        elif reservation.take(WEIGHT * size):
            return reply
        del reply  # frees the reply's memory during the wait
        if not deadline:
            wait_secs = CLAIM_ROOM_WAIT_SECS if is_claim else ROOM_WAIT_SECS
            deadline = loop.time() + wait_secs
        await reservation.wait(WEIGHT * size, deadline - loop.time())
        if hasattr(command, "wait_ms"):
            # The command is a long poll, and has already waited once.
            command = command._replace(wait_ms=0)


def size_of(fields: Any, value_size: int = 0) -> int:
    """Estimates the size of a message or a record, in bytes.

    The estimate is the length of all strings and bytes in it, plus `value_size` for each value.
    """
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
