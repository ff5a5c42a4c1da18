"""A timer for the timeouts of an HTTP connection, which can be started, stopped and suspended."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager


class Timer:
    """Calls a function after a delay.

    The function is usually a method of the connection that owns the timer, which forms a reference
    cycle. `stop` drops the function, so a closed connection is freed without a garbage collection.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._handle: asyncio.TimerHandle | None = None
        self._callback: Callable[[], None] | None = None

    def start(self, secs: float, callback: Callable[[], None]) -> None:
        """Starts the timer.

        Further calls do nothing until `stop` has been called.
        """
        if self._handle is None:
            self._callback = callback
            self._handle = self._loop.call_later(secs, callback)

    def stop(self) -> None:
        """Stops the timer, if it has been started."""
        if self._handle is not None:
            self._handle.cancel()
        self._handle = None
        self._callback = None

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Pauses the timer for the duration of the block."""
        handle = self._handle
        callback = self._callback
        if handle is None or callback is None:
            yield
            return
        secs_left = handle.when() - self._loop.time()
        handle.cancel()
        try:
            yield
        finally:
            if self._handle is handle:  # it was not stopped meanwhile
                self._handle = self._loop.call_later(secs_left, callback)
