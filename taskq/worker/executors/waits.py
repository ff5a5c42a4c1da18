"""Which runs of a worker wait for other tasks or for room. If all do, none may ever go on.

Any thread may call it.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable


class Waits:
    """`slots`: how many runs there can be. `tell(token, stuck)` is called for each run that waits
    when this changes."""

    def __init__(self, slots: int, tell: Callable[[int, bool], None]) -> None:
        self._slots = slots
        self._tell = tell
        self._lock = threading.Lock()
        self._waiting: Counter[int] = Counter()  # a run may wait for several tasks at once

    def changed(self, token: int, begins: bool) -> None:
        """The run with this token begins to wait, or goes on."""
        with self._lock:
            self._waiting[token] += 1 if begins else -1
            if self._waiting[token] <= 0:
                del self._waiting[token]
            self._tell_all()

    def ended(self, token: int) -> None:
        """The run has ended, perhaps while it waited."""
        if self._waiting:
            with self._lock:
                if self._waiting.pop(token, 0):
                    self._tell_all()

    def _tell_all(self) -> None:
        stuck = len(self._waiting) >= self._slots
        for token in self._waiting:
            self._tell(token, stuck)
