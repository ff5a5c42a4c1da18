"""Provides the timer that makes the driver run a round of its work when no event arrives."""

import asyncio
from collections.abc import Callable

# The longest time between two rounds. Rounds advance the cluster's time, even on an idle node.
WAKE_SECS = 0.25


class RoundTimer:
    """Calls `on_due` at the earliest time that was requested since the timer last fired."""

    def __init__(self, on_due: Callable[[], None]) -> None:
        self._on_due = on_due
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._due = 0.0  # when `_handle` fires, in loop time

    def fire_by(self, due: float) -> None:
        """Makes the timer fire no later than the loop time `due`, and within `WAKE_SECS`."""
        due = min(due, self._loop.time() + WAKE_SECS)
        if self._handle is not None:
            if self._due <= due:
                return
            self._handle.cancel()
        self._due = due
        self._handle = self._loop.call_at(due, self._fire)

    def stop(self) -> None:
        """Cancels the pending call, because the driver has stopped."""
        if self._handle is not None:
            self._handle.cancel()

    def _fire(self) -> None:
        self._handle = None
        self._on_due()
