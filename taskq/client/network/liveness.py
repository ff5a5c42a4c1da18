"""Decides whether the node at the other end of a `Connection` is still responding.

A quiet node is first pinged, and then suspected of having lost its leadership. If the ping stays
unanswered, the connection counts as *silent*, and the client replaces it with any that works. If it
finds none, the connection finally counts as dead.

A node cannot see a ping that is behind a large request, or while it has stopped reading. It then
shows that it is alive by repeating its announcement of the leader.

A long poll is a request that the node holds ("parks") until there is something to return. All other
requests are urgent. Silence is noticed sooner while an urgent request is in flight.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from taskq.client.network.in_flight import InFlight
from taskq.limits import KIB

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
# A connection is silent if nothing has followed a ping for this long.
SILENT_SECONDS = 1.5
# The slowest expected network, in bytes per second.
_SLOWEST_RATE: Final = 32 * KIB
# A transfer may stall for this long before it is started again, if the node is still reachable.
STALL_SECONDS = 4.0
# This many received bytes are a sign of life, because the reply to a ping may be behind them.
_PROGRESS_SIZE: Final = 4 * KIB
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
        self._alive_at = 0.0  # When the node last showed a sign of life.
        self._received_at = 0.0  # When the last bytes arrived.
        self._received_size = 0  # The bytes that have arrived since the last sign of life.
        self._arriving_size = 0  # The full size of a reply that has begun to arrive.
        self.unreachable_at = 0.0  # When a new connection to the node last got no answer.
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
        self._alive_at = now
        self._awaiting_since = now

    def received(self, size: int, arriving_size: int) -> None:
        """Records received bytes. `arriving_size` is that of the frame they leave incomplete.

        A few replies to long polls are no sign of life. They still arrive when nothing reaches the
        node any more.
        """
        self._received_at = self._loop.time()
        self._received_size += size
        self._arriving_size = arriving_size
        if arriving_size or self._received_size >= _PROGRESS_SIZE:
            self.note_life()

    def note_life(self) -> None:
        """Counts the last received bytes as a sign of life."""
        self._alive_at = self._received_at
        self._received_size = 0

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
            self._alive_at = now
        self._buffered_size = buffered
        quiet = self._quiet_seconds(now)
        is_dead = (
            quiet >= _DEAD_AFTER_TICKS * self._tick_seconds and quiet >= self._transfer_seconds()
        )
        urgent_quiet = 0.0  # How long the node has been silent with urgent requests in flight.
        if self._in_flight.has_urgent():
            urgent_quiet = now - max(self._alive_at, self._urgent_since)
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

    def is_silent(self) -> bool:
        """Returns whether the connection should be replaced, if another one can be opened."""
        if not self._in_flight.has_urgent():
            return False
        # Count from the ping, because this process may have been too busy to send it in time.
        since = max(self._alive_at, self._urgent_since, self.pinged_at)
        return self._loop.time() - since >= SILENT_SECONDS and not self.may_be_transferring()

    def may_be_transferring(self) -> bool:
        """Returns whether a slow transfer to or from a reachable node may explain the silence."""
        if self.unreachable_at > self._alive_at:
            return False
        seconds = self._transfer_seconds()
        if self._in_flight.has_resent_call():
            # Be more patient this time, or a slow transfer could be started again for ever.
            patience = max(seconds, STALL_SECONDS)
        else:
            patience = min(seconds, STALL_SECONDS)
        return self._quiet_seconds(self._loop.time()) < patience

    def _transfer_seconds(self) -> float:
        """Returns how long the slowest network needs for the frames that may be in transit."""
        return (self._in_flight.awaited_size() + self._arriving_size) / _SLOWEST_RATE

    def _quiet_seconds(self, now: float) -> float:
        """Returns how long the node has been silent while requests were in flight."""
        if not self._in_flight.requests:
            return 0.0
        return now - max(self._alive_at, self._awaiting_since)

    def _schedule_tick(self, seconds: float) -> None:
        on_tick = self._on_tick
        if on_tick is None:
            return
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        self._tick_at = self._loop.time() + seconds
        self._tick_handle = self._loop.call_later(seconds, on_tick)
