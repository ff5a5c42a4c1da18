"""The background thread whose event loop serves all blocking clients of a process.

The thread starts at first use. A process gets a new thread and loop after a fork, even if the fork
did not run Python's hooks. The same happens after monkey patching by gevent or eventlet.

This module deliberately has no global lock. A lock that was created before such a patch would block
all greenlets, and a lock that was held during a fork would stay locked in the child.
"""

import asyncio
import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any

from taskq.client.runtime.green import OtherLoop, green_library, new_loop, start_thread
from taskq.client.runtime.watch import StallTimeout, WatchedCall

_log = logging.getLogger("taskq.client")

# True during a blocking call that was made from async code, and so blocks the caller's event loop.
blocks_a_loop = ContextVar("taskq_blocks_a_loop", default=False)

# The loop stalls if a callback blocks it. By default, a caller then gives up after this long.
_STALL_TIMEOUT = StallTimeout(30.0, is_deadline=False)
# A worker enforces a task's time limit by raising an exception in the task's thread. That exception
# cannot interrupt a wait for a lock, and neither can Ctrl-C on Windows. Waits are therefore split
# into steps of at most this length.
_STEP_SECONDS_MAX = 0.2 if sys.platform == "win32" else 2.0
# If a new thread has not created the loop within this time, the caller creates it.
_START_SECONDS = 1.0
# If no background thread can be started, callers take turns at running the loop. An async caller's
# turn lasts this long. A caller that finds the loop taken also waits this long before trying again.
_TURN_SECONDS = 0.01


class LoopThread:
    """An event loop in a daemon thread. If the thread ends, the next call starts another one.

    Sometimes there can be no thread, for example while uWSGI loads the program, or in `atexit`
    functions. The calling threads then take turns at running the loop.
    """

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._program_loop = OtherLoop()  # Hides the program's own loop while this loop runs.
        self._creation_lock = threading.Lock()  # Held while the loop is being created.
        self._loop_created = threading.Event()  # Set once the loop exists.
        # A flag that is locked while the background thread exists. Unlike a boolean, a lock can be
        # tested and set in one atomic step.
        self._has_thread = threading.Lock()
        self._turn = threading.Lock()  # Held by the thread that is running the loop.
        self._runner: int | None = None  # The id of that thread.

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop, for scheduling background work. Reading this starts the thread."""
        self._start()
        return self._get_loop()

    def runs(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Returns whether `loop` is this object's loop."""
        return loop is self._loop

    def runs_here(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Returns whether `loop` is this object's loop, and runs in this thread or greenlet."""
        return loop is self._loop and self._runner == threading.get_ident()

    def runs_elsewhere(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Returns whether `loop` is this object's loop, and runs in another thread."""
        return loop is self._loop and self._runner not in (None, threading.get_ident())

    def run[Reply](
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout = _STALL_TIMEOUT
    ) -> Reply:
        """Runs a coroutine on the loop, blocks until it has ended, and returns its result.

        Ctrl-C cancels the coroutine, and raises KeyboardInterrupt immediately. If the loop stalls
        for longer than `stall` allows, this raises ConnectionFailed, OutcomeUnknown or
        TimeoutError.

        Raises RuntimeError if the call could never end, because it was made on the loop itself or
        after Python has stopped its threads.
        """
        if threading.get_ident() == self._runner:
            coroutine.close()
            raise RuntimeError("a blocking call inside the client's own event loop")
        if sys.is_finalizing() and self._has_thread.locked():
            coroutine.close()
            raise RuntimeError("Python is shutting down: the client's event loop has stopped")
        bell = Bell()  # Wakes this thread when the coroutine has ended.
        token = blocks_a_loop.set(asyncio._get_running_loop() is not None)
        try:
            with self._watch(coroutine, stall, bell.ring) as watch:
                # `pauses` starts the coroutine, and yields waiting times until it has ended.
                for pause in watch.pauses():
                    seconds = min(pause, _STEP_SECONDS_MAX)
                    if self._has_thread.locked():
                        bell.wait(seconds)
                    elif not self._take_turn(watch, seconds):
                        bell.wait(_TURN_SECONDS)
        finally:
            blocks_a_loop.reset(token)
        return watch.result()

    async def run_async[Reply](
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout = _STALL_TIMEOUT
    ) -> Reply:
        """Works like `run` for a caller on another event loop, without blocking that loop."""
        caller_loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = caller_loop.create_future()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # the caller has left, and closed its loop
                caller_loop.call_soon_threadsafe(ended.set_result, None)

        with self._watch(coroutine, stall, wake) as watch:
            for pause in watch.pauses():
                if self._has_thread.locked():
                    seconds = pause
                elif self._take_turn(watch, _TURN_SECONDS):
                    seconds = 0  # Let the caller's own loop run once before the next turn.
                else:
                    seconds = _TURN_SECONDS
                await asyncio.wait((ended,), timeout=seconds)
        return watch.result(asyncio.CancelledError)

    def _watch[Reply](
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout, on_end: Callable[[], None]
    ) -> WatchedCall[Reply]:
        try:
            return WatchedCall(self._loop_for_call(), coroutine, stall, on_end)
        except BaseException:  # Ctrl-C while the thread starts
            coroutine.close()
            raise

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Schedules a callback on the loop.

        If there is no background thread, the callback waits until a caller next runs the loop.
        """
        self._loop_for_call().call_soon_threadsafe(callback)

    def _loop_for_call(self) -> asyncio.AbstractEventLoop:
        if not self._has_thread.locked() and not _uwsgi_will_fork():
            self._start()
        return self._get_loop()

    def _start(self) -> None:
        if self._has_thread.acquire(blocking=False):
            try:
                start_thread(self._serve, "taskq-client")
            except RuntimeError:
                self._has_thread.release()

    def _get_loop(self) -> asyncio.AbstractEventLoop:
        """Returns the loop, and creates it if necessary.

        The background thread gets the first chance to create it, because a gevent selector belongs
        to the thread that created it.
        """
        if self._loop is None and self._has_thread.locked():
            self._loop_created.wait(_START_SECONDS)
        loop = self._loop
        if loop is None or loop.is_closed():
            return self._make_loop()
        return loop

    def _make_loop(self) -> asyncio.AbstractEventLoop:
        with self._creation_lock:
            if self._loop is None or self._loop.is_closed():
                self._loop = new_loop(self._program_loop)
                self._loop_created.set()
            return self._loop

    def _serve(self) -> None:
        """Runs the loop until it is closed. This is the background thread's main function."""
        try:
            with self._turn:
                loop = self._make_loop()
                # Restart the loop if a user's callback stops it or raises an exception.
                while not loop.is_closed():
                    try:
                        self._run_loop(loop)
                    except BaseException:  # noqa: BLE001  # asyncio lets SystemExit out
                        _log.exception(
                            "the event loop of taskq's clients was stopped unexpectedly and is"
                            " resumed"
                        )
        finally:
            self._has_thread.release()

    def _take_turn(self, watch: WatchedCall[Any], seconds: float) -> bool:
        """Runs the loop in the calling thread until the call has ended, or for at most `seconds`.

        Returns False immediately if another thread is running the loop.
        """
        if not self._turn.acquire(blocking=False):
            return False
        try:
            loop = self._make_loop()
            timer = loop.call_later(seconds, loop.stop)
            watch.stop_loop_at_end()
            try:
                self._run_loop(loop)
            finally:
                timer.cancel()
        finally:
            self._turn.release()
        return True

    def _run_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        self._runner = threading.get_ident()
        self._program_loop.suspend()
        try:
            loop.run_forever()
        finally:
            self._program_loop.resume()
            self._runner = None


def _uwsgi_will_fork() -> bool:
    """Returns whether this is the process from which uWSGI forks its workers.

    No thread may start in that process. uWSGI ignores Python's threads when it forks, so a worker
    would hang if another thread held the GIL at that moment.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    # uWSGI numbers its workers from 1. With gevent or eventlet, a thread is a harmless greenlet.
    return worker_id is not None and worker_id() == 0 and not green_library()


# The key is the process id, and the name of the library that has patched threads, if any.
_threads: dict[tuple[int, str], LoopThread] = {}
# A parent process's objects are kept alive, because garbage collection would close their sockets.
_inherited: list[LoopThread] = []


def loop_thread() -> LoopThread:
    """Returns the `LoopThread` of this process."""
    key = os.getpid(), green_library()
    return _threads.get(key) or _threads.setdefault(key, LoopThread())


def is_shared(loop: asyncio.AbstractEventLoop) -> bool:
    """Returns whether a loop is, or used to be, the background loop of the blocking clients."""
    return any(thread.runs(loop) for thread in tuple(_threads.values()))


def _forget_parent() -> None:
    """Sets aside the parent's threads after a fork.

    The process id in the keys of `_threads` does not reveal every fork. A child in a new PID
    namespace can have the same id as an ancestor.
    """
    _inherited.extend(_threads.values())
    _threads.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)


class Bell:
    """Lets one thread wake another. If nobody is waiting, the next wait returns immediately.

    A signal handler may raise an exception anywhere in the waiting thread. With a `Future`, `Event`
    or `Queue`, that can leave an internal lock held, so that the waking thread blocks forever.
    Ringing a bell never blocks. It also works between the threads of gevent's pool.
    """

    def __init__(self) -> None:
        self._silent = threading.Lock()  # Locked until the bell rings.
        self._silent.acquire()

    def ring(self) -> None:
        """Ends the current wait, or the next one."""
        if self._silent.locked():
            self._silent.release()

    def wait(self, seconds: float) -> None:
        """Returns after a ring, or after `seconds`."""
        self._silent.acquire(timeout=seconds)
