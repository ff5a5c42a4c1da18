"""An event loop clock that does not advance while the machine stalls.

It counts only the loop's computing time, and the intended length of its waits. If both ends of a
connection share the loop, deadlines and durations therefore behave as on an idle machine. Use `now`
to read the clock.
"""

import asyncio
import time
from typing import Any


def now() -> float:
    """Returns the time of the running loop."""
    return asyncio.get_running_loop().time()


class SteadyClock:
    """Replaces the clock of `loop`, which must be a standard asyncio loop in this thread."""

    def __init__(self, loop: Any) -> None:
        self._now = loop.time()
        self._cpu_secs = time.thread_time()
        self._select = loop._selector.select
        loop.time = lambda: self._now
        loop._selector.select = self._wait

    def _wait(self, timeout: float | None) -> Any:
        """Waits for I/O, and advances the clock by the CPU time used and by the intended wait."""
        cpu_secs = time.thread_time()
        self._now += cpu_secs - self._cpu_secs
        self._cpu_secs = cpu_secs
        events = self._select(0)
        if events or timeout == 0:
            return events
        began = time.monotonic()
        events = self._select(timeout)
        waited_secs = time.monotonic() - began
        self._now += waited_secs if timeout is None else min(waited_secs, timeout)
        return events
