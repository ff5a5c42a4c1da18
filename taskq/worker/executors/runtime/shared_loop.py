"""Provides the event loop on which a process runs all its coroutine tasks.

The tasks share one loop, so that module-level objects such as locks and connection pools work in
every task. The loop has its own thread and keeps running between tasks, so background coroutines
can continue.
"""

import asyncio
import logging
import threading
import time

from taskq.client.runtime.green import OtherLoop, green_library, new_loop
from taskq.functions.hooks.django import RenewingThreadPool
from taskq.worker.executors.runtime.thread_calls import ThreadCalls

_log = logging.getLogger("taskq.worker")

# How long an exiting process waits for background work before cancelling it.
BACKGROUND_SECS = 3.0
# How long the process then waits for the cancellation to finish.
CANCELLED_SECS = 1.0


class SharedLoop:
    """An event loop that starts on first use. Its daemon thread never prevents a process exit."""

    _loop: asyncio.AbstractEventLoop

    def __init__(self) -> None:
        self._closing = False
        self._lock = threading.Lock()
        # Under gevent, another event loop may be running in the same OS thread, which asyncio
        # forbids. `OtherLoop.suspend` hides the other loop from asyncio.
        self._other_loop = OtherLoop()
        # The thread is created late, because the app may patch `threading` with gevent.
        self.thread: threading.Thread | None = None
        self.thread_calls = ThreadCalls()

    def loop(self) -> asyncio.AbstractEventLoop:
        """Returns the loop, and starts it if necessary. Any thread may call this."""
        with self._lock:
            if self.thread is not None:
                return self._loop
            self._loop = new_loop(self._other_loop) if green_library() else asyncio.new_event_loop()
            self.thread_calls.watch(self._loop)
            self._loop.set_default_executor(RenewingThreadPool(thread_name_prefix="asyncio"))
            self.thread = threading.Thread(target=self._serve, name="taskq-coroutines", daemon=True)
        self.thread.start()  # this may switch greenlets, so the lock must not be held
        return self._loop

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._other_loop.suspend()
        # Restart the loop if a coroutine stops it, so that the other coroutines can continue.
        while not self._closing:
            try:
                self._loop.run_forever()
            except BaseException:  # noqa: BLE001 - for example, asyncio propagates SystemExit
                _log.exception("A background task stopped the event loop; restarting it.")

    def close(self) -> None:
        """Ends the remaining coroutines, and closes the loop. This call blocks."""
        if self.thread is None:
            return
        ending = asyncio.run_coroutine_threadsafe(self._end_all(), self._loop)
        try:
            # Allow for both waits in `_end_all`, plus another `CANCELLED_SECS` as a margin.
            ending.result(BACKGROUND_SECS + 2 * CANCELLED_SECS)
        except TimeoutError:
            _log.warning("A coroutine is blocking the event loop; its tasks are abandoned.")
            return
        self._closing = True
        self._loop.call_soon_threadsafe(self._loop.stop)
        self.thread.join(CANCELLED_SECS)
        if not self.thread.is_alive():
            self._loop.close()

    async def _end_all(self) -> None:
        """Waits for the remaining coroutines, and cancels those that take too long."""
        deadline = time.monotonic() + BACKGROUND_SECS
        while pending := self._other_tasks():
            remaining_secs = deadline - time.monotonic()
            if remaining_secs <= 0:
                break
            await asyncio.wait(pending, timeout=remaining_secs)
        for task in pending:
            _log.warning("Background task %s is cancelled because its process exits.", _title(task))
            task.cancel()
        if pending:
            await asyncio.wait(pending, timeout=CANCELLED_SECS)
        await self._loop.shutdown_asyncgens()

    def _other_tasks(self) -> set[asyncio.Task[object]]:
        return asyncio.all_tasks(self._loop) - {asyncio.current_task()}


def _title(task: asyncio.Task[object]) -> str:
    """Returns the name of an asyncio task's coroutine function, or else the task's own name."""
    return str(getattr(task.get_coro(), "__qualname__", None) or task.get_name())
