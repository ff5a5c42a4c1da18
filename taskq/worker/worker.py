"""Defines `Worker`, which claims tasks from the cluster and runs their functions.

    keeper --claimed tasks--> intake --> executor
      ^                                     |
      +-------- outcomes, releases ---------+

The keeper (`taskq/client/leases`) claims tasks and renews their leases. A lease gives the worker a
task for a limited time, and is identified by a token. The intake decides which claimed tasks may
start. The executor calls their functions, and each such call is a run. `Worker` connects these
parts, reports the outcomes of runs, and carries out the shutdown.

The worker's event loop never runs a task's function itself. Functions often run in a pool of
separate processes, where even a task that holds the interpreter lock cannot delay lease renewals.

A shutdown normally waits for running tasks. A *hurried* shutdown, as after a second signal, does
not.
"""

import asyncio
import inspect
import logging
import os
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, nullcontext
from typing import Any, NamedTuple
from uuid import UUID

from taskq.client import AsyncClient
from taskq.client.leases.contact import FAILURES
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.held import Holding, LeasePhase
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import REPORTS_AHEAD_MAX, Keeper
from taskq.client.leases.link import SessionLink, WorkerLink
from taskq.commands import TaskResult
from taskq.errors import NotFound, StaleToken, TaskqError
from taskq.functions.failure import first_line
from taskq.functions.function import Ended
from taskq.functions.target import NOTEBOOK_ADVICE, WorkerError, may_begin
from taskq.limits import (
    DEAD_WORKER_INTERVALS,
    DURATION_MS_MAX,
    HEARTBEAT_TOKEN_COUNT_MAX,
    WORKER_NAME_SIZE_MAX,
)
from taskq.messages.actions import ReportShutdownTimeout
from taskq.messages.output import WriteOutput, WriteValues
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.primitives.tracebacks import hides_variables
from taskq.results import ClaimedTask
from taskq.worker import step_requests, supervision
from taskq.worker.deploy_reports import reporter_for
from taskq.worker.deploys import Deploy
from taskq.worker.executors.calls.batches import Batches
from taskq.worker.executors.calls.workload import Work
from taskq.worker.executors.executor import EXECUTORS, Executor
from taskq.worker.executors.in_process.hangs import Hang
from taskq.worker.executors.in_process.in_process import InProcess
from taskq.worker.executors.pace import AHEAD_MAX, Pace
from taskq.worker.executors.pool.launcher import Launcher, Spawner, run_with_subprocesses
from taskq.worker.executors.pool.process_pool import ProcessPool, Renewal
from taskq.worker.executors.pool.usage import Usage
from taskq.worker.executors.runtime import signals
from taskq.worker.failure_hooks import FailureHooks
from taskq.worker.freezes.cautious_link import CautiousLink
from taskq.worker.freezes.pulse import Pulse
from taskq.worker.health import HealthPort
from taskq.worker.intake import Intake
from taskq.worker.life_cycle import LifeCycle
from taskq.worker.lingering_runs import LingeringRuns
from taskq.worker.logs.lines import configure
from taskq.worker.logs.records import OffLoop, replay
from taskq.worker.marked_tasks import CompletingClient
from taskq.worker.outcomes import (
    WarningClient,
    answered,
    as_final_crash,
    report_of,
    report_of_shutdown,
)
from taskq.worker.output.sender import OutputSender
from taskq.worker.run_requests import RunRequests
from taskq.worker.stopped_runs import StoppedRuns
from taskq.worker.suspects import Suspects
from taskq.worker.uplink import Uplink
from taskq.worker.watchdog import Watchdog
from taskq.workflows.runs.host import Done

_log = logging.getLogger("taskq.worker")

# The timeout for a worker's final requests.
CLOSE_SECS = 5.0
# The same timeout in a hurried shutdown. Killed runs also get this long to end.
QUICK_CLOSE_SECS = 1.5
# One heartbeat must hold the tokens of all tasks: those that are running, those whose outcome is
# not yet confirmed (`REPORTS_AHEAD_MAX`), and those that are prefetched (`AHEAD_MAX`). The `- 1`
# keeps their sum strictly below the heartbeat's limit.
CONCURRENCY_MAX = HEARTBEAT_TOKEN_COUNT_MAX - REPORTS_AHEAD_MAX - AHEAD_MAX - 1

_NO_FORK = "preload needs os.fork, which this system lacks. Start without it."


class _Timing(NamedTuple):
    """The time options of a worker. `Worker` describes them."""

    heartbeat_secs: float
    shutdown_secs: float
    inactivity_secs: float
    lease_secs: float | None
    grace_secs: float


class Worker:
    """Claims tasks from queues and runs them.

    - `url`: the cluster's address. If it is None, the app's URL is used, or else `TASKQ_URL`.
    - `tasks`: a `taskq.App`, a function, or the "module:name" of either. With an app, each task's
      name selects its function. A single function is called for every task.
    - `queues`: the queues to serve. The default is the queues of the app's tasks. Earlier queues
      are served first. With weights, such as `{"mails": 3, "reports": 1}`, the queues share the
      worker in that proportion instead.
    - `concurrency`: how many tasks run at a time. If all of them wait for other tasks, the awaited
      tasks run in [extra slots](reference/app.md#waiting-for-another-task).
    - `prefetch`: how many tasks to claim in addition to those that can run now. By default, the
      worker prefetches only while its tasks are short. A prefetched task is not available to other
      workers, and the wait counts against its time limit.
    - `executor`: "process", "thread", "coroutine" or "auto". "auto" selects "coroutine" if all
      functions are coroutine functions, and "process" otherwise.
    - `preload`: whether to import the app only once, and fork pool processes on demand. They
      inherit the state that the program has when the `Worker` is created. If a fork would break a
      part of the app, such as a thread, fresh processes are used. Not available on Windows.
    - `name`: the name shown in lists of workers. The default is the host name and process id.
    - `heartbeat_interval`: the maximum time between two heartbeats.
    - `graceful_shutdown_timeout`: how long a stopping worker waits for its running tasks. It then
      returns the unfinished tasks to their queues.
    - `max_inactivity`: how long the cluster may be unresponsive before the worker stops its tasks
      and raises WorkerLost.
    - `cancel_grace`: how long a cancelled task may take to stop by itself. It is then interrupted,
      and gets the same time again to clean up before its process is killed. Without a process
      pool, it then counts as [hanging](reference/app.md#tasks-that-hang).
    - `lease`: how long a task stays assigned to the worker without a heartbeat. The default is the
      queue's setting.
    - `max_tasks_per_child`: the number of tasks after which a pool process is replaced.
    - `max_memory_per_child`: the memory use, in bytes, above which a pool process is replaced after
      its current task. Linux only.
    - `health`: a port, or "host:port", on which to serve the probes `/livez` and `/readyz`. The
      default host is 127.0.0.1.

    Times are in seconds. Raises WorkerError for invalid options.

    For example, `Worker(None, app, concurrency=8).run()` serves all the queues of `app`.
    """

    @hides_variables
    def __init__(
        self,
        url: str | None,
        tasks: object,
        queues: str | Sequence[str] | Mapping[str, int] = (),
        *,
        concurrency: int = 4,
        prefetch: int | None = None,
        executor: str = "auto",
        preload: bool = False,
        name: str | None = None,
        heartbeat_interval: float = 15.0,
        graceful_shutdown_timeout: float = 60.0,
        max_inactivity: float = 60.0,
        cancel_grace: float = 5.0,
        lease: float | None = None,
        max_tasks_per_child: int | None = None,
        max_memory_per_child: int | None = None,
        health: str | int | None = None,
        link: WorkerLink | None = None,
    ) -> None:
        renewal = Renewal(tasks_max=max_tasks_per_child, memory_max=max_memory_per_child)
        _check_options(concurrency, prefetch, renewal, preload=preload)
        self._life_cycle = LifeCycle()
        self._health: HealthPort | None = None
        if health is not None:
            self._health = HealthPort(health, self._life_cycle)
        work = Work(tasks)
        self.queues = _queues_of(work, queues)
        self.name = (name or f"{socket.gethostname()}-{os.getpid()}")[:WORKER_NAME_SIZE_MAX]
        # The number of "completed", "failed" and "dropped" runs.
        self.counts: Counter[str] = Counter()
        self.url = url or work.load.url
        self.workload = work.load
        self._concurrency = concurrency
        self._timing = _Timing(
            # Two heartbeats may be lost before the worker considers itself disconnected.
            heartbeat_secs=min(heartbeat_interval, max_inactivity / 3),
            shutdown_secs=graceful_shutdown_timeout,
            inactivity_secs=max_inactivity,
            lease_secs=lease,
            grace_secs=cancel_grace,
        )
        self._custom_link = link  # lets tests replace the connection to the cluster
        self._serving_loop: asyncio.AbstractEventLoop | None = None
        # Calls log handlers in a thread while `run` is active.
        self._log_thread: OffLoop | None = None
        pace = Pace(concurrency, prefetch)
        weights = queues if isinstance(queues, Mapping) else {}
        self._has_pool = _needs_pool(work, executor, renewal)
        self._suspects = Suspects(self._awaits)
        suspects = None if self._has_pool else self._suspects
        self._intake = Intake(work.load, self.queues, weights, concurrency, pace, suspects)
        self.watchdog = Watchdog(self._life_cycle, cancel_grace, graceful_shutdown_timeout)
        silence_secs = DEAD_WORKER_INTERVALS * self._timing.heartbeat_secs
        self.pulse = Pulse(silence_secs, self.watchdog.grace_secs, self._runs_that_may_freeze)
        # Only `run` in the main thread may take signals from its program, as the pulse must.
        self._has_pulse = False
        self._failure_hooks = FailureHooks(work.load)
        # The requests that send the app's schedules and function descriptions to the cluster.
        self._schedules = work.load.schedules() if link is None else None
        self._catalogue = work.load.catalogue(self._schedules)
        # The executor is created last, so that forked processes inherit the fully loaded app.
        self._create_executor(work, pace, renewal, cancel_grace, preload=preload)

    def _create_executor(
        self, work: Work, pace: Pace, renewal: Renewal, cancel_grace: float, *, preload: bool
    ) -> None:
        concurrency = self._concurrency
        self._executor: Executor
        self._in_process: InProcess | None = None
        if self._has_pool:
            launcher = _forker(work) if preload else Spawner(work.target())
            self._executor = ProcessPool(
                launcher, concurrency, pace, cancel_grace, renewal, self._log_pool_record
            )
        else:
            self._in_process = InProcess(work.load, concurrency, pace, cancel_grace)
            self._executor = self._in_process
        if work.load.has_batches:
            self._executor = Batches(self._executor, work.load, concurrency, pace)

    # --- starting and stopping --------------------------------------------------------------------

    def run(self) -> None:
        """Runs the worker, and blocks until it has stopped.

        The worker stops on SIGTERM, SIGINT or SIGHUP, or when an operator stops it. It first waits
        for its running tasks, unless a second signal arrives. If the program has not configured
        logging, log lines go to standard error.

        Raises WorkerLost if the cluster stops responding, and WorkerError if the functions cannot
        be loaded or the worker [is stuck](reference/app.md#tasks-that-hang). If the cluster refuses
        the worker, that error is raised.
        """
        if not may_begin():
            return  # the script is only being imported, for example by a pool process
        configure()
        running = self._run_with_signals()
        try:
            # This normally fails inside a running loop. That is not checked in advance, because the
            # call does work there if the program uses nest_asyncio.
            if self._has_pool:
                run_with_subprocesses(running)
            else:
                asyncio.run(running)
        except RuntimeError:
            # If the coroutine has started, the error came from the worker, not from `asyncio.run`.
            if inspect.getcoroutinestate(running) != inspect.CORO_CREATED:
                raise
            running.close()
            raise RuntimeError(
                "Worker.run() cannot be called from a running event loop. In asyncio code, write "
                f"`await worker.serve()`. {NOTEBOOK_ADVICE}"
            ) from None

    async def _run_with_signals(self) -> None:
        with signals.handled(self.stop, self._life_cycle.retire, has_pool=self._has_pool):
            self._has_pulse = threading.current_thread() is threading.main_thread()
            self._log_thread = OffLoop()
            try:
                await self.serve()
            finally:
                self._log_thread.close()
                self._log_thread = None

    def _log_pool_record(self, fields: Mapping[str, object]) -> None:
        """Passes a log record from a pool process to the handlers in this process."""
        if self._log_thread is None:
            replay(fields)
        else:
            self._log_thread.replay(fields)

    def stop(self) -> None:
        """Tells the worker to stop claiming tasks, and to exit when its running tasks have ended.

        A second call interrupts the running tasks and returns them to their queues. This method
        may be called from any thread.
        """
        loop = self._serving_loop
        if loop is not None and loop is not asyncio._get_running_loop() and loop.is_running():
            loop.call_soon_threadsafe(self.stop)
        else:
            self._life_cycle.request_stop()

    async def serve(self) -> None:
        """Runs the worker on the current event loop until it is stopped.

        Unlike `run`, it neither handles signals nor configures logging. It raises the same errors.
        """
        self._serving_loop = asyncio.get_running_loop()
        health_server = nullcontext() if self._health is None else self._health.serving()
        async with health_server:
            await self._serve()

    async def _serve(self) -> None:
        self._uplink = self._connect()
        self.output = OutputSender(asyncio.get_running_loop(), self._send_output, self._task_id_of)
        ping = asyncio.create_task(self._uplink.warn_if_unreachable())
        try:
            if await self._start_executor():
                with ExitStack() as observed:
                    try:
                        if self._has_pulse:
                            observed.enter_context(self.pulse.beating())
                        await self._work()
                    finally:
                        await self._executor.close()
                        await self._failure_hooks.close()
        finally:
            ping.cancel()
            self.output.close()
            await self._uplink.link.close()
        if self._life_cycle.error is not None:
            raise self._life_cycle.error
        if self._life_cycle.executor_error is not None:
            raise self._life_cycle.executor_error

    async def _start_executor(self) -> bool:
        """Starts the executor. Returns False if a hurried shutdown has interrupted the start."""
        self._life_cycle.start_task = asyncio.create_task(self._executor.start(self))
        try:
            await self._life_cycle.start_task
        except asyncio.CancelledError:
            if not self._life_cycle.is_hurried:
                raise
            return False
        return True

    def _connect(self) -> Uplink:
        if self._custom_link is not None:
            return Uplink(self._custom_link)
        client = AsyncClient(self.url, name=self.name)
        link_class = SessionLink if self._has_pool else CautiousLink
        link = link_class(
            WarningClient(CompletingClient(client)),
            self.name,
            self._concurrency,
            self._timing.heartbeat_secs,
            self._timing.lease_secs,
        )
        return Uplink(link, client, link.session.worker_id)

    async def _work(self) -> None:
        """Claims and runs tasks until a shutdown is requested, and then shuts down."""
        uplink = self._uplink
        ending = self._life_cycle.ending
        keeper = self._create_keeper()
        lingering = LingeringRuns(uplink.link, keeper.held, self._concurrency, self.queues)
        self._keeper = keeper
        if isinstance(uplink.link, CautiousLink):
            uplink.link.open(
                keeper, self._suspects, expects_fragile=self.workload.has_fragile_tasks
            )
        self._requests = RunRequests(uplink, keeper.held, self.output, lingering, ending)
        self._stopped = StoppedRuns(
            keeper,
            uplink.link,
            self._executor,
            self.counts,
            self._timing.grace_secs,
            self._is_on_blocked_loop,
        )
        self._intake.open(uplink, keeper, self._executor, self.output, lingering)
        self._life_cycle.keeper = keeper
        try:
            keeper.claim_from(tuple(self.queues))
            keeper.spawn(self._announce())
            keeper.spawn(self._intake.release_overdue_tasks(self._is_start_blocked))
            if not self._has_pool:
                keeper.spawn(self.watchdog.watch(self._find_hang, self._intake.give_back_all))
            extra_slots_task = keeper.spawn(self._intake.serve_extra_slots(self.queues))
            await ending.wait()
            await self._drain(lingering, extra_slots_task)
            await self._release_unfinished()
        finally:
            await keeper.abandon()

    def _create_keeper(self) -> Keeper:
        usage = Usage()
        intake = self._intake
        timing = self._timing
        callbacks = Holder(
            room=lambda: 0 if self._life_cycle.why_stuck else intake.capacity(),
            take=self._take,
            stop=self._stop_run,
            answered=self._report_answered,
            failed=self._life_cycle.fail,
            warn=_log.warning,
            hungry=intake.needs_tasks_now,
            usage=lambda: usage.sample(self._executor.child_pids()),
            dismissed=self._life_cycle.dismiss,
            plan=intake.weights.plan if intake.weights else None,
            delayed=intake.metering.delayed,
        )
        return Keeper(
            self._uplink.link, callbacks, self.name, timing.heartbeat_secs, timing.inactivity_secs
        )

    async def _announce(self) -> None:
        """Reports readiness after the registration, and sends the app's schedules and functions."""
        began = time.monotonic()
        await self._keeper.registered.wait()
        if self._health is not None:
            await self._health.take_over()
        supervision.report_ready()
        queues = ", ".join(self.queues)
        _log.info("Worker %s: %s, %d at a time.", self.name, queues, self._concurrency)
        if names := self.workload.names:
            _log.info("Tasks: %s.", ", ".join(names))
        if reporter := reporter_for(self._uplink):
            await reporter.report()  # The declaration below depends on the reported machine.
            self._keeper.spawn(reporter.run())
        client = self._uplink.client
        if client is not None:
            self._keeper.spawn(self._report_shutdown_timeout(client))
        if self._schedules is not None and client is not None:
            worker_id = self._uplink.worker_id
            deploy = Deploy(
                client.call, self._schedules, self._catalogue, worker_id, self.queues, began
            )
            await deploy.run_until(self._life_cycle.ending)

    async def _report_shutdown_timeout(self, client: AsyncClient) -> None:
        """Tells the cluster how long a stop waits for tasks, so that operators can see it."""
        timeout_ms = round(min(max(self._timing.shutdown_secs, 0) * 1000, DURATION_MS_MAX))
        try:
            await client.call(ReportShutdownTimeout(self._uplink.worker_id, timeout_ms))
        except TaskqError as error:  # A cluster below feature level 7 refuses the report.
            _log.debug("The shutdown timeout was not reported: %s", error)

    def _awaits(self, token: int, task_id: bytes) -> bool:
        return self._executor.blocked.awaits(token, task_id)

    def _is_start_blocked(self) -> bool:
        return self._in_process is not None and self._in_process.is_start_blocked()

    def _is_on_blocked_loop(self, token: int) -> bool:
        return self._in_process is not None and self._in_process.is_on_blocked_loop(token)

    def _find_hang(self) -> Hang | None:
        assert self._in_process is not None, "a process pool has no watchdog"
        slot_count = self._concurrency
        if self._life_cycle.drains_without_timeout:
            # A retired worker leaves its free slots empty, and would wait forever for its runs.
            slot_count = min(slot_count, self._in_process.held)
        return self._in_process.find_hang(slot_count)

    def _runs_that_may_freeze(self) -> list[Holding]:
        """Returns the runs that may hold the interpreter lock until their time limits."""
        keeper = self._life_cycle.keeper
        if keeper is None or self._has_pool or self.is_stopping():
            return []
        return list(keeper.held.values())

    # --- called by the keeper ---------------------------------------------------------------------

    def _take(self, tasks: list[ClaimedTask]) -> None:
        if not self._has_pool:
            self.pulse.claimed(tasks)
        self._intake.take(tasks)

    def _report_answered(self, holding: Holding, report: Report, answer: Answer) -> Report | None:
        """Logs the cluster's answer to a report. Returns a fallback report to send, if any."""
        fallback = answered(self.counts, holding, report, answer)
        fails_permanently = isinstance(fallback, TaskResult) and not fallback.retry
        if fails_permanently and isinstance(answer, TaskqError):
            # The task fails only because its report was refused, so its run has called no hooks.
            self._failure_hooks.call(holding.task._replace(retries_left=0), answer)
        return fallback

    def _stop_run(self, task: ClaimedTask, is_lost: bool) -> None:
        """Stops the run of a task that has lost its lease or has been cancelled."""
        if is_lost:
            _log.warning(
                "The lease of task %s was lost; stopping its run.", UUID(bytes=task.task_id)
            )
        elif self.workload.is_workflow(task.name):
            self._keeper.spawn(self._stop_if_forced(task))
            return
        self._executor.stop(task.token)

    async def _stop_if_forced(self, task: ClaimedTask) -> None:
        """Stops a cancelled workflow if the cancellation was forced, which ends the lease.

        An ordinary cancellation reaches the workflow through its steps instead.
        """
        try:
            # Try to extend the lease, only to find out whether it still exists.
            await self._uplink.link.extend(task, None)
        except StaleToken, NotFound:
            self._executor.stop(task.token)
        except FAILURES:
            pass  # the next heartbeat will show whether the lease has ended

    # --- called by the executor (the `Runs` protocol) ---------------------------------------------

    def is_stopping(self) -> bool:
        """Returns whether the worker is shutting down, and will soon interrupt its tasks."""
        return self._life_cycle.ending.is_set() and not self._life_cycle.drains_without_timeout

    def run_stopping(self, tokens: list[int], reason: str) -> None:
        """Follows a run that was told to stop."""
        self._stopped.begin(tokens, reason)

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """Reports the outcome of a run that took `secs` seconds."""
        self._intake.task_left(token, secs)
        if self._stopped.stops:
            self._stopped.end(token, ended.error)
        output_stored = self.output.end(token)
        holding = self._keeper.held.get(token)
        if holding is None or holding.phase is LeasePhase.SENDING:
            return  # the shutdown has already released this task
        holding.run_secs = secs
        if ended.died:
            task = holding.task
            if task.at_most_once:
                ended = as_final_crash(ended)
                task = task._replace(retries_left=0)
            self._failure_hooks.call(task, ChildProcessError(first_line(ended.error)))
        if holding.phase is LeasePhase.LOST:
            _log.warning("The run with token %d lost its lease; its outcome is discarded.", token)
            self.counts["dropped"] += 1
            self._keeper.forget(token)
            if output_stored is not None:
                # The keeper stops claiming while too much output is unsent. It normally rechecks
                # when a task's report is answered. This task has no report, so wake the keeper.
                output_stored.add_done_callback(lambda _: self.room_made())
        elif self._life_cycle.is_killing and not holding.cancel_requested:
            self.counts["dropped"] += 1
            self._keeper.report(report_of_shutdown(holding.task, ended.error), output_stored)
        else:
            self._keeper.report(report_of(holding.task, ended, secs), output_stored)
            if ended.limit:
                # The run has paused a rate or concurrency limit, which prefetched tasks may share.
                self._intake.give_back_all()

    def run_given_back(self, token: int) -> None:
        """Returns an unstarted task to its queue."""
        self._stopped.end(token)
        self._intake.give_back(token)

    def room_made(self) -> None:
        """Tells the keeper that more tasks can be claimed."""
        self._life_cycle.wake_keeper()

    def executor_broke(self, error: WorkerError) -> None:
        """Stops the worker, which raises `error` once its running tasks have ended."""
        self._life_cycle.fail_after_draining(error)

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """Extends a run's lease, and returns the granted milliseconds. Raises TaskqError."""
        holding = self._keeper.held.get(token)
        if holding is None or holding.phase is not LeasePhase.OPEN or self._life_cycle.is_killing:
            raise step_requests.lease_lost()
        return await self._uplink.link.extend(holding.task, lease_ms)

    def ask(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Sends a workflow's request, and calls `done` with the reply or an error."""
        self._requests.ask(command, done)

    def ask_directly(self, command: PutSteps | LoadSteps) -> object:
        """Sends a request from this thread. Returns the reply, or None if `ask` must be used."""
        return self._requests.ask_directly(command)

    # --- called by the output sender --------------------------------------------------------------

    def _send_output(self, command: WriteOutput | WriteValues) -> asyncio.Future[Any]:
        return self._uplink.link.request(command)

    def _task_id_of(self, token: int) -> bytes | None:
        """Returns the id of a run's task, or None if the run has ended or lost its lease."""
        holding = self._keeper.held.get(token)
        if holding and holding.phase is LeasePhase.OPEN:
            return holding.task.task_id
        return None

    # --- shutdown ---------------------------------------------------------------------------------

    async def _drain(self, lingering: LingeringRuns, extra_slots_task: asyncio.Task[None]) -> None:
        """Stops claiming, and waits until the running tasks end or the timeout expires."""
        keeper = self._keeper
        life_cycle = self._life_cycle
        keeper.claim_from()  # without any queues, this stops the claims
        lingering.drain()
        self._intake.give_back_all()
        extra_slots = self._intake.extra_slots
        needs_extra_slots = extra_slots is not None and extra_slots.drain()
        if not needs_extra_slots:
            extra_slots_task.cancel()

        def is_done() -> bool:
            if life_cycle.is_hurried:
                return True
            if signals.is_supervised:
                # A supervisor, such as `taskq up`, has started this worker. Count each task until
                # the cluster confirms its outcome. If the broker is down, `taskq up` restarts it.
                remaining_count = len(keeper.held)
            else:
                remaining_count = keeper.held.unfinished_count()
            return not remaining_count and not self.output.has_ended_runs

        def has_timeout() -> bool:
            return not life_cycle.drains_without_timeout

        # A worker that `taskq up` is replacing has no timeout until it gets a stop request. Any
        # other worker passes the first wait immediately.
        await keeper.until(lambda: is_done() or has_timeout(), None)
        await keeper.until(is_done, self._timing.shutdown_secs)
        extra_slots_task.cancel()

    async def _release_unfinished(self) -> None:
        """Kills the remaining runs, returns their tasks to the queues, and deregisters."""
        keeper = self._keeper
        if count := keeper.held.unfinished_count():
            _log.warning("Releasing %d unfinished task(s).", count)
        self._life_cycle.is_killing = True
        self.output.hurry()
        self._executor.give_back()
        self._executor.kill()
        await keeper.until(lambda: not keeper.held.unfinished_count(), QUICK_CLOSE_SECS)
        errors = self._stopped.abandon()
        # If the cluster is unreachable, nothing can be sent. The leases expire instead.
        if isinstance(self._life_cycle.error, WorkerLost):
            return
        for holding in keeper.held.unfinished():
            token = holding.task.token
            self._intake.task_left(token)
            report = report_of_shutdown(holding.task, errors.get(token, ""))
            keeper.report(report, self.output.end(token))
        close_secs = QUICK_CLOSE_SECS if self._life_cycle.is_hurried else CLOSE_SECS
        await keeper.close(close_secs, close_secs)


def _queues_of(work: Work, requested: str | Sequence[str] | Mapping[str, int]) -> list[str]:
    """Returns the queues to serve. Raises WorkerError for a single function without any queues."""
    if isinstance(requested, str):
        return [requested]
    queues = list(requested) or work.load.queues
    if not queues:
        # If there is an app that the user may have meant, `advice()` names it. The hint is shown
        # only otherwise, because `--queue` would send all of that app's tasks to one function.
        hint = (
            " Name the variable that holds your app. Or, to call this one function for every task,"
            " whatever the task's name, name at least one queue (--queue)."
        )
        raise WorkerError(f"{work.load.title} is not a taskq.App.{work.load.advice() or hint}")
    return queues


def _check_options(
    concurrency: int, prefetch: int | None, renewal: Renewal, *, preload: bool
) -> None:
    """Raises WorkerError if an option of `Worker` is invalid."""
    if not 1 <= concurrency <= CONCURRENCY_MAX:
        raise WorkerError(f"concurrency must be 1 to {CONCURRENCY_MAX}, not {concurrency}.")
    if prefetch is not None and not 0 <= prefetch <= CONCURRENCY_MAX - concurrency:
        raise WorkerError(f"prefetch must be 0 to {CONCURRENCY_MAX - concurrency}.")
    if any(limit is not None and limit < 1 for limit in renewal):
        raise WorkerError("max_tasks_per_child and max_memory_per_child must be at least 1.")
    if preload and not hasattr(os, "fork"):
        raise WorkerError(_NO_FORK)


def _needs_pool(work: Work, executor: str, renewal: Renewal) -> bool:
    """Returns whether the functions must run in a process pool.

    Raises WorkerError if the executor is unknown, or does not support the `renewal` options.
    """
    if executor not in EXECUTORS:
        raise WorkerError(f"executor must be one of {', '.join(EXECUTORS)}, not {executor!r}.")
    replaces_processes = renewal != Renewal()
    if executor in ("auto", "process"):
        return executor == "process" or replaces_processes or not work.load.all_async
    if replaces_processes:
        raise WorkerError(
            "max_tasks_per_child and max_memory_per_child are for processes; this worker runs "
            f"tasks in its own (executor={executor!r})."
        )
    return False


def _forker(work: Work) -> Launcher:
    """Creates the launcher for `preload`, which starts fresh processes if forking is unsafe.

    The import is local because it fails on Windows.
    """
    if sys.platform != "win32":
        from taskq.worker.preload.forker import Forker
        from taskq.worker.preload.hazards import UnsafeToFork

        try:
            return Forker(work.load)
        except UnsafeToFork as unsafe:
            hazards = str(unsafe)
        try:
            return Spawner(work.target(), warning=hazards)
        except WorkerError as error:
            raise WorkerError(f"{hazards} {error}") from None
    raise WorkerError(_NO_FORK)
