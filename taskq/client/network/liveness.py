"""Decides whether the node at the other end of a `Connection` is still responding.

A silent node is first pinged, then suspected of having lost its leadership, and finally counted as
dead.

A long poll is a request that the node holds ("parks") until there is something to return. All other
requests are urgent. Silence is noticed sooner while an urgent request is in flight.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from taskq.client.network.in_flight import InFlight

# A tick is the normal time between two health checks. It is the node's timeout for idle
# connections, divided by this number.
TICKS = 12
# A ping is sent at least once in this many ticks, to keep the connection open.
_KEEPALIVE_TICKS: Final = 3
# If requests are unanswered and the node is silent for this many ticks, a ping is sent.
_PING_AFTER_TICKS: Final = 2
# After this many ticks of such silence, the node counts as dead. This is well below a call's
# default timeout, which leaves time to try another node.
_DEAD_AFTER_TICKS: Final = 4

# If an urgent request is unanswered and the node is silent for this long, a ping is sent.
PROBE_SECONDS = 0.3
# After this much silence, other nodes are asked who the leader is. That is necessary because a
# machine that hangs does not close its connections.
SUSPECT_SECONDS = 0.6
# The time between health checks while urgent requests are in flight.
FAST_TICK_SECONDS = 0.15
# The faster checks continue for at least this long, even if those requests are answered.
FAST_PERIOD_SECONDS = 1.0


class Diagnosis(NamedTuple):
    """The result of one health check."""

    quiet_seconds: float  # How long the node has been silent while requests were in flight.
    needs_ping: bool
    is_suspect: bool  # Whether other nodes should be asked who the leader is.
    is_dead: bool


class Liveness:
    """Measures a node's silence, and schedules health checks. Times are on the loop's clock."""

    def __init__(self, loop: asyncio.AbstractEventLoop, in_flight: InFlight) -> None:
        self._loop = loop
        self._in_flight = in_flight
        self._on_tick: Callable[[], None] | None = None  # Set between `start` and `stop`.
        self._tick_seconds = 0.0  # The normal time between two checks.
        self._tick_handle: asyncio.TimerHandle | None = None
        self._tick_at = 0.0  # When the next check is due.
        self.received_at = 0.0  # When the node last showed a sign of life.
        self._awaiting_since = 0.0  # Since when requests have been in flight without a break.
        self._urgent_since = 0.0  # The same for urgent requests.
        self.pinged_at = 0.0  # When the last ping was sent.
        self._buffered_size = 0  # The size of the write buffer at the last check.

    def start(self, idle_timeout_ms: int, on_tick: Callable[[], None]) -> None:
        """Schedules the first check. `on_tick` must call `diagnose`, and then `schedule_next`.

        `idle_timeout_ms` is the time after which the node closes an idle connection.
        """
        self._on_tick = on_tick
        self.pinged_at = self._loop.time()
        idle_timeout_seconds = max(idle_timeout_ms, 1_000) / 1000
        self._tick_seconds = idle_timeout_seconds / TICKS
        self._schedule_tick(self._tick_seconds)

    def stop(self) -> None:
        """Cancels the next check."""
        self._on_tick = None
        if self._tick_handle is not None:
            self._tick_handle.cancel()

    def connected(self) -> None:
        """Records that the socket has been opened."""
        now = self._loop.time()
        self.received_at = now
        self._awaiting_since = now

    def expect_reply(self, is_long_poll: bool) -> None:
        """Starts timing a request. Call it before the request is added to those in flight.

        An urgent request also speeds up the health checks.
        """
        count = len(self._in_flight.requests)
        if count == 0:
            self._awaiting_since = self._loop.time()
        # The counts are equal if all requests in flight are long polls.
        is_first_urgent = not is_long_poll and count == self._in_flight.parked_count
        if is_first_urgent and self._on_tick is not None:
            now = self._loop.time()
            self._urgent_since = now
            if self._tick_at - now > FAST_TICK_SECONDS:
                self._schedule_tick(FAST_TICK_SECONDS)

    def diagnose(self, now: float, buffered: int) -> Diagnosis:
        """Checks the node's health. `buffered` is the current size of the write buffer."""
        if buffered < self._buffered_size:
            # The write buffer has shrunk, so the node is reading. That counts as a sign of life.
            self.received_at = now
        self._buffered_size = buffered
        quiet = self._quiet_seconds(now)
        is_dead = quiet >= _DEAD_AFTER_TICKS * self._tick_seconds and not self.may_be_uploading()
        urgent_quiet = 0.0  # How long the node has been silent with urgent requests in flight.
        if self._in_flight.has_urgent():
            urgent_quiet = now - max(self.received_at, self._urgent_since)
        is_slow = urgent_quiet >= PROBE_SECONDS or quiet >= _PING_AFTER_TICKS * self._tick_seconds
        needs_keepalive = now - self.pinged_at >= _KEEPALIVE_TICKS * self._tick_seconds
        return Diagnosis(
            quiet_seconds=quiet,
            needs_ping=is_slow or needs_keepalive,
            is_suspect=urgent_quiet >= SUSPECT_SECONDS,
            is_dead=is_dead,
        )

    def schedule_next(self, now: float, had_urgent: bool) -> None:
        """Schedules the next check. `had_urgent` says whether this check found urgent requests."""
        if had_urgent or now - self._urgent_since < FAST_PERIOD_SECONDS:
            self._schedule_tick(min(FAST_TICK_SECONDS, self._tick_seconds))
        else:
            self._schedule_tick(self._tick_seconds)

    def may_be_uploading(self) -> bool:
        """Returns whether the node may be silent only because it is receiving a large request."""
        return self._quiet_seconds(self._loop.time()) < self._in_flight.upload_seconds()

    def _quiet_seconds(self, now: float) -> float:
        """Returns how long the node has been silent while requests were in flight."""
        if not self._in_flight.requests:
            return 0.0
        return now - max(self.received_at, self._awaiting_since)

    def _schedule_tick(self, seconds: float) -> None:
        on_tick = self._on_tick
        if on_tick is None:
            return
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        self._tick_at = self._loop.time() + seconds
        self._tick_handle = self._loop.call_later(seconds, on_tick)
