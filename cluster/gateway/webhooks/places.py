"""Shares this gateway's places for requests among the receivers, so that slow ones delay no other.

A receiver is slow if its last request took long, or if one under way does. Three quarters of the
places are for all receivers. The rest is a reserve for those that are not slow. If the reserve is
full, a request in it that has turned out to be slow is aborted for the one that waits. A slow
receiver is given another chance there after a time that doubles, so one bad moment does not last.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

# A request that takes longer is slow. Seconds.
SLOW_SECS = 1.0
_STRIKES_MAX = 10


class Later(Exception):
    """A delivery has not had its attempt. It should wait for `secs`."""

    def __init__(self, secs: float) -> None:
        super().__init__(secs)
        self.secs = secs


class Pace:
    """How fast one receiver is. `is_slow` is None until a request has shown it."""

    def __init__(self) -> None:
        self.is_slow: bool | None = None
        self.running = 0
        self.overdue = 0
        self.strikes = 0  # how often it has turned out to be slow since it was last fast
        self._doubted_until = 0.0

    def was_slow(self, now: float) -> None:
        """A request has taken too long."""
        if not self.is_slow:
            self._doubted_until = now + (2 ** min(self.strikes, _STRIKES_MAX) - 1) * SLOW_SECS
            self.is_slow, self.strikes = True, self.strikes + 1

    def may_be_fast(self, now: float) -> bool:
        """Whether it may use the reserve."""
        if self.is_slow and not self.running and now >= self._doubted_until:
            self.is_slow = None
        return not self.is_slow


class _Request:
    def __init__(self, pace: Pace, limit: asyncio.Timeout) -> None:
        self.pace = pace
        self.limit = limit
        self.turn = asyncio.Event()
        self.timer: asyncio.TimerHandle | None = None
        self.is_overdue = self.is_aborted = False


class Places:
    """See the module. `slowed` is called when a request has turned out to be slow."""

    def __init__(self, count: int, slowed: Callable[[], None]) -> None:
        self._reserve_count = max(count // 4, min(count - 1, 1))
        self._common_count = count - self._reserve_count
        self._slowed = slowed
        self._common: list[_Request] = []
        self._reserve: list[_Request] = []  # the oldest first
        self._waiting: dict[Pace, list[_Request]] = {}  # receivers take turns

    @asynccontextmanager
    async def place(self, pace: Pace, wait_secs: float, later_secs: float) -> AsyncIterator[None]:
        """The time for one request. Raises Later if there is no place within `wait_secs`, or if the
        request is aborted."""
        limit = asyncio.timeout(wait_secs)
        request = _Request(pace, limit)
        try:
            async with limit:
                self._waiting.setdefault(pace, []).append(request)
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
        request.pace.was_slow(asyncio.get_running_loop().time())
        request.pace.overdue += 1
        self._hand_out()
        self._slowed()

    def _leave(self, request: _Request) -> None:
        if not request.turn.is_set():
            self._stop_waiting(request)
            return
        (self._reserve if request in self._reserve else self._common).remove(request)
        pace = request.pace
        pace.running -= 1
        pace.overdue -= request.is_overdue
        if request.timer is not None:
            request.timer.cancel()
            if not request.is_overdue and not pace.overdue:
                pace.is_slow, pace.strikes = False, 0
        self._hand_out()

    def _hand_out(self) -> None:
        while self._waiting and len(self._common) < self._common_count:
            self._begin(next(iter(self._waiting.values()))[0], self._common)
        now = asyncio.get_running_loop().time()
        wanted = [pace for pace in self._waiting if pace.may_be_fast(now)]
        slow = [one for one in self._reserve if one.is_overdue]
        # Receivers that are known to be fast come first. Any other gets a single place.
        for pace in sorted(wanted, key=lambda one: (one.is_slow is None, one.strikes)):
            count = None if pace.is_slow is False else int(not pace.running)
            for request in self._waiting[pace][:count]:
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
        request.pace.running += 1
        request.turn.set()

    def _stop_waiting(self, request: _Request) -> None:
        own = self._waiting.pop(request.pace)
        own.remove(request)
        if own:
            self._waiting[request.pace] = own
