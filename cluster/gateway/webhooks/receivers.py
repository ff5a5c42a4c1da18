"""Decides when the gateway may send the next webhook to a receiver, which is a host and a port.

A delivery must pass two concurrency limits. `Receiver` limits the requests to one receiver.
`Places` limits the requests to all receivers together, and each request occupies one place. A
delivery that waits too long raises `Later`, and returns to the queue for a while.

A quarter of the places, called the *reserve*, is kept for fast receivers. A receiver gets a
*strike* each time it is found to be slow, and loses all strikes when it is fast again.

Newer clusters also limit how many deliveries they hand out per receiver. The limits in this module
apply in addition.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from taskq.messages.webhook_url import Origin

# How long a delivery waits to pass its receiver's limit.
TURN_SECS = 1.0
# How long a postponed delivery stays in the queue.
LATER_SECS = 5.0
# How long a delivery waits for a place. A long wait is useful, because the cluster hands out only a
# limited number of deliveries per receiver. While these wait here, the rest stays in the queue.
PLACE_SECS = 60.0
# How many deliveries to slow receivers may wait the full `PLACE_SECS`. Any others return to the
# queue after a brief wait, which bounds the number of deliveries that this gateway holds.
PARKED_COUNT_MAX = 8000
# A receiver counts as down after this many requests in a row without a response.
DOWN_COUNT = 32
# The minimum interval between two requests to a receiver that is down.
DOWN_GAP_SECS = 0.25
# The longest time for which a `Retry-After` delays other deliveries to the same receiver. It is
# limited because many tenants may share a host.
PAUSE_SECS_MAX = 300.0
# Beyond this many known receivers, the least recently used idle receiver is forgotten.
IDLE_COUNT_MAX = 10_000
# A request that takes longer than this is slow.
SLOW_SECS = 1.0
# Each strike excludes a receiver from the reserve for about twice as long as the previous strike.
# The period stops growing after this many strikes.
_STRIKES_MAX = 10


class Later(Exception):
    """Raised to postpone a delivery by `secs` seconds, without using up an attempt."""

    def __init__(self, secs: float) -> None:
        super().__init__(secs)
        self.secs = secs


class Receiver:
    """Limits the requests to one host and port."""

    def __init__(self, concurrency: int) -> None:
        self.users = 0  # deliveries to this receiver that are waiting or being sent
        self.speed = Responsiveness()
        self._semaphore = asyncio.Semaphore(concurrency)
        self._failures = 0  # requests in a row without a response
        self._next_at = 0.0  # the earliest start of the next request, on the event loop's clock

    def responded(self) -> None:
        """Records that the receiver sent a response, with any status."""
        self._failures = 0

    def was_silent(self) -> None:
        """Records that the receiver was unreachable, or did not respond in time."""
        self._failures += 1

    def pause(self, secs: float) -> None:
        """Delays new requests to this receiver by `secs` seconds, up to `PAUSE_SECS_MAX`."""
        until = asyncio.get_running_loop().time() + min(secs, PAUSE_SECS_MAX)
        self._next_at = max(self._next_at, until)

    async def enter(self) -> None:
        """Waits until a request may be sent to this receiver.

        Raises Later if that would take longer than `TURN_SECS`.
        """
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(TURN_SECS):
                await self._semaphore.acquire()
                try:
                    while (pause_secs := self._next_at - loop.time()) > 0:
                        if pause_secs > TURN_SECS:
                            raise Later(pause_secs)
                        await asyncio.sleep(pause_secs)
                except BaseException:
                    self._semaphore.release()
                    raise
        except TimeoutError:
            raise Later(LATER_SECS) from None
        if self._failures >= DOWN_COUNT:
            self.pause(DOWN_GAP_SECS)

    def leave(self) -> None:
        """Records that a request has ended."""
        self._semaphore.release()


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
        self._known: dict[tuple[str, int], Receiver] = {}  # least recently used first

    @property
    def slow_count(self) -> int:
        """The number of deliveries to slow receivers that are waiting or being sent."""
        return sum(receiver.users for receiver in self._in_use if receiver.speed.strikes)

    @asynccontextmanager
    async def turn(self, origin: Origin) -> AsyncIterator[Receiver]:
        """Waits until both limits allow a request to `origin`, which the block then sends.

        Raises Later if the delivery must be postponed.
        """
        name = origin.host, origin.port
        # Reinserting the receiver marks it as the most recently used.
        receiver = self._known.pop(name, None) or Receiver(self._concurrency)
        self._known[name] = receiver
        receiver.users += 1
        self._in_use.add(receiver)
        if len(self._known) > IDLE_COUNT_MAX:
            oldest_idle = next(key for key, known in self._known.items() if not known.users)
            del self._known[oldest_idle]
        try:
            await receiver.enter()
            try:
                # A receiver with strikes has been slow. See `PARKED_COUNT_MAX`.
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
    """Tracks whether one receiver responds quickly."""

    def __init__(self) -> None:
        self.is_slow: bool | None = None  # None while the speed is unknown
        self.running = 0  # requests in progress
        self.overdue = 0  # requests in progress that have exceeded `SLOW_SECS`
        self.strikes = 0  # how often the receiver was found slow since it was last fast
        self._barred_until = 0.0  # when a slow receiver may try the reserve again

    def was_slow(self, now: float) -> None:
        """Records that a request has exceeded `SLOW_SECS`."""
        if not self.is_slow:
            # 0, 1, 3, 7, ... times `SLOW_SECS`.
            barred_secs = (2 ** min(self.strikes, _STRIKES_MAX) - 1) * SLOW_SECS
            self._barred_until = now + barred_secs
            self.is_slow = True
            self.strikes += 1

    def may_be_fast(self, now: float) -> bool:
        """Returns whether the receiver may use the reserve (see `Places`).

        Resets the speed of an idle, slow receiver to unknown once its exclusion has ended.
        """
        if self.is_slow and not self.running and now >= self._barred_until:
            self.is_slow = None
        return not self.is_slow


class _Request:
    """A request that occupies a place, or waits for one."""

    def __init__(self, speed: Responsiveness, limit: asyncio.Timeout) -> None:
        self.speed = speed
        self.limit = limit  # expires to end the wait, or to abort the request
        self.turn = asyncio.Event()  # set when the request gets a place
        self.timer: asyncio.TimerHandle | None = None  # marks the request as overdue
        self.is_overdue = False
        self.is_aborted = False


class Places:
    """Shares `count` concurrent requests, so that slow receivers do not delay fast receivers.

    A receiver is slow if its last request, or a request in progress, has exceeded `SLOW_SECS`.
    Three quarters of the places are open to all receivers. The rest is a reserve for receivers that
    are not slow. If the reserve is full, a slow request in it is aborted in favour of a waiting
    request.

    A slow receiver is excluded from the reserve only temporarily. The exclusion doubles each time
    the receiver is found slow again.

    `slowed` is called whenever a request becomes slow.
    """

    def __init__(self, count: int, slowed: Callable[[], None]) -> None:
        # The reserve has at least one place, unless there is only one place in total.
        reserve_count_min = min(count - 1, 1)
        self._reserve_count = max(count // 4, reserve_count_min)
        self._common_count = count - self._reserve_count
        self._slowed = slowed
        self._common: list[_Request] = []
        self._reserve: list[_Request] = []  # the oldest first
        # The waiting requests of each receiver, which is represented by its `Responsiveness`.
        # Receivers take turns in the order of this dict.
        self._waiting: dict[Responsiveness, list[_Request]] = {}

    @asynccontextmanager
    async def place(
        self, speed: Responsiveness, wait_secs: float, later_secs: float
    ) -> AsyncIterator[None]:
        """Occupies a place for the duration of the block.

        Raises `Later(later_secs)` if no place is free within `wait_secs`, or if the request is
        aborted.
        """
        limit = asyncio.timeout(wait_secs)
        request = _Request(speed, limit)
        try:
            async with limit:
                self._waiting.setdefault(speed, []).append(request)
                self._hand_out()
                await request.turn.wait()
                limit.reschedule(None)  # the wait is over, so disable its timeout
                request.timer = asyncio.get_running_loop().call_later(
                    SLOW_SECS, self._mark_overdue, request
                )
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise Later(later_secs) from None
        finally:
            self._leave(request)

    def _mark_overdue(self, request: _Request) -> None:
        request.is_overdue = True
        request.speed.was_slow(asyncio.get_running_loop().time())
        request.speed.overdue += 1
        self._hand_out()
        self._slowed()

    def _leave(self, request: _Request) -> None:
        """Removes a request that has ended, and passes its place on."""
        if not request.turn.is_set():
            self._stop_waiting(request)
            return
        places = self._reserve if request in self._reserve else self._common
        places.remove(request)
        speed = request.speed
        speed.running -= 1
        if request.is_overdue:
            speed.overdue -= 1
        if request.timer is not None:  # the request was started
            request.timer.cancel()
            if not request.is_overdue and not speed.overdue:
                # This request was fast, and no other request to the receiver is overdue.
                speed.is_slow = False
                speed.strikes = 0
        self._hand_out()

    def _hand_out(self) -> None:
        """Assigns free places to waiting requests, and aborts slow requests in the reserve."""
        while self._waiting and len(self._common) < self._common_count:
            requests_of_next_receiver = next(iter(self._waiting.values()))
            oldest_request = requests_of_next_receiver[0]
            self._begin(oldest_request, self._common)
        now = asyncio.get_running_loop().time()
        eligible = [speed for speed in self._waiting if speed.may_be_fast(now)]
        overdue = [request for request in self._reserve if request.is_overdue]
        # Fill the reserve. Fast receivers (`is_slow` is False) come first. Receivers of unknown
        # speed (None) follow, beginning with the fewest strikes.
        for speed in sorted(eligible, key=lambda speed: (speed.is_slow is None, speed.strikes)):
            if speed.is_slow is False:
                requests = list(self._waiting[speed])
            elif speed.running:
                # The speed is unknown, and such a receiver gets only one request at a time.
                requests = []
            else:
                requests = self._waiting[speed][:1]
            for request in requests:
                if len(self._reserve) < self._reserve_count:
                    self._begin(request, self._reserve)
                    continue
                if not overdue:
                    return
                # The reserve is full, so abort its oldest slow request by expiring that request's
                # timeout. `_leave` then hands out the freed place.
                victim = overdue.pop(0)
                if not victim.is_aborted:
                    victim.is_aborted = True
                    victim.limit.reschedule(0)

    def _begin(self, request: _Request, places: list[_Request]) -> None:
        self._stop_waiting(request)
        places.append(request)
        request.speed.running += 1
        request.turn.set()

    def _stop_waiting(self, request: _Request) -> None:
        """Removes a waiting request, and moves its receiver to the end of the waiting order."""
        requests = self._waiting.pop(request.speed)
        requests.remove(request)
        if requests:
            self._waiting[request.speed] = requests
