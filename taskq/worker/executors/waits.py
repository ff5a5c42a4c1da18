"""Which runs of a worker wait for other tasks or for room. If all do, none may ever go on.

Any thread may call it.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable


class Waits:
    """`slots`: how many runs there can be. `tell(token, stuck)` is called for each run that waits
    when this changes. `is_stopping()`: whether the worker claims nothing more."""

    def __init__(
        self, slots: int, tell: Callable[[int, bool], None], is_stopping: Callable[[], bool]
    ) -> None:
        self._slots = slots
        self._tell = tell
        self._is_stopping = is_stopping
        self._lock = threading.Lock()
        # A run may wait for several things at once.
        self._for_tasks: Counter[int] = Counter()
        self._for_room: Counter[int] = Counter()

    def changed(self, token: int, begins: bool, for_room: bool) -> None:
        """The run with this token begins to wait, or goes on."""
        with self._lock:
            waiting = self._for_room if for_room else self._for_tasks
            waiting[token] += 1 if begins else -1
            if waiting[token] <= 0:
                del waiting[token]
            self._tell_all()

    def ended(self, token: int) -> None:
        """The run has ended, perhaps while it waited."""
        if self._for_tasks or self._for_room:
            with self._lock:
                if self._for_tasks.pop(token, 0) + self._for_room.pop(token, 0):
                    self._tell_all()

    def _tell_all(self) -> None:
        """A wait for room ends by itself, so it makes no wait for a task hopeless."""
        for token in self._for_tasks:
            self._tell(token, len(self._for_tasks) >= self._slots)
        is_full = len(self._for_tasks.keys() | self._for_room.keys()) >= self._slots
        for token in self._for_room.keys() - self._for_tasks.keys():
            self._tell(token, is_full or self._is_stopping())
