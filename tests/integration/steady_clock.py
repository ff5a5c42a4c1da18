"""An event loop clock that does not advance while the machine stalls.

It counts only the loop's computing time, and the intended length of its waits. If both ends of a
connection share the loop, deadlines and durations therefore behave as on an idle machine. Use `now`
to read the clock.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any


def now() -> float:
    """The time of the running loop."""
    return asyncio.get_running_loop().time()


class SteadyClock:
    """Becomes the clock of `loop`, which is asyncio's own and runs in this thread."""

    def __init__(self, loop: Any) -> None:
        self._now = loop.time()
        self._computed = time.thread_time()
        self._select = loop._selector.select
        loop.time = lambda: self._now
        loop._selector.select = self._wait

    def _wait(self, timeout: float | None) -> Any:
        before, self._computed = self._computed, time.thread_time()
        self._now += self._computed - before
        if (events := self._select(0)) or timeout == 0:
            return events
        began = time.monotonic()
        events = self._select(timeout)
        waited = time.monotonic() - began
        self._now += waited if timeout is None else min(waited, timeout)
        return events
