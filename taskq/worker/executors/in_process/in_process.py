"""An executor that runs tasks in the worker's own process.

    InProcess.run --+--> _RunQueue --> the coroutine loop (coroutine functions)
                    +--> _RunQueue --> _Threads (ordinary functions)

The coroutine loop is separate from the worker's event loop. So a coroutine that blocks delays other
coroutines, but not the worker's heartbeats.
"""

import asyncio
import functools
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.context import TaskContext, Waits, enter
from taskq.functions.failure import Stack
from taskq.functions.function import Ended, failed
from taskq.functions.hooks import sentry
from taskq.functions.hooks.around import in_thread
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON, ThreadInterruption
from taskq.functions.target import WorkerError
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.worker.executors.blocked_runs import BlockedRuns, on_shared_loop
from taskq.worker.executors.calls.workload import Workload
from taskq.worker.executors.executor import (
    CANCELLED,
    PREFETCH_TIMEOUT_SECS,
    Runs,
    StartCheck,
    TaskRun,
    ended_before_start,
    ends_round,
)
from taskq.worker.executors.in_process.hangs import Hang, HangFinder, Load, RunPlace
from taskq.worker.executors.in_process.request_inbox import RequestInbox
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.runtime.shared_loop import BACKGROUND_SECS, SharedLoop
from taskq.worker.executors.runtime.stacks import run_on_loop, stacks_of_run, with_remaining_threads
from taskq.worker.executors.runtime.started_programs import MARK_VARIABLE, Guard, worker_mark
from taskq.worker.logs.replays import filter_replays
from taskq.worker.logs.stream import write_lines_at_once
from taskq.workflows.runs.host import Done, Host

# How long `close` waits for cancelled coroutines.
CLOSE_SECS = 1.0
_CLOSE_POLL_SECS = 0.01


class InProcess:
    """An `Executor` whose coroutines and threads share `concurrency` slots.

    A task marked `is_extra` starts at once, without a free slot, because running tasks await it.
    """

    def __init__(self, workload: Workload, concurrency: int, pace: Pace, grace_secs: float) -> None:
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        self.blocked = BlockedRuns(concurrency, self._tell_stuck, self._is_stopping)
        self._threads = _Threads(workload, concurrency, self._pace, self.blocked, grace_secs)
        self._tasks: dict[int, asyncio.Task[Ended]] = {}  # the running coroutines, by token
        self._shared = SharedLoop()
        self._is_fill_scheduled = False
        self._fill_scheduled_at = 0.0
        self._hang_finder = HangFinder(self._shared, self.blocked, all_async=workload.all_async)
        self._hang: Hang | None = None  # the latest result of `find_hang`

    async def start(self, runs: Runs) -> None:
        """Runs the app's start hooks, and prepares to run tasks. Raises WorkerError."""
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
        self._coroutine_queue = _RunQueue(runs, self._pace, self.blocked, waits, self._cancel_soon)
        sentry.ignore_log()
        # Subprocesses of tasks inherit `MARK_VARIABLE`, by which `Guard` finds and kills leftovers.
        self._guard = Guard()
        self._mark_before = os.environ.get(MARK_VARIABLE)
        os.environ[MARK_VARIABLE] = worker_mark()

    def run(self, run: TaskRun) -> None:
        """Queues a task for a thread or for the coroutine loop."""
        runnable = self._workload.find(run.task.name)
        assert runnable is not None, "a task of an unknown name was not released"
        if not runnable.is_async:
            self._threads.run(run)
            return
        if run.is_extra:
            self._shared.loop().call_soon_threadsafe(
                self._begin, run, self._coroutine_queue.begin(run)
            )
            return
        self._coroutine_queue.put(run)
        if not self._is_fill_scheduled:
            self._is_fill_scheduled = True
            self._fill_scheduled_at = time.monotonic()
            self._shared.loop().call_soon_threadsafe(self._fill)

    async def add_slot(self) -> None:
        """Does nothing, because the thread or coroutine is created when its task arrives."""

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        """Tells a run that waits for another task whether all the worker's runs are blocked."""
        context = self._coroutine_queue.context(token) or self._threads.run_queue.context(token)
        if context:
            context.set_stuck(stuck, context.served_queues, gets_extra_slot=gets_extra_slot)

    # --- on the coroutine loop ------------------------------------------------------------------

    def _fill(self) -> None:
        """Starts waiting coroutines until all slots are in use."""
        self._is_fill_scheduled = False
        while len(self._tasks) < self._concurrency:
            taken = self._coroutine_queue.take()
            if taken is None:
                break
            self._begin(*taken)

    def _begin(self, run: TaskRun, context: TaskContext) -> None:
        task = asyncio.get_running_loop().create_task(
            self._call(run, context),
            name=f"task-{context.id}",
            context=self._workload.clean.new(),
        )
        self._tasks[context.token] = task
        began = time.monotonic()
        # A callback is needed, because a coroutine that is cancelled early never runs at all.
        task.add_done_callback(functools.partial(self._ended, context, began))

    async def _call(self, run: TaskRun, context: TaskContext) -> Ended:
        enter(context)
        runnable = self._workload.find(run.task.name)
        assert runnable is not None, "a task of an unknown name was not released"
        return await runnable.run_async(
            run.task.payload, run.task.headers, lambda: context.stop_reason
        )

    def _ended(self, context: TaskContext, began: float, task: asyncio.Task[Ended]) -> None:
        del self._tasks[context.token]
        if task.cancelled():
            ended = CANCELLED
        else:
            error = task.exception()
            ended = task.result() if error is None else failed(error)
        if context.stop_reason:
            ended = with_remaining_threads(ended, context, self._shared)
        self._coroutine_queue.done(context, ended, time.monotonic() - began)
        self._fill()

    def _cancel(self, token: int) -> None:
        if token in self._tasks:
            self._tasks[token].cancel()

    # --- on the worker's loop -------------------------------------------------------------------

    def _cancel_soon(self, token: int, _at_once: bool) -> None:
        self._shared.loop().call_soon_threadsafe(self._cancel, token)

    @property
    def held(self) -> int:
        """The number of runs that have not yet been reported to the worker."""
        return self._coroutine_queue.held + self._threads.run_queue.held

    def claimable(self) -> int:
        """Returns how many more tasks the worker should claim."""
        thread_queue = self._threads.run_queue
        # The two queues share the slots, but each subtracts only its own tasks from the capacity.
        left_by_fuller_queue = min(self._coroutine_queue.claimable(), thread_queue.claimable())
        held_by_emptier_queue = min(self._coroutine_queue.held, thread_queue.held)
        return max(0, left_by_fuller_queue - held_by_emptier_queue)

    def has_overdue(self) -> bool:
        """Returns whether a task has waited too long for a slot."""
        return self._coroutine_queue.has_overdue() or self._threads.run_queue.has_overdue()

    def is_start_blocked(self) -> bool:
        """Returns whether the coroutine loop has failed to look at new tasks for too long."""
        waited_secs = time.monotonic() - self._fill_scheduled_at
        return self._is_fill_scheduled and waited_secs > PREFETCH_TIMEOUT_SECS

    def find_hang(self, slot_count: int) -> Hang | None:
        """Returns the current hang, if any. The worker is full with `slot_count` runs."""
        coroutines = []
        for token, task in self._tasks.copy().items():
            if context := self._coroutine_queue.context(token):
                coroutines.append(RunPlace(context, task, is_stopped=bool(context.stop_reason)))
        success_count = self._coroutine_queue.success_count + self._threads.run_queue.success_count
        load = Load(coroutines, self._threads.places(), self._coroutine_queue.held, success_count)
        self._hang = self._hang_finder.find(load, slot_count)
        return self._hang

    def give_back(self) -> None:
        """Gives back all tasks that have not started."""
        self._coroutine_queue.give_back()
        self._threads.run_queue.give_back()

    def stop(self, token: int, reason: str = "") -> None:
        """Stops a task. A coroutine is cancelled at once, but a thread may get a grace period."""
        self._coroutine_queue.stop(token, reason)
        self._threads.run_queue.stop(token, reason)

    def stacks(self, token: int) -> list[Stack]:
        """Returns where a run is now."""
        context = self._coroutine_queue.context(token) or self._threads.run_queue.context(token)
        if context is None:
            return []
        return stacks_of_run(context, self._threads.thread_id(token), self._shared)

    def is_on_blocked_loop(self, token: int) -> bool:
        """Returns whether a run is a coroutine, and the loop is executing the code of any run."""
        return bool(self._coroutine_queue.context(token) and run_on_loop(self._shared))

    def kill_programs(self, token: int) -> None:
        """Does nothing, because the programs of concurrent runs cannot be told apart."""

    def kill(self) -> None:
        """Stops all runs without a grace period."""
        self._coroutine_queue.stop_all()
        self._threads.run_queue.stop_all()

    async def close(self) -> None:
        """Stops the remaining runs, calls the app's stop hooks, and ends background coroutines."""
        self._shared.thread_calls.detach_hanging()
        self.kill()
        deadline = time.monotonic() + CLOSE_SECS
        while self._tasks and time.monotonic() < deadline:
            await real_sleep_async(_CLOSE_POLL_SECS)
        self._threads.close()
        # Use a daemon thread, so that a hanging hook cannot prevent the process from exiting.
        hook_thread = threading.Thread(target=self._workload.stop, name="taskq-hook", daemon=True)
        hook_thread.start()
        await asyncio.to_thread(hook_thread.join, BACKGROUND_SECS)
        if self._hang is None or not self._hang_finder.is_loop_blocked:
            await asyncio.to_thread(self._shared.close)
        self._guard.close(all_ended=self.held == 0)
        if self._mark_before is None:
            os.environ.pop(MARK_VARIABLE, None)
        else:
            os.environ[MARK_VARIABLE] = self._mark_before

    def child_pids(self) -> list[int]:
        """Returns an empty list, because no other process runs tasks."""
        return []


@dataclass(slots=True)
class _ThreadRun:
    """A function that is running in a thread."""

    thread: threading.Thread
    interruption: ThreadInterruption
    # Whether the run was told to stop, and its grace period is over.
    is_stopped: bool = False


class _Threads:
    """Runs ordinary functions in up to `concurrency` threads, which are started on demand.

    Stopping a run first sets `current_task().is_cancelled`. After `grace_secs`, RunStopped is
    raised in the function. The exception cannot interrupt a blocking call, so it arrives only after
    that call has returned.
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
        # Receives True for each queued task. False tells one thread to exit.
        self._wakeups: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._running: dict[int, _ThreadRun] = {}  # by token
        self._thread_count = 0
        self._pid = os.getpid()

    def start(self, runs: Runs) -> None:
        """Creates the queue of runs. Call it on the worker's loop."""
        self._loop = asyncio.get_running_loop()
        self.run_queue = _RunQueue(
            runs, self._pace, self._blocked, self._blocked.changed, self._stop
        )

    def run(self, run: TaskRun) -> None:
        """Queues a task, and starts another thread if the limit allows it."""
        if run.is_extra:
            arguments = (run, self.run_queue.begin(run))
            threading.Thread(
                target=self._run_one, args=arguments, name="taskq-task-extra", daemon=True
            ).start()
            return
        self.run_queue.put(run)
        self._wakeups.put(True)
        if self._thread_count < self._concurrency:
            self._thread_count += 1
            # Use daemon threads, so that a hanging task cannot prevent the process from exiting.
            threading.Thread(
                target=self._serve, name=f"taskq-task-{self._thread_count}", daemon=True
            ).start()

    def _serve(self) -> None:
        while self._wakeups.get():
            taken = self.run_queue.take()
            if taken is not None:  # the task may have been given back in the meantime
                self._run_one(*taken)

    def _run_one(self, run: TaskRun, context: TaskContext) -> None:
        interruption = ThreadInterruption()
        self._running[context.token] = _ThreadRun(threading.current_thread(), interruption)
        began = time.monotonic()
        try:
            # Each run gets a fresh copy of the app's context variables.
            ended = self._workload.clean.run(self._call, run, context, interruption)
        except BaseException as error:  # noqa: BLE001 - the slot must be freed after any exception
            ended = failed(error)
        if os.getpid() != self._pid:
            os._exit(0)  # the function has forked, and only the original process may report
        del self._running[context.token]
        self.run_queue.done(context, ended, time.monotonic() - began)

    def _call(self, run: TaskRun, context: TaskContext, interruption: ThreadInterruption) -> Ended:
        enter(context)
        runnable = self._workload.find(run.task.name)
        assert runnable is not None, "a task of an unknown name was not released"
        return runnable.run(run.task.payload, run.task.headers, interruption)

    def _stop(self, token: int, at_once: bool) -> None:
        self._loop.call_later(0 if at_once else self._grace_secs, self._interrupt, token)

    def _interrupt(self, token: int) -> None:
        running = self._running.get(token)
        context = self.run_queue.context(token)
        if running is not None and context is not None:
            running.is_stopped = True
            running.interruption.stop(context.stop_reason)

    def thread_id(self, token: int) -> int | None:
        """Returns the id of a run's thread, or None if its function is not running in one."""
        running = self._running.get(token)
        return None if running is None else running.thread.ident

    def places(self) -> list[RunPlace]:
        """Returns the running functions, each with its thread."""
        return [
            RunPlace(self.run_queue.context(token), running.thread, running.is_stopped)
            for token, running in self._running.copy().items()
        ]

    def close(self) -> None:
        """Tells the threads to exit, without waiting for busy ones."""
        for _ in range(self._thread_count):
            self._wakeups.put(False)


class _RunQueue:
    """Holds the waiting and running tasks of either the threads or the coroutine loop.

    A task moves from waiting to running under a lock, so a cancellation always finds it in exactly
    one of these states.

    - `runs`: the worker, which receives the outcomes.
    - `blocked`: tracks the runs that wait for other tasks. Both queues share it.
    - `waits`: the callback with which a run reports such a wait.
    - `on_stop`: interrupts a run. It receives the token, and whether to skip the grace period.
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
        # The unreported outcomes, each with its run time in seconds.
        self._ended: deque[tuple[TaskContext, Ended, float]] = deque()
        # The tokens of the unreported tasks that missed their start deadline.
        self._late: deque[int] = deque()
        self._start_check = StartCheck()
        self._is_report_due = False
        self._progress_at = self._loop.time()  # when a run last started or ended
        self.success_count = 0

    # --- for the worker's loop ------------------------------------------------------------------

    def put(self, run: TaskRun) -> None:
        """Adds a waiting task."""
        with self._lock:
            self._waiting.append(run)

    def begin(self, run: TaskRun) -> TaskContext:
        """Marks a task as running without queueing it, and returns its context."""
        with self._lock:
            return self._begin(run)

    def _begin(self, run: TaskRun) -> TaskContext:
        context = run.context(self._extend, self._waits, self._host, self._runs.queues)
        self._running[run.task.token] = context
        return context

    @property
    def held(self) -> int:
        """The number of tasks that have not yet been reported to the worker."""
        return len(self._waiting) + len(self._running) + len(self._late)

    def claimable(self) -> int:
        """Returns how many more tasks this queue could take."""
        return self._pace.claimable(self.held, self._loop.time() - self._progress_at)

    def has_overdue(self) -> bool:
        """Returns whether the first waiting task has waited too long."""
        with self._lock:
            return bool(self._waiting) and self._waiting[0].is_overdue(self._loop.time())

    def give_back(self) -> None:
        """Gives back all waiting tasks."""
        with self._lock:
            waiting = self._waiting
            self._waiting = deque()
        for run in waiting:
            self._runs.run_given_back(run.task.token)

    def stop(self, token: int, reason: str = "") -> None:
        """Removes a waiting task, or stops a running task. A `reason` skips the grace period."""
        with self._lock:
            context = self._running.get(token)
            kept = deque(run for run in self._waiting if run.task.token != token)
            was_waiting = len(kept) < len(self._waiting)
            self._waiting = kept
        if was_waiting:
            self._runs.run_ended(token, ended_before_start(reason))
        elif context is not None:
            context.cancel(reason or CANCELLED_REASON)
            self._on_stop(token, bool(reason))
            self._runs.run_stopping([token], reason)

    def stop_all(self) -> None:
        """Stops every running task without a grace period."""
        for token in list(self._running):
            self.stop(token, STOPPING_REASON)

    def context(self, token: int) -> TaskContext | None:
        """Returns a task's context, or None if the task is not running."""
        return self._running.get(token)

    # --- for the task threads and the coroutine loop --------------------------------------------

    def _extend(self, token: int, lease_ms: int | None) -> Future[int]:
        return asyncio.run_coroutine_threadsafe(self._runs.extend(token, lease_ms), self._loop)

    def take(self) -> tuple[TaskRun, TaskContext] | None:
        """Marks the next task as running and returns it. Skips tasks past their start deadline."""
        with self._lock:
            while self._waiting and not self._start_check.allows(self._waiting[0].start_by):
                self._late.append(self._waiting.popleft().task.token)
                self._report_soon()
            if not self._waiting:
                return None
            run = self._waiting.popleft()
            context = self._begin(run)
        self._progress_at = self._loop.time()
        return run, context

    def done(self, context: TaskContext, ended: Ended, secs: float) -> None:
        """Queues an outcome for the worker's loop, which may handle many outcomes together."""
        self._blocked.ended(context.token)
        # A rate limit may have been paused, by this run or during a long run. Waiting tasks that
        # have limits must then go back to the cluster. `end_round` keeps them from starting.
        if ends_round(ended, secs):
            with self._lock:
                self._start_check.end_round()
        self._ended.append((context, ended, secs))
        self._report_soon()

    def _report_soon(self) -> None:
        if not self._is_report_due:
            self._is_report_due = True
            try:
                self._loop.call_soon_threadsafe(self._report)
            except RuntimeError:
                pass  # the loop is closed, so the worker has abandoned this run

    def _report(self) -> None:
        self._is_report_due = False
        self._progress_at = self._loop.time()
        while self._ended:
            context, ended, secs = self._ended.popleft()
            del self._running[context.token]
            self.success_count += ended.ok
            self._pace.ended(context.name, secs)
            self._runs.run_ended(context.token, ended, secs)
        while self._late:
            self._runs.run_given_back(self._late.popleft())


def _host_of(runs: Runs, loop: asyncio.AbstractEventLoop) -> Host:
    """Creates the thread-safe `Host` through which runs send requests and output to the cluster."""
    pid = os.getpid()
    inbox = RequestInbox(loop, runs.ask)

    def send(command: PutSteps | LoadSteps, done: Done) -> None:
        if os.getpid() != pid:
            os._exit(0)  # a step has forked, and only the original process may store its result
        may_block = asyncio._get_running_loop() is None
        reply = runs.ask_directly(command) if may_block else None
        if reply:
            done(reply)
        else:
            inbox.put(command, done)

    return Host(send, outlet=runs.output)
