"""Detects that the web server in this process has been asked to stop.

A server waits for its open responses before it exits, and ASGI has no message that tells a response
to end. The event streams in `events.py` could therefore delay the exit indefinitely. While such a
stream is open, this module wraps the server's signal handlers, so that the stream learns of a stop
signal. The original handlers still run.

A stream gets a grace period after the signal, because not every reader can resume it.
"""

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
# How long streams continue after a stop signal. Docker kills a server ten seconds after that
# signal, and the server needs some of that time for its own shutdown.
GRACE_SECONDS = 5.0

# The futures to complete after the next stop signal.
_listeners: set[asyncio.Future[None]] = set()


@contextmanager
def server_stop() -> Iterator[asyncio.Future[None]]:
    """Yields a future that completes `GRACE_SECONDS` after the server gets a signal to stop.

    The future never completes if the server handles its signals in another thread or outside
    Python.
    """
    stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    _listeners.add(stopped)
    _wrap_handlers()
    try:
        yield stopped
    finally:
        _listeners.discard(stopped)
        if not _listeners:
            _unwrap_handlers()


class _Handler:
    """A signal handler that notifies the listeners, and then calls the server's own handler."""

    def __init__(self, wrapped: Callable[[int, FrameType | None], object]) -> None:
        self.wrapped = wrapped

    def __call__(self, signal_number: int, frame: FrameType | None) -> None:
        for stopped in _listeners.copy():
            loop = stopped.get_loop()
            with suppress(RuntimeError):  # The loop may be closed.
                loop.call_soon_threadsafe(loop.call_later, GRACE_SECONDS, _resolve, stopped)
        self.wrapped(signal_number, frame)


def _resolve(stopped: asyncio.Future[None]) -> None:
    if not stopped.done():
        stopped.set_result(None)


def _wrap_handlers() -> None:
    if threading.current_thread() is threading.main_thread():
        for signal_number in _STOP_SIGNALS:
            handler = signal.getsignal(signal_number)
            if callable(handler) and not isinstance(handler, _Handler):
                signal.signal(signal_number, _Handler(handler))


def _unwrap_handlers() -> None:
    if threading.current_thread() is threading.main_thread():
        for signal_number in _STOP_SIGNALS:
            handler = signal.getsignal(signal_number)
            if isinstance(handler, _Handler):
                signal.signal(signal_number, handler.wrapped)
