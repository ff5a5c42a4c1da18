"""Wakes a thread that waits for an event loop in another thread."""

from __future__ import annotations

import threading


class Bell:
    """One thread rings, and one waits. A ring is kept until the next wait.

    A signal handler may raise an exception anywhere in the waiting thread. In a `Future`, an
    `Event` or a `Queue` that can leave a lock held, on which the ringing thread then blocks for
    ever. Ringing a bell never blocks. It also works between the threads of gevent's pool.
    """

    def __init__(self) -> None:
        self._silent = threading.Lock()
        self._silent.acquire()

    def ring(self) -> None:
        """Ends the current wait, or the next one."""
        if self._silent.locked():
            self._silent.release()

    def wait(self, seconds: float) -> None:
        """Returns after a ring, or after `seconds`."""
        self._silent.acquire(timeout=seconds)
