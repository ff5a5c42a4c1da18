"""Tasks of one process that wait for a thread or a coroutine, and those that have one.

The worker's loop puts in and takes out; threads and the loop of the coroutines take the next. A
lock makes "waits" and "runs" one question, so that a cancellation meets exactly one of them.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable

from taskq.functions.context import Extend, TaskContext
from taskq.functions.function import Ended
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON
from taskq.worker.executors.executor import (
    CANCELLED_IN_LINE,
    Run,
    Runs,
    StartCheck,
    ends_round,
    extender,
    host_of,
)
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.waits import Waits


class Line:
    """The line of an executor.

    `on_stop` is called with the token of a run that should stop, and whether at once. `waits` is
    that of all lines of the worker.
    """

    def __init__(
        self, runs: Runs, pace: Pace, waits: Waits, on_stop: Callable[[int, bool], None]
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._runs = runs
        self._pace = pace
        self._waits = waits
        self._on_stop = on_stop
        self._extend: Extend = extender(runs, self._loop)
        self._host = host_of(runs, self._loop)
        self._lock = threading.Lock()
        self._waiting: deque[Run] = deque()
        self._running: dict[int, TaskContext] = {}
        self._ended: deque[tuple[TaskContext, Ended, float]] = deque()
        self._late: deque[int] = deque()  # tokens
        self._check = StartCheck()
        self._told = False
        self._progress_at = self._loop.time()

    # --- for the worker's loop ------------------------------------------------------------------

    def put(self, run: Run) -> None:
        """Takes a task in."""
        with self._lock:
            self._waiting.append(run)

    @property
    def held(self) -> int:
        """How many have not ended."""
        return len(self._waiting) + len(self._running) + len(self._late)

    def claimable(self) -> int:
        """See `Executor`."""
        return self._pace.claimable(self.held, self._loop.time() - self._progress_at)

    def has_overdue(self) -> bool:
        """See `Executor`."""
        with self._lock:
            return bool(self._waiting) and self._waiting[0].is_overdue(self._loop.time())

    def give_back(self) -> None:
        """See `Executor`."""
        with self._lock:
            given, self._waiting = self._waiting, deque()
        for run in given:
            self._runs.run_given_back(run.task.token)

    def stop(self, token: int, reason: str = "") -> None:
        """See `Executor`."""
        with self._lock:
            context = self._running.get(token)
            kept = deque(run for run in self._waiting if run.task.token != token)
            waited = len(kept) < len(self._waiting)
            self._waiting = kept
        if waited:
            self._runs.run_ended(token, CANCELLED_IN_LINE)
        elif context is not None:
            context.cancel(reason or CANCELLED_REASON)
            self._on_stop(token, bool(reason))

    def stop_all(self) -> None:
        """Ends every run, without a grace."""
        for token in list(self._running):
            self.stop(token, STOPPING_REASON)

    def context(self, token: int) -> TaskContext | None:
        """The context of a run that goes on."""
        return self._running.get(token)

    def set_stuck(self, token: int, stuck: bool) -> None:
        """Tells a run whether its wait for another task can end. For any thread."""
        if context := self._running.get(token):
            context.set_stuck(stuck, self._runs.queues)

    # --- for the threads and the loop that run them ---------------------------------------------

    def take(self) -> tuple[Run, TaskContext] | None:
        """The next task, which runs from now on."""
        with self._lock:
            while self._waiting and not self._check.allows(self._waiting[0].start_by):
                self._late.append(self._waiting.popleft().task.token)
                self._tell_soon()
            if not self._waiting:
                return None
            run = self._waiting.popleft()
            context = run.context(self._extend, self._waits.changed, self._host)
            self._running[run.task.token] = context
        self._progress_at = self._loop.time()
        return run, context

    def done(self, context: TaskContext, ended: Ended, secs: float) -> None:
        """A run has ended; the worker's loop hears of it, of many at once under load."""
        self._waits.ended(context.token)
        if ends_round(ended, secs):
            with self._lock:
                self._check.end_round()
        self._ended.append((context, ended, secs))
        self._tell_soon()

    def _tell_soon(self) -> None:
        if not self._told:
            self._told = True
            try:
                self._loop.call_soon_threadsafe(self._tell)
            except RuntimeError:
                pass  # the loop was closed: the worker gave this run up

    def _tell(self) -> None:
        self._told = False
        self._progress_at = self._loop.time()
        while self._ended:
            context, ended, secs = self._ended.popleft()
            del self._running[context.token]
            self._pace.ended(context.name, secs)
            self._runs.run_ended(context.token, ended, secs)
        while self._late:
            self._runs.run_given_back(self._late.popleft())
