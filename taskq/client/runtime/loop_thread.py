"""The thread that runs the event loop of all blocking clients of a process. It starts at first use.

A process gets a new loop and thread after a fork, also after one that ran none of Python's hooks,
and after gevent or eventlet has patched it. The module has no lock of its own: one that was made
before the patch would block all greenlets, and one that was held at a fork would stay locked.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar

from taskq.client.runtime.green import OtherLoop, green_library, new_loop, start_thread
from taskq.client.runtime.watch import StallTimeout, WatchedCall

Reply = TypeVar("Reply")

_log = logging.getLogger("taskq.client")

# True in a coroutine whose caller blocks an event loop until it has ended.
blocks_a_loop = ContextVar("taskq_blocks_a_loop", default=False)

# For callers that name no deadline: as long as a client's default time-out.
_STALL_TIMEOUT = StallTimeout(30.0, is_deadline=False)
# A task's time limit does not interrupt a thread's wait for a lock, nor does Ctrl-C on Windows. So
# the wait is split into steps of this length.
_STEP_SECONDS_MAX = 0.2 if sys.platform == "win32" else 2.0
# How long a new thread may take to make the loop, before the caller makes it.
_START_SECONDS = 1.0
# Without a thread: how long a coroutine runs the loop, or a caller waits for its turn, at a time.
_TURN_SECONDS = 0.01


class LoopThread:
    """An event loop in a daemon thread. If the thread ends, the next call starts another one.

    Without a thread the loop runs in the threads that call it, in turns. That is so if no thread
    can start, as in functions of `atexit` from Python 3.12 on, and while uWSGI loads the program.
    """

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._other = OtherLoop()
        self._making = threading.Lock()
        self._is_made = threading.Event()
        self._has_thread = threading.Lock()  # a flag that is tested and set in one step
        self._turn = threading.Lock()  # held by the thread that runs the loop
        self._runner: int | None = None  # the identifier of that thread

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The loop, for work that no caller waits for. Starts the thread."""
        self._start()
        return self._made_loop()

    def runs(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Whether that is its loop."""
        return loop is self._loop

    def runs_here(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Whether that is its loop, and runs in the caller's thread or greenlet."""
        return loop is self._loop and self._runner == threading.get_ident()

    def runs_elsewhere(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Whether that is its loop, and runs in another thread than the caller's."""
        return loop is self._loop and self._runner not in (None, threading.get_ident())

    def run(
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout = _STALL_TIMEOUT
    ) -> Reply:
        """Runs a coroutine on the loop and waits for it.

        Ctrl-C cancels it and raises KeyboardInterrupt at once. Raises RuntimeError if it is called
        on the loop itself, which would wait for ever, or after Python has stopped its threads. If
        the loop has stalled, raises what `WatchedCall.pauses` raises.
        """
        if threading.get_ident() == self._runner:
            coroutine.close()
            raise RuntimeError("a blocking call inside the client's own event loop")
        if sys.is_finalizing() and self._has_thread.locked():
            coroutine.close()
            raise RuntimeError("Python is shutting down: the client's event loop has stopped")
        bell, before = Bell(), blocks_a_loop.set(asyncio._get_running_loop() is not None)
        try:
            with self._watch(coroutine, stall, bell.ring) as watch:
                for pause in watch.pauses():
                    seconds = min(pause, _STEP_SECONDS_MAX)
                    if self._has_thread.locked():
                        bell.wait(seconds)
                    elif not self._take_turn(watch, seconds):
                        bell.wait(_TURN_SECONDS)
        finally:
            blocks_a_loop.reset(before)
        return watch.result()

    async def run_async(
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout = _STALL_TIMEOUT
    ) -> Reply:
        """The same for a caller on an event loop, which goes on meanwhile."""
        own_loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = own_loop.create_future()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # the caller has left, and closed its loop
                own_loop.call_soon_threadsafe(ended.set_result, None)

        with self._watch(coroutine, stall, wake) as watch:
            for pause in watch.pauses():
                seconds = pause
                if not self._has_thread.locked():
                    seconds = 0 if self._take_turn(watch, _TURN_SECONDS) else _TURN_SECONDS
                await asyncio.wait((ended,), timeout=seconds)
        return watch.result(asyncio.CancelledError)

    def _watch(
        self, coroutine: Coroutine[Any, Any, Reply], stall: StallTimeout, on_end: Callable[[], None]
    ) -> WatchedCall[Reply]:
        try:
            return WatchedCall(self._loop_for_call(), coroutine, stall, on_end)
        except BaseException:  # Ctrl-C while the thread starts
            coroutine.close()
            raise

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Calls it on the loop. Without a thread that happens during the next call."""
        self._loop_for_call().call_soon_threadsafe(callback)

    def _loop_for_call(self) -> asyncio.AbstractEventLoop:
        if not self._has_thread.locked() and not _uwsgi_will_fork():
            self._start()
        return self._made_loop()

    def _start(self) -> None:
        if self._has_thread.acquire(blocking=False):
            try:
                start_thread(self._serve, "taskq-client")
            except RuntimeError:
                self._has_thread.release()

    def _made_loop(self) -> asyncio.AbstractEventLoop:
        """The thread makes the loop if it can: gevent's selectors belong to one thread."""
        if self._loop is None and self._has_thread.locked():
            self._is_made.wait(_START_SECONDS)
        loop = self._loop
        return self._make_loop() if loop is None or loop.is_closed() else loop

    def _make_loop(self) -> asyncio.AbstractEventLoop:
        with self._making:
            if self._loop is None or self._loop.is_closed():
                self._loop = new_loop(self._other)
                self._is_made.set()
            return self._loop

    def _serve(self) -> None:
        try:
            with self._turn:
                loop = self._make_loop()
                # If a callback of the program raises an exception or stops the loop, it goes on.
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
        """Runs the loop in this thread until the call has ended, at most for `seconds`. Returns
        False if another thread runs it."""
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
        self._other.suspend()
        try:
            loop.run_forever()
        finally:
            self._other.resume()
            self._runner = None


def _uwsgi_will_fork() -> bool:
    """Whether this is the process that uWSGI makes its workers from. It forks without regard to
    Python's threads: if one of them holds the interpreter's lock then, the worker hangs."""
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0 and not green_library()


# By process id and green library. Those of a parent process are kept, because a finaliser would
# close their sockets.
_threads: dict[tuple[int, str], LoopThread] = {}
_inherited: list[LoopThread] = []


def loop_thread() -> LoopThread:
    """The loop and thread of this process."""
    key = os.getpid(), green_library()
    return _threads.get(key) or _threads.setdefault(key, LoopThread())


def is_shared(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether blocking clients of this process use that loop, or did so before a patch."""
    return any(thread.runs(loop) for thread in tuple(_threads.values()))


def _forget_parent() -> None:
    """A child can get the process id of an ancestor, for example in a namespace of its own."""
    _inherited.extend(_threads.values())
    _threads.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)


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
