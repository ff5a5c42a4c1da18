"""Runs functions in the worker's own process: coroutines on an event loop, others in threads.

    InProcess.run --+--> Line --> the loop of the coroutines
                    +--> Line --> Threads

A coroutine that blocks its loop holds up the others there, but not the heartbeats.
"""

from __future__ import annotations

import asyncio
import functools
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.context import TaskContext, Waits, enter
from taskq.functions.function import Ended, failed
from taskq.functions.hooks import sentry
from taskq.functions.hooks.around import in_thread
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON, ThreadInterruption
from taskq.functions.target import WorkerError
from taskq.worker.executors.blocked_runs import BlockedRuns, on_shared_loop
from taskq.worker.executors.executor import (
    CANCELLED,
    Runs,
    StartCheck,
    TaskRun,
    ended_in_line,
    ends_round,
)
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.shared_loop import BACKGROUND_SECS, SharedLoop
from taskq.worker.executors.started_programs import MARK_VARIABLE, Guard, worker_mark
from taskq.worker.executors.workload import Workload
from taskq.worker.logs.replays import filter_replays
from taskq.worker.logs.stream import write_lines_at_once
from taskq.workflows.runs.host import Done, Host

# How long cancelled runs may take to end when the worker does.
CLOSE_SECS = 1.0


class InProcess:
    """At most `concurrency` coroutines and as many threads; together they take no more tasks than
    that, except in extra slots. `stop` cancels a coroutine at once; for other functions see
    `_Threads`."""

    def __init__(self, workload: Workload, concurrency: int, pace: Pace, grace_secs: float) -> None:
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        self.blocked = BlockedRuns(concurrency, self._tell_stuck, self._is_stopping)
        self._threads = _Threads(workload, concurrency, self._pace, self.blocked, grace_secs)
        self._tasks: dict[int, asyncio.Task[Ended]] = {}
        self._shared = SharedLoop()
        self._filling = False

    async def start(self, runs: Runs) -> None:
        """See `Executor`."""
        write_lines_at_once()
        try:
            await in_thread(lambda: self._workload.start(self._shared.loop))
        except WorkerError:
            await asyncio.to_thread(self._shared.close)
            raise
        filter_replays()
        self._threads.start(runs)
        self._runs = runs
        waits = on_shared_loop(self.blocked.changed)
        self._line = _Line(runs, self._pace, self.blocked, waits, self._cancel_soon)
        sentry.ignore_log()
        self._guard = Guard()
        self._mark_before = os.environ.get(MARK_VARIABLE)
        os.environ[MARK_VARIABLE] = worker_mark()

    def run(self, run: TaskRun) -> None:
        """See `Executor`."""
        found = self._workload.find(run.task.name)
        assert found is not None, "a task of an unknown name was not released"
        if not found.is_async:
            self._threads.run(run)
            return
        if run.is_extra:
            self._shared.loop().call_soon_threadsafe(self._begin, run, self._line.begin(run))
            return
        self._line.put(run)
        if not self._filling:
            self._filling = True
            self._shared.loop().call_soon_threadsafe(self._fill)

    async def add_slot(self) -> None:
        """See `Executor`. A thread or a coroutine is made when its task comes."""

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        if context := self._line.context(token) or self._threads.line.context(token):
            context.set_stuck(stuck, context.served_queues, gets_extra_slot=gets_extra_slot)

    # --- on the loop of the coroutines ----------------------------------------------------------

    def _fill(self) -> None:
        self._filling = False
        while len(self._tasks) < self._concurrency and (taken := self._line.take()) is not None:
            self._begin(*taken)

    def _begin(self, run: TaskRun, context: TaskContext) -> None:
        task = asyncio.get_running_loop().create_task(
            self._call(run, context),
            name=f"task-{context.id}",
            context=self._workload.clean.new(),
        )
        self._tasks[context.token] = task
        # Not in the coroutine itself: cancelled before its first step, it would never run.
        began = time.monotonic()
        task.add_done_callback(functools.partial(self._ended, context, began))

    async def _call(self, run: TaskRun, context: TaskContext) -> Ended:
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
        while self._tasks and time.monotonic() < deadline:
            await real_sleep_async(0.01)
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


class _Threads:
    """`concurrency` threads, started as they are needed.

    `stop` sets the flag `current_task().is_cancelled`. After `grace_secs` it raises RunStopped in
    the function. That takes effect between two steps of Python code: a call that blocks ends first.
    """

    def __init__(
        self,
        workload: Workload,
        concurrency: int,
        pace: Pace,
        blocked: BlockedRuns,
        grace_secs: float,
    ) -> None:
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        self._blocked = blocked
        self._grace_secs = grace_secs
        # An item for each task that was put in line; False ends a thread.
        self._wakeups: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._interruptions: dict[int, ThreadInterruption] = {}
        self._count = 0
        self._process = os.getpid()

    def start(self, runs: Runs) -> None:
        """Makes ready, on the worker's loop."""
        self._loop = asyncio.get_running_loop()
        self.line = _Line(runs, self._pace, self._blocked, self._blocked.changed, self._stop)

    def run(self, run: TaskRun) -> None:
        """See `Executor`."""
        if run.is_extra:
            arguments = (run, self.line.begin(run))
            threading.Thread(
                target=self._run_one, args=arguments, name="taskq-task-extra", daemon=True
            ).start()
            return
        self.line.put(run)
        self._wakeups.put(True)
        if self._count < self._concurrency:
            self._count += 1
            # Daemons: a run that never ends does not keep the process from ending.
            threading.Thread(
                target=self._serve, name=f"taskq-task-{self._count}", daemon=True
            ).start()

    def _serve(self) -> None:
        while self._wakeups.get():
            taken = self.line.take()
            if taken is not None:  # else it was given back
                self._run_one(*taken)

    def _run_one(self, run: TaskRun, context: TaskContext) -> None:
        interruption = self._interruptions[context.token] = ThreadInterruption()
        began = time.monotonic()
        try:
            ended = self._workload.clean.run(self._call, run, context, interruption)
        except BaseException as error:  # noqa: BLE001 - whatever it was: the slot must be free again
            ended = failed(error)
        if os.getpid() != self._process:
            os._exit(0)  # the function has forked; the outcome is the parent's
        del self._interruptions[context.token]
        self.line.done(context, ended, time.monotonic() - began)

    def _call(self, run: TaskRun, context: TaskContext, interruption: ThreadInterruption) -> Ended:
        enter(context)
        found = self._workload.find(run.task.name)
        assert found is not None, "a task of an unknown name was not released"
        return found.run(run.task.payload, run.task.headers, interruption)

    def _stop(self, token: int, at_once: bool) -> None:
        self._loop.call_later(0 if at_once else self._grace_secs, self._interrupt, token)

    def _interrupt(self, token: int) -> None:
        interruption, context = self._interruptions.get(token), self.line.context(token)
        if interruption is not None and context is not None:
            interruption.stop(context.stop_reason)

    def close(self) -> None:
        """Ends the threads that have nothing to do. The others end with the process."""
        for _ in range(self._count):
            self._wakeups.put(False)


class _Line:
    """Tasks that wait for a thread or a coroutine, and those that have one.

    The worker's loop puts in and takes out; threads and the loop of the coroutines take the next. A
    lock makes "waits" and "runs" one question, so that a cancellation meets exactly one of them.

    `on_stop` is called with the token of a run that should stop, and whether at once. `blocked` is
    that of all lines of the worker, and runs tell it of their waits through `waits`.
    """

    def __init__(
        self,
        runs: Runs,
        pace: Pace,
        blocked: BlockedRuns,
        waits: Waits,
        on_stop: Callable[[int, bool], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._runs = runs
        self._pace = pace
        self._blocked = blocked
        self._waits = waits
        self._on_stop = on_stop
        self._host = _host_of(runs, self._loop)
        self._lock = threading.Lock()
        self._waiting: deque[TaskRun] = deque()
        self._running: dict[int, TaskContext] = {}
        self._ended: deque[tuple[TaskContext, Ended, float]] = deque()
        self._late: deque[int] = deque()  # tokens
        self._check = StartCheck()
        self._is_report_due = False
        self._progress_at = self._loop.time()

    # --- for the worker's loop ------------------------------------------------------------------

    def put(self, run: TaskRun) -> None:
        """Takes a task in."""
        with self._lock:
            self._waiting.append(run)

    def begin(self, run: TaskRun) -> TaskContext:
        """Takes a task that runs from now on, without waiting for a slot."""
        with self._lock:
            return self._begin(run)

    def _begin(self, run: TaskRun) -> TaskContext:
        context = run.context(self._extend, self._waits, self._host, self._runs.queues)
        self._running[run.task.token] = context
        return context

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
            self._runs.run_ended(token, ended_in_line(reason))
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

    # --- for the threads and the loop that run them ---------------------------------------------

    def _extend(self, token: int, lease_ms: int | None) -> Future[int]:
        return asyncio.run_coroutine_threadsafe(self._runs.extend(token, lease_ms), self._loop)

    def take(self) -> tuple[TaskRun, TaskContext] | None:
        """The next task, which runs from now on."""
        with self._lock:
            while self._waiting and not self._check.allows(self._waiting[0].start_by):
                self._late.append(self._waiting.popleft().task.token)
                self._report_soon()
            if not self._waiting:
                return None
            run = self._waiting.popleft()
            context = self._begin(run)
        self._progress_at = self._loop.time()
        return run, context

    def done(self, context: TaskContext, ended: Ended, secs: float) -> None:
        """A run has ended; the worker's loop hears of it, of many at once under load."""
        self._blocked.ended(context.token)
        if ends_round(ended, secs):
            with self._lock:
                self._check.end_round()
        self._ended.append((context, ended, secs))
        self._report_soon()

    def _report_soon(self) -> None:
        if not self._is_report_due:
            self._is_report_due = True
            try:
                self._loop.call_soon_threadsafe(self._report)
            except RuntimeError:
                pass  # the loop was closed: the worker gave this run up

    def _report(self) -> None:
        self._is_report_due = False
        self._progress_at = self._loop.time()
        while self._ended:
            context, ended, secs = self._ended.popleft()
            del self._running[context.token]
            self._pace.ended(context.name, secs)
            self._runs.run_ended(context.token, ended, secs)
        while self._late:
            self._runs.run_given_back(self._late.popleft())


def _host_of(runs: Runs, loop: asyncio.AbstractEventLoop) -> Host:
    """What runs in this process reach the cluster with, from any thread."""
    process = os.getpid()

    def send(command: Any, done: Done) -> None:
        if os.getpid() != process:
            os._exit(0)  # a step has forked; its result is the parent's
        if asyncio._get_running_loop() is None and (reply := runs.ask_directly(command)):
            done(reply)
        else:
            loop.call_soon_threadsafe(runs.ask, command, done)

    return Host(send, outlet=runs.output)
