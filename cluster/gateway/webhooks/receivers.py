"""Decides when this gateway may send the next request to a receiver, which is a host and a port.

A delivery passes two limits: that of its `Receiver`, and then `Places`, which all receivers share.
If it cannot pass soon, it goes back to the queue for a while (`Later`), so that it takes no place
from the deliveries to other receivers.

From feature level 3 on, the machine has a lane for each receiver. The limits here apply on top of
that, and also to deliveries that an older version has made.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from taskq.messages.webhook_url import Origin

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
# A request that takes longer is slow. Seconds.
SLOW_SECS = 1.0
_STRIKES_MAX = 10


class Later(Exception):
    """A delivery has not had its attempt. It should wait for `secs`."""

    def __init__(self, secs: float) -> None:
        super().__init__(secs)
        self.secs = secs


class Receiver:
    """One host and port. Times are the loop's."""

    def __init__(self, concurrency: int) -> None:
        self.users = 0
        self.speed = Responsiveness()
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
    """All receivers that this gateway knows.

    At most `concurrency` requests go to one receiver at once, and `place_count` to all of them.
    `slowed` is called when `slow_count` may have grown.
    """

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
        return sum(one.users for one in self._in_use if one.speed.strikes)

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
                is_crowded = receiver.speed.strikes and self.slow_count > PARKED_COUNT_MAX
                secs = 2 * SLOW_SECS if is_crowded else PLACE_SECS
                async with self._places.place(receiver.speed, secs, LATER_SECS):
                    yield receiver
            finally:
                receiver.leave()
        finally:
            receiver.users -= 1
            if not receiver.users:
                self._in_use.remove(receiver)


class Responsiveness:
    """How fast one receiver is. `is_slow` is None until a request has shown it."""

    def __init__(self) -> None:
        self.is_slow: bool | None = None
        self.running = 0
        self.overdue = 0
        self.strikes = 0  # how often it has turned out to be slow since it was last fast
        self._barred_until = 0.0

    def was_slow(self, now: float) -> None:
        """A request has taken too long."""
        if not self.is_slow:
            self._barred_until = now + (2 ** min(self.strikes, _STRIKES_MAX) - 1) * SLOW_SECS
            self.is_slow, self.strikes = True, self.strikes + 1

    def may_be_fast(self, now: float) -> bool:
        """Whether it may use the reserve."""
        if self.is_slow and not self.running and now >= self._barred_until:
            self.is_slow = None
        return not self.is_slow


class _Request:
    def __init__(self, speed: Responsiveness, limit: asyncio.Timeout) -> None:
        self.speed = speed
        self.limit = limit
        self.turn = asyncio.Event()
        self.timer: asyncio.TimerHandle | None = None
        self.is_overdue = self.is_aborted = False


class Places:
    """Shares `count` concurrent requests among the receivers, so that slow ones delay no other.

    A receiver is slow if its last request took long, or if one under way does. Three quarters of
    the places are for all receivers. The rest is a reserve for those that are not slow. If the
    reserve is full, a request in it that has turned out to be slow is aborted for one that waits.
    A slow receiver gets another chance there after a time that doubles, so that one bad moment does
    not last.

    `slowed` is called when a request has turned out to be slow.
    """

    def __init__(self, count: int, slowed: Callable[[], None]) -> None:
        self._reserve_count = max(count // 4, min(count - 1, 1))
        self._common_count = count - self._reserve_count
        self._slowed = slowed
        self._common: list[_Request] = []
        self._reserve: list[_Request] = []  # the oldest first
        self._waiting: dict[Responsiveness, list[_Request]] = {}  # receivers take turns

    @asynccontextmanager
    async def place(
        self, speed: Responsiveness, wait_secs: float, later_secs: float
    ) -> AsyncIterator[None]:
        """The time for one request. Raises Later if there is no place within `wait_secs`, or if the
        request is aborted."""
        limit = asyncio.timeout(wait_secs)
        request = _Request(speed, limit)
        try:
            async with limit:
                self._waiting.setdefault(speed, []).append(request)
                self._hand_out()
                await request.turn.wait()
                limit.reschedule(None)
                request.timer = asyncio.get_running_loop().call_later(
                    SLOW_SECS, self._is_overdue, request
                )
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise Later(later_secs) from None
        finally:
            self._leave(request)

    def _is_overdue(self, request: _Request) -> None:
        request.is_overdue = True
        request.speed.was_slow(asyncio.get_running_loop().time())
        request.speed.overdue += 1
        self._hand_out()
        self._slowed()

    def _leave(self, request: _Request) -> None:
        if not request.turn.is_set():
            self._stop_waiting(request)
            return
        (self._reserve if request in self._reserve else self._common).remove(request)
        speed = request.speed
        speed.running -= 1
        speed.overdue -= request.is_overdue
        if request.timer is not None:
            request.timer.cancel()
            if not request.is_overdue and not speed.overdue:
                speed.is_slow, speed.strikes = False, 0
        self._hand_out()

    def _hand_out(self) -> None:
        while self._waiting and len(self._common) < self._common_count:
            self._begin(next(iter(self._waiting.values()))[0], self._common)
        now = asyncio.get_running_loop().time()
        wanted = [speed for speed in self._waiting if speed.may_be_fast(now)]
        slow = [one for one in self._reserve if one.is_overdue]
        # Receivers that are known to be fast come first. Any other gets a single place.
        for speed in sorted(wanted, key=lambda one: (one.is_slow is None, one.strikes)):
            count = None if speed.is_slow is False else int(not speed.running)
            for request in self._waiting[speed][:count]:
                if len(self._reserve) < self._reserve_count:
                    self._begin(request, self._reserve)
                elif not slow:
                    return
                elif not (victim := slow.pop(0)).is_aborted:
                    victim.is_aborted = True
                    victim.limit.reschedule(0)

    def _begin(self, request: _Request, places: list[_Request]) -> None:
        self._stop_waiting(request)
        places.append(request)
        request.speed.running += 1
        request.turn.set()

    def _stop_waiting(self, request: _Request) -> None:
        own = self._waiting.pop(request.speed)
        own.remove(request)
        if own:
            self._waiting[request.speed] = own
