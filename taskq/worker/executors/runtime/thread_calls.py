"""Tracks the calls that coroutines make in thread pools, as with `asyncio.to_thread`.

Stopping a run does not end its calls. They are then *abandoned*: each keeps its thread, although
nobody needs its result. A pool is *used up* if abandoned calls have all its threads.
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from concurrent.futures import thread as pool_threads
from contextvars import Context
from functools import partial
from typing import Any, cast

from taskq.client.runtime.current_run import current_run
from taskq.functions.context import TaskContext
from taskq.workflows.thread_pools import pickles_calls

# An exiting process does not wait for an abandoned call that was cancelled at least this long ago.
DETACH_SECS = 5.0


class ThreadCall:
    """One call of a function in a thread pool. Create it in the coroutine that makes the call."""

    def __init__(self, pool: ThreadPoolExecutor) -> None:
        self.pool = pool
        # The run that has made the call. None for the background work of a hook.
        self.run = cast("TaskContext | None", current_run.get(None))
        # The thread that executes the call. None while the call waits for one.
        self.thread: threading.Thread | None = None
        # When the coroutine stopped waiting for the result. Infinity means that it still waits.
        self.cancelled_at = math.inf

    @property
    def is_abandoned(self) -> bool:
        """Whether the call's run was told to stop."""
        return self.run is not None and bool(self.run.stop_reason)


class ThreadCalls:
    """The unfinished calls of one event loop. Any thread may call the methods."""

    def __init__(self) -> None:
        # The calls as an ordered set. Several threads change it, so iterate only over a copy.
        self._calls: dict[ThreadCall, None] = {}
        # The app may replace the loop's default pool, and a loop has no getter for it.
        self._default_pool: Executor | None = None

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wraps the loop's methods to track its calls. Set the loop's default pool afterwards."""
        run_in_executor = loop.run_in_executor
        set_default_executor = loop.set_default_executor

        def set_tracked(executor: ThreadPoolExecutor) -> None:
            set_default_executor(executor)
            self._default_pool = executor

        def run_tracked(
            executor: Executor | None, func: Callable[..., Any], *args: Any
        ) -> asyncio.Future[Any]:
            pool = executor or self._default_pool
            if not isinstance(pool, ThreadPoolExecutor) or pickles_calls(pool):
                return run_in_executor(executor, func, *args)
            call = ThreadCall(pool)
            self._calls[call] = None
            try:
                outcome = run_in_executor(executor, self._execute, call, func, args)
            except BaseException:
                self._calls.pop(call, None)
                raise
            # The empty context keeps the callback out of the turns of a workflow.
            outcome.add_done_callback(partial(self._stop_awaiting, call), context=Context())
            return outcome

        vars(loop)["run_in_executor"] = run_tracked
        vars(loop)["set_default_executor"] = set_tracked

    def _execute(self, call: ThreadCall, function: Callable[..., Any], args: Any) -> Any:
        call.thread = threading.current_thread()
        self._calls[call] = None  # a cancellation may just have removed it
        try:
            return function(*args)
        finally:
            self._calls.pop(call, None)

    def _stop_awaiting(self, call: ThreadCall, outcome: asyncio.Future[Any]) -> None:
        if outcome.cancelled():
            call.cancelled_at = time.monotonic()
        if call.thread is None:
            self._calls.pop(call, None)

    def threads_of(self, run: TaskContext) -> list[threading.Thread]:
        """Returns the threads that are executing a run's calls."""
        return [call.thread for call in self._calls.copy() if call.thread and call.run is run]

    def used_up_pools(self) -> dict[ThreadPoolExecutor, list[ThreadCall]]:
        """Returns the pools that are used up, each with the calls in its threads."""
        by_pool: dict[ThreadPoolExecutor, list[ThreadCall]] = {}
        for call in self._calls.copy():
            if call.thread is not None and call.is_abandoned:
                by_pool.setdefault(call.pool, []).append(call)
        return {pool: calls for pool, calls in by_pool.items() if len(calls) >= pool._max_workers}

    def has_used_up_pool(self) -> bool:
        """Returns whether any pool is used up."""
        return bool(self._calls and self.used_up_pools())

    def waiting_for(self, pool: ThreadPoolExecutor) -> list[ThreadCall]:
        """Returns the calls that are still wanted, and wait for a thread of this pool."""
        return [
            call
            for call in self._calls.copy()
            if call.pool is pool and call.thread is None and not call.is_abandoned
        ]

    def detach_hanging(self) -> None:
        """Lets the process exit without waiting for the calls that were abandoned long ago."""
        # At exit, Python joins every thread in this mapping, even a daemon thread.
        joined_at_exit = getattr(pool_threads, "_threads_queues", {})
        for call in self._calls.copy():
            is_overdue = time.monotonic() >= call.cancelled_at + DETACH_SECS
            if call.thread is not None and call.is_abandoned and is_overdue:
                joined_at_exit.pop(call.thread, None)
