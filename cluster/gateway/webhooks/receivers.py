"""When this gateway may send the next request to each receiver, which is a host and a port.

From feature level 3 on the machine has a lane for each receiver. These rules hold on top of that,
and also for deliveries that an older version has made. A delivery that may not be sent soon goes
back to the queue for a while, so that it takes no place from the deliveries to others.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from cluster.config.webhooks import Origin
from cluster.gateway.webhooks.places import SLOW_SECS, Later, Pace, Places

# How long a delivery waits here for its turn, and after that in the queue. Seconds.
TURN_SECS = 1.0
LATER_SECS = 5.0
# How long it waits for one of the node's places. Meanwhile it fills its receiver's lane, so the
# cluster hands out no more of that backlog. Seconds.
PLACE_SECS = 60.0
# If more deliveries to slow receivers than these wait, further ones do only until the reserve has
# been freed. The worker must not hold too many leases.
PARKED_COUNT_MAX = 8000
# A receiver that gave no response so many times in a row is down. It is tried four times a second.
DOWN_COUNT = 32
DOWN_GAP_SECS = 0.25
# `Retry-After` holds back the other deliveries to a receiver for at most this long, because many
# tenants may share a host. Seconds.
PAUSE_SECS_MAX = 300.0
# Receivers that are remembered while nothing is sent to them.
IDLE_COUNT_MAX = 10_000


class Receiver:
    """One host and port. Times are the loop's."""

    def __init__(self, concurrency: int) -> None:
        self.users = 0
        self.pace = Pace()
        self._places = asyncio.Semaphore(concurrency)
        self._failures = 0
        self._next_at = 0.0  # no request begins before

    def responded(self) -> None:
        """It sent a response, of whatever status."""
        self._failures = 0

    def was_silent(self) -> None:
        """It could not be reached, or sent no response in time."""
        self._failures += 1

    def pause(self, secs: float) -> None:
        """It asked for no requests in this time."""
        until = asyncio.get_running_loop().time() + min(secs, PAUSE_SECS_MAX)
        self._next_at = max(self._next_at, until)

    async def enter(self) -> None:
        """Waits for a turn. Raises Later."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(TURN_SECS):
                await self._places.acquire()
                try:
                    while (left := self._next_at - loop.time()) > 0:
                        if left > TURN_SECS:
                            raise Later(left)
                        await asyncio.sleep(left)
                except BaseException:
                    self._places.release()
                    raise
        except TimeoutError:
            raise Later(LATER_SECS) from None
        if self._failures >= DOWN_COUNT:
            self.pause(DOWN_GAP_SECS)

    def leave(self) -> None:
        """The request has ended."""
        self._places.release()


class Receivers:
    """See the module. `concurrency`: requests at once to one receiver, and `place_count` to all.
    `slowed` is called when `slow_count` may have grown."""

    def __init__(
        self, concurrency: int, place_count: int, slowed: Callable[[], None] = lambda: None
    ) -> None:
        self._concurrency = concurrency
        self._places = Places(place_count, slowed)
        self._in_use: set[Receiver] = set()
        self._known: dict[tuple[str, int], Receiver] = {}  # the one that was used last at the end

    @property
    def slow_count(self) -> int:
        """Deliveries to slow receivers that are being sent, or wait here."""
        return sum(one.users for one in self._in_use if one.pace.strikes)

    @asynccontextmanager
    async def turn(self, origin: Origin) -> AsyncIterator[Receiver]:
        """The time for one request. Raises Later."""
        name = origin.host, origin.port
        receiver = self._known.pop(name, None) or Receiver(self._concurrency)
        self._known[name] = receiver
        receiver.users += 1
        self._in_use.add(receiver)
        if len(self._known) > IDLE_COUNT_MAX:
            del self._known[next(key for key, one in self._known.items() if not one.users)]
        try:
            await receiver.enter()
            try:
                is_crowded = receiver.pace.strikes and self.slow_count > PARKED_COUNT_MAX
                secs = 2 * SLOW_SECS if is_crowded else PLACE_SECS
                async with self._places.place(receiver.pace, secs, LATER_SECS):
                    yield receiver
            finally:
                receiver.leave()
        finally:
            receiver.users -= 1
            if not receiver.users:
                self._in_use.remove(receiver)
