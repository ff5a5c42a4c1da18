"""The thread that runs the event loop of all blocking clients of a process. It starts at first use.

After a fork the child has no such thread. It starts its own when it needs one.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import os
import selectors
import sys
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

Reply = TypeVar("Reply")

_log = logging.getLogger("taskq.client")

# On Windows, Ctrl-C does not interrupt a wait for a lock. The wait is split into steps of this
# length.
_POLL_SECONDS = 0.2 if sys.platform == "win32" else None


class LoopThread:
    """An event loop in a daemon thread.

    Functions of `atexit` run when Python (3.12 and later) no longer starts threads. The loop then
    has no thread of its own, and runs in the threads that call it, one at a time.
    """

    def __init__(self) -> None:
        self.loop = _new_loop()
        self._borrowed = threading.Lock()  # held by the thread that lends itself to the loop
        started = threading.Event()
        self._thread: threading.Thread | None = threading.Thread(
            target=self._run, args=(started,), name="taskq-client", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError as error:
            if "shutdown" not in str(error):
                self.loop.close()
                raise
            self._thread = None
        else:
            started.wait()

    def _run(self, started: threading.Event) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.call_soon(started.set)
        # If a callback of the program raises an exception or stops the loop, the loop goes on:
        # otherwise every later call of every client would wait for ever.
        while not self.loop.is_closed():
            try:
                self.loop.run_forever()
            except BaseException:  # noqa: BLE001  # asyncio lets SystemExit out, for instance
                _log.exception("something ended the event loop of taskq's clients; it goes on")

    def run(self, coroutine: Coroutine[Any, Any, Reply]) -> Reply:
        """Runs a coroutine on the loop and waits for it.

        Ctrl-C cancels it and raises KeyboardInterrupt at once. Raises RuntimeError if it is called
        on the loop itself, which would wait for ever, or after Python has stopped its threads.
        """
        if self._thread is None:
            with self._borrowed:
                return self.loop.run_until_complete(coroutine)
        if threading.current_thread() is self._thread:
            coroutine.close()
            raise RuntimeError("a blocking call inside the client's own event loop")
        if sys.is_finalizing():
            coroutine.close()
            raise RuntimeError("Python is shutting down: the client's event loop has stopped")
        future = asyncio.run_coroutine_threadsafe(coroutine, self.loop)
        try:
            while not concurrent.futures.wait((future,), _POLL_SECONDS).done:
                pass
        except BaseException:
            future.cancel()
            raise
        return future.result()


def _new_loop() -> asyncio.AbstractEventLoop:
    """With gevent or eventlet the loop's thread may be a greenlet. All other greenlets would then
    seem to run inside the loop: Django would refuse queries, and `asyncio.run` would fail."""
    if "gevent.monkey" not in sys.modules and "eventlet.patcher" not in sys.modules:
        return asyncio.new_event_loop()

    class Selector(selectors.DefaultSelector):
        def select(self, timeout: float | None = None) -> Any:
            asyncio._set_running_loop(None)  # here the other greenlets have their turn
            try:
                return super().select(timeout)
            finally:
                asyncio._set_running_loop(loop)

    loop = asyncio.SelectorEventLoop(Selector())
    return loop


_lock = threading.Lock()
_current: LoopThread | None = None
# In a forked child: the parent's loops. They are kept, because a finaliser would close their
# sockets.
_inherited: list[LoopThread] = []


def loop_thread() -> LoopThread:
    """The thread of this process; starts it if there is none."""
    global _current  # noqa: PLW0603  # one per process is its purpose
    current = _current
    if current is None:
        with _lock:
            current = _current
            if current is None:
                current = _current = LoopThread()
    return current


def _forget_parent() -> None:
    global _current, _lock  # noqa: PLW0603
    _lock = threading.Lock()  # another thread of the parent may have held it
    if _current is not None:
        _inherited.append(_current)
        _current = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
