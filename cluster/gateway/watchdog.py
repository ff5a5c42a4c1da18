"""Judges the gateway's process by its signs of life. Pure.

    starting --first beat--> serving --no beat for the limit--> frozen: the node kills it

The gateway's event loop sends a beat every second, also when it is busy. A process that sends none
but uses the processor may only be slow, and gets more time.
"""

from __future__ import annotations

BEAT_SECS = 1.0
# Without a beat for so long it counts as down, before it is killed. Seconds.
SILENT_SECS = 3.0
# A process that uses the processor has so many times the limit: while it serves, while it starts.
BUSY_FACTOR, STARTING_FACTOR = 3, 10
STARTING_SECS_MIN = 120.0
# Between two looks at most this time counts: a machine that was suspended has not stood still.
LOOK_SECS_MAX = 1.0


class Watchdog:
    """One life of the process. `limit_secs`: how long it may make no progress."""

    def __init__(self, limit_secs: float, now: float) -> None:
        self._limit_secs = max(limit_secs, SILENT_SECS)
        self._looked_at = now
        self._cpu_ticks: int | None = 0
        self._still_secs = 0.0  # without a beat and without using the processor
        self.silent_secs = 0.0  # without a beat
        self.has_started = False

    def beat(self) -> None:
        """The gateway's loop has run."""
        self.has_started = True
        self.silent_secs = self._still_secs = 0.0

    def look(self, now: float, cpu_ticks: int | None) -> None:
        """Called at least once a second. `cpu_ticks`: the processor time that the process has used;
        None if it is at work, or may be."""
        passed = min(max(now - self._looked_at, 0.0), LOOK_SECS_MAX)
        self.silent_secs += passed
        is_still = cpu_ticks is not None and cpu_ticks == self._cpu_ticks
        self._still_secs = self._still_secs + passed if is_still else 0.0
        self._looked_at, self._cpu_ticks = now, cpu_ticks

    @property
    def is_frozen(self) -> bool:
        """Whether it is to be killed."""
        most = BUSY_FACTOR * self._limit_secs
        if not self.has_started:
            most = max(STARTING_FACTOR * self._limit_secs, STARTING_SECS_MIN)
        return self._still_secs >= self._limit_secs or self.silent_secs >= most

    def trouble(self) -> str:
        """Why it does not serve; empty if it does."""
        if not self.has_started:
            return "the gateway is starting"
        if self.silent_secs >= SILENT_SECS:
            return f"the gateway has not responded for {self.silent_secs:.0f} s"
        return ""
