"""Runs functions in the worker's own process: coroutines on an event loop, others in threads.

A coroutine that blocks its loop holds up the others there, but not the heartbeats.
"""

from __future__ import annotations

import asyncio
import functools
import os
import threading
import time

from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended, failed
from taskq.functions.hooks import sentry
from taskq.functions.hooks.around import in_thread
from taskq.functions.target import WorkerError
from taskq.worker.executors.executor import CANCELLED, Run, Runs
from taskq.worker.executors.line import Line
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.shared_loop import BACKGROUND_SECS, SharedLoop
from taskq.worker.executors.started_programs import MARK_VARIABLE, Guard, worker_mark
from taskq.worker.executors.threads import Threads
from taskq.worker.executors.waits import Waits
from taskq.worker.functions.workload import Workload

# How long cancelled runs may take to end when the worker does.
CLOSE_SECS = 1.0


class Coroutines:
    """At most `concurrency` coroutines and as many threads; together they take no more tasks than
    that. `stop` cancels a coroutine at once; for other functions see `Threads`."""

    def __init__(self, workload: Workload, concurrency: int, pace: Pace, grace_secs: float) -> None:
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        self._waits = Waits(concurrency, self._tell_stuck, self._is_stopping)
        self._threads = Threads(workload, concurrency, self._pace, self._waits, grace_secs)
        self._tasks: dict[int, asyncio.Task[Ended]] = {}
        self._shared = SharedLoop()
        self._filling = False

    async def start(self, runs: Runs) -> None:
        """See `Executor`."""
        try:
            await in_thread(lambda: self._workload.start(self._shared.loop))
        except WorkerError:
            await asyncio.to_thread(self._shared.close)
            raise
        self._threads.start(runs)
        self._runs = runs
        self._line = Line(runs, self._pace, self._waits, self._cancel_soon)
        sentry.ignore_log()
        self._guard = Guard()
        self._mark_before = os.environ.get(MARK_VARIABLE)
        os.environ[MARK_VARIABLE] = worker_mark()

    def run(self, run: Run) -> None:
        """See `Executor`."""
        found = self._workload.find(run.task.name)
        assert found is not None, "a task of an unknown name was not released"
        if not found.is_async:
            self._threads.run(run)
            return
        self._line.put(run)
        if not self._filling:
            self._filling = True
            self._shared.loop().call_soon_threadsafe(self._fill)

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool) -> None:
        self._line.set_stuck(token, stuck)
        self._threads.line.set_stuck(token, stuck)

    # --- on the loop of the coroutines ----------------------------------------------------------

    def _fill(self) -> None:
        self._filling = False
        loop = asyncio.get_running_loop()
        while len(self._tasks) < self._concurrency and (taken := self._line.take()) is not None:
            run, context = taken
            task = loop.create_task(
                self._call(run, context),
                name=f"task-{context.id}",
                context=self._workload.clean.new(),
            )
            self._tasks[context.token] = task
            # Not in the coroutine itself: cancelled before its first step, it would never run.
            began = time.monotonic()
            task.add_done_callback(functools.partial(self._ended, context, began))

    async def _call(self, run: Run, context: TaskContext) -> Ended:
        enter(context)
        found = self._workload.find(run.task.name)
        assert found is not None, "a task of an unknown name was not released"
        return await found.run_async(
            run.task.payload, run.task.headers, lambda: context.stop_reason
        )

    def _ended(self, context: TaskContext, began: float, task: asyncio.Task[Ended]) -> None:
        del self._tasks[context.token]
        if task.cancelled():
            ended = CANCELLED
        else:
            error = task.exception()
            ended = task.result() if error is None else failed(error)
        self._line.done(context, ended, time.monotonic() - began)
        self._fill()

    def _cancel(self, token: int) -> None:
        if token in self._tasks:
            self._tasks[token].cancel()

    # --- on the worker's loop -------------------------------------------------------------------

    def _cancel_soon(self, token: int, _: bool) -> None:
        self._shared.loop().call_soon_threadsafe(self._cancel, token)

    def claimable(self) -> int:
        """See `Executor`. Plain functions and coroutines share the worker's slots."""
        plain = self._threads.line
        fewest = min(self._line.claimable(), plain.claimable())
        return max(0, fewest - min(self._line.held, plain.held))

    def has_overdue(self) -> bool:
        """See `Executor`."""
        return self._line.has_overdue() or self._threads.line.has_overdue()

    def give_back(self) -> None:
        """See `Executor`."""
        self._line.give_back()
        self._threads.line.give_back()

    def stop(self, token: int, reason: str = "") -> None:
        """See `Executor`."""
        self._line.stop(token, reason)
        self._threads.line.stop(token, reason)

    def kill(self) -> None:
        """Stops all runs, without a grace."""
        self._line.stop_all()
        self._threads.line.stop_all()

    async def close(self) -> None:
        """Stops what is left and gives it a moment to end, then what runs in the background."""
        self.kill()
        deadline = time.monotonic() + CLOSE_SECS
        while self._tasks and time.monotonic() < deadline:  # noqa: ASYNC110 - of another loop
            await asyncio.sleep(0.01)
        self._threads.close()
        # A daemon: a hook that hangs must not keep the process from ending.
        stopping = threading.Thread(target=self._workload.stop, name="taskq-hook", daemon=True)
        stopping.start()
        await asyncio.to_thread(stopping.join, BACKGROUND_SECS)
        await asyncio.to_thread(self._shared.close)
        self._guard.close(all_ended=not (self._line.held or self._threads.line.held))
        if self._mark_before is None:
            os.environ.pop(MARK_VARIABLE, None)
        else:
            os.environ[MARK_VARIABLE] = self._mark_before

    def child_pids(self) -> list[int]:
        """None."""
        return []
