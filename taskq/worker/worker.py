"""A worker: runs a Python function for each task that its keeper claims.

    keeper --claimed tasks, lost leases, cancellations--> executor: in line, running
      ^                                                        |
      +------------------- outcomes, releases -----------------+

Everything here lives in one asyncio loop that never runs a function itself, so that a task that
holds the interpreter lock of its pool process keeps its lease. The keeper (`taskq/client/leases`)
talks to the cluster, and an executor runs the functions.

A run has a time limit if its task has one. The cluster enforces it by ending the lease. Shortly
before, the worker raises RunStopped in the run, so that its `finally` has run when others hear of
the failure.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import socket
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any
from uuid import UUID

from taskq.client import AsyncClient
from taskq.client.leases.contact import FAILURES, is_temporary
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.held import Holding, LeasePhase
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import REPORTS_AHEAD_MAX, Keeper
from taskq.client.leases.link import SessionLink, Unstarted, WorkerLink
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.worker_session import is_metered
from taskq.commands import Nack, Ping, TaskResult
from taskq.errors import NotFound, PermissionDenied, StaleToken, TaskqError
from taskq.functions.function import Ended
from taskq.functions.target import NOTEBOOK_ADVICE, WorkerError, may_begin
from taskq.limits import HEARTBEAT_TOKEN_COUNT_MAX, WORKER_NAME_SIZE_MAX
from taskq.messages.flow import ReturnTasks
from taskq.messages.steps import LoadSteps, PutSteps, StepsStored
from taskq.primitives.tracebacks import hides_variables
from taskq.results import ClaimedTask
from taskq.worker import step_requests, supervision
from taskq.worker.declaration import warn_of_lacking
from taskq.worker.deploys import Deploy
from taskq.worker.executors import signals
from taskq.worker.executors.batches import Batches
from taskq.worker.executors.executor import EXECUTORS, Executor, TaskRun
from taskq.worker.executors.in_process import InProcess
from taskq.worker.executors.launcher import Launcher, Spawner
from taskq.worker.executors.pace import AHEAD_MAX, Pace
from taskq.worker.executors.process_pool import ProcessPool, Renewal
from taskq.worker.executors.usage import Usage
from taskq.worker.executors.workload import Work
from taskq.worker.extra_slots import ExtraSlots
from taskq.worker.failure_hooks import FailureHooks
from taskq.worker.health import HealthPort
from taskq.worker.lingering_runs import LingeringRuns
from taskq.worker.logs.lines import configure
from taskq.worker.logs.records import OffLoop, replay
from taskq.worker.metering import Metering
from taskq.worker.outcomes import WarningClient, answered, report_of, unknown_release
from taskq.worker.output.sender import OutputSender
from taskq.worker.weights import Weights
from taskq.workflows.runs.host import Done, Draining

_log = logging.getLogger("taskq.worker")

# How long the last requests of a worker that ends may take; of one that ends quickly.
CLOSE_SECS = 5.0
QUICK_CLOSE_SECS = 1.5
# How often a worker looks for tasks that have waited in it for too long.
LOOK_SECS = 0.1
# How often it asks a cluster below feature level 4 whether that has changed.
LEVEL_SECS = 60.0
# A worker that reaches no broker says so after this long.
REACH_SECS = 0.5
# RunStopped is raised so long before the time limit of a run: this part of the limit, at most so
# many seconds.
LIMIT_MARGIN = 0.1
LIMIT_MARGIN_SECS = 1.0
# Beyond this, running tasks and unanswered outcomes would not fit one heartbeat.
CONCURRENCY_MAX = HEARTBEAT_TOKEN_COUNT_MAX - REPORTS_AHEAD_MAX - AHEAD_MAX - 1

_NO_FORK = "preload needs os.fork, which this system lacks. Start without it."


class Worker:
    """Runs the tasks of `queues`: with an app by their names, or one function for all.

    - `url`: by default that of the app, and then `TASKQ_URL`.
    - `tasks`: a `taskq.App`, a function, or the "module:name" of one.
    - `queues`: by default those that the app's tasks name. Earlier queues go first. With weights,
      such as `{"mails": 3, "reports": 1}`, they share the slots instead.
    - `concurrency`: how many tasks run at a time. If all of them wait for other tasks, those run
      in [extra slots](app-reference.md#waiting-for-another-task).
    - `prefetch`: how many tasks it claims beyond those that can run now. By default it claims
      ahead only while runs are short. Such a task waits here while another worker may be free,
      and its time limit runs.
    - `executor`: "process", "thread" or "coroutine". "auto" means "coroutine" if all functions are
      coroutine functions, else "process".
    - `preload`: imports the app only once, and forks the pool's processes on demand. They have the
      program's state as it is when the `Worker` is made. Not available on Windows.
    - `name`: shown in lists; by default the host and the process id.
    - `heartbeat_interval`: the longest time between two heartbeats.
    - `graceful_shutdown_timeout`: how long running tasks may take to end when the worker stops.
      Then it gives them back.
    - `max_inactivity`: after so long without an answer from the cluster, it stops its tasks and
      raises WorkerLost.
    - `cancel_grace`: how long a cancelled run may take to stop by itself. It then has as long for
      its `finally`, before its process is killed.
    - `lease`: by default that of the queue.
    - `max_tasks_per_child`, `max_memory_per_child`: a process is replaced between two tasks once
      it has run so many, or holds more bytes of memory (on Linux).
    - `health`: a port, or "host:port", on which it answers the probes `/livez` and `/readyz`. The
      default host is 127.0.0.1.

    Times are in seconds. Raises WorkerError for options that cannot work.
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
        self._health = None if health is None else HealthPort(health, self._why_not_ready)
        work = Work(tasks)
        self.queues = _queues_of(work, queues)
        self.name = (name or f"{socket.gethostname()}-{os.getpid()}")[:WORKER_NAME_SIZE_MAX]
        self.counts: Counter[str] = Counter()
        self.url = url or work.load.url
        self.workload = work.load
        self._concurrency = concurrency
        self._weights: Weights | None = None
        if isinstance(queues, Mapping) and queues:
            self._weights = Weights(queues, concurrency, lambda name: self._batch_of(name) or 1)
        # A third: so that two heartbeats may go lost before the worker takes itself for cut off.
        self._interval_secs = min(heartbeat_interval, max_inactivity / 3)
        self._drain_secs = graceful_shutdown_timeout
        self._inactivity_secs = max_inactivity
        self._lease_secs = lease
        self._off_loop: OffLoop | None = None
        self._pace = pace = Pace(concurrency, prefetch)
        self._metering = Metering(pace, expected=bool(work.load.metered_queues & set(self.queues)))
        self._failure_hooks = FailureHooks(work.load)
        # By token: when RunStopped is due in a run.
        self._limits: dict[int, asyncio.TimerHandle] = {}
        self._given_link = link
        self._extra_slots: ExtraSlots | None = None
        self._schedules = work.load.schedules() if link is None else None
        self._catalogue = work.load.catalogue(self._schedules)
        self._safeguards = work.load.safeguards()  # of the names without a warning so far
        self._may_probe = link is None
        # What gives back a task that has not started. If it is refused, a Nack follows.
        self._unstarted: type[Nack | Unstarted] = Nack
        self._init_life_cycle()
        # Last, so that a forked pool has all that was imported above.
        self._has_pool = _needs_pool(work, executor, renewal)
        self._executor: Executor
        if self._has_pool:
            launcher = _forker(work) if preload else Spawner(work.target())
            self._executor = ProcessPool(
                launcher, concurrency, pace, cancel_grace, renewal, self._replay
            )
        else:
            self._executor = InProcess(work.load, concurrency, pace, cancel_grace)
        if work.load.has_batches:
            self._executor = Batches(self._executor, work.load, concurrency, pace)

    def _init_life_cycle(self) -> None:
        """Sets the attributes that say how far the worker has come in starting and stopping."""
        self._serving_loop: asyncio.AbstractEventLoop | None = None
        self._loop: asyncio.AbstractEventLoop | None = None  # the same, once the worker has started
        self._starting: asyncio.Task[None] | None = None
        self._ending = asyncio.Event()
        self._error: TaskqError | None = None  # why it ends, unless it was asked to
        self._broken_by: WorkerError | None = None  # raised after the running tasks have ended
        self._has_stop_request = False  # `stop` was called
        self._is_patient = False  # it has retired, and waits for running tasks without a limit
        self._is_hurried = False  # it does not wait for running tasks
        self._is_killing = False  # runs that end from now on were cut short

    # --- from outside -----------------------------------------------------------------------------

    def run(self) -> None:
        """Works until SIGTERM, SIGINT or SIGHUP, or until an operator stops it; a second signal
        makes it quick. Blocks.

        If the program has not configured logging, log lines go to standard error. Raises
        WorkerLost, WorkerError (the function cannot be loaded), or the error with which the cluster
        refused the worker.
        """
        if not may_begin():
            return
        configure()
        running = self._run_with_signals()
        try:
            asyncio.run(running)  # not checked before: with nest_asyncio, it works inside a loop
        except RuntimeError:
            if inspect.getcoroutinestate(running) != inspect.CORO_CREATED:
                raise
            running.close()
            raise RuntimeError(
                "Worker.run() cannot be called from a running event loop. In asyncio code, write "
                f"`await worker.serve()`. {NOTEBOOK_ADVICE}"
            ) from None

    async def _run_with_signals(self) -> None:
        with signals.handled(self.stop, self._retire, has_pool=self._has_pool):
            self._off_loop = OffLoop()
            try:
                await self.serve()
            finally:
                self._off_loop.close()
                self._off_loop = None

    def _replay(self, fields: Mapping[str, Any]) -> None:
        """Takes a log record of a pool process."""
        (replay if self._off_loop is None else self._off_loop.replay)(fields)

    def stop(self) -> None:
        """Drains: claims nothing more, lets running tasks end. Called again: gives them back now.

        It may be called from any thread.
        """
        loop = self._serving_loop
        if loop is not None and loop is not asyncio._get_running_loop() and loop.is_running():
            loop.call_soon_threadsafe(self.stop)
        elif self._has_stop_request or self._error is not None:
            self._hurry()
        else:
            self._has_stop_request = True
            _log.info("Stopping: waiting for running tasks. Signal again to release them now.")
            self._ending.set()
            self._end_patience()

    def _retire(self) -> None:
        """Drains because `taskq up` replaces this worker. Nothing is shutting down, so running
        tasks may take as long as they need, unless the user has set a limit or `stop` follows."""
        supervision.announce_retirement()
        if self._loop is None:
            self._hurry()  # it is still starting, and has no tasks
        if not self._ending.is_set():
            _log.info("Retiring: waiting for running tasks.")
            self._is_patient = not supervision.limits_retirement
            self._ending.set()

    def _end_patience(self) -> None:
        """Starts the time limit for the running tasks of a worker that has retired."""
        self._is_patient = False
        if self._loop is not None:
            self._keeper.changed.set()

    def _dismissed(self) -> None:
        """Drains as after a first signal. A supervisor's SIGTERM may follow, and does not hurry."""
        if not self._ending.is_set():
            _log.info("An operator has stopped this worker: waiting for running tasks.")
            self._ending.set()
        self._end_patience()

    def _hurry(self) -> None:
        self._is_hurried = True
        if self._starting is not None:
            self._starting.cancel()  # a start hook may wait for ever
        if self._loop is not None:
            self._keeper.changed.set()

    def _failed(self, error: TaskqError) -> None:
        self._error = self._error or error
        self._ending.set()
        self._hurry()

    async def serve(self) -> None:
        """Works until `stop`. See `run`."""
        self._serving_loop = asyncio.get_running_loop()
        async with nullcontext() if self._health is None else self._health.serving():
            await self._serve()

    def _why_not_ready(self) -> str:
        if self._ending.is_set():
            return "the worker is stopping"
        if self._loop is None:
            return "the worker is starting"
        return "" if self._keeper.is_in_contact else "the cluster does not answer"

    async def _serve(self) -> None:
        self._link = self._given_link or self._connect()
        self.output = OutputSender(asyncio.get_running_loop(), self._request, self._task_of)
        reaching = asyncio.create_task(self._reach())
        try:
            if await self._start():
                try:
                    await self._work()
                finally:
                    await self._executor.close()
                    await self._failure_hooks.close()
        finally:
            reaching.cancel()
            self.output.close()
            await self._link.close()
        if self._error is not None:
            raise self._error
        if self._broken_by is not None:
            raise self._broken_by

    async def _start(self) -> bool:
        """Starts the executor. Returns False if a second signal has come first."""
        self._starting = asyncio.create_task(self._executor.start(self))
        try:
            await self._starting
        except asyncio.CancelledError:
            if not self._is_hurried:
                raise
            return False
        return True

    def _connect(self) -> WorkerLink:
        self._client = client = AsyncClient(self.url, name=self.name)
        link = SessionLink(
            WarningClient(client),
            self.name,
            self._concurrency,
            self._interval_secs,
            self._lease_secs,
        )
        self._worker_id = link.session.worker_id
        return link

    async def _reach(self) -> None:
        """Says soon that no broker answers: most other requests have long time-outs."""
        try:
            if self._given_link is None:
                await self._client.send(Ping(), REACH_SECS)
        except PermissionDenied:
            pass  # a broker has answered, and the worker's first request reports its refusal
        except TaskqError as error:
            _log.warning("Cannot reach a broker yet; the worker keeps trying. %s", error)

    async def _work(self) -> None:
        usage = Usage()
        holder = Holder(
            room=self._room,
            take=self._take,
            stop=self._stop_run,
            answered=self._answered,
            failed=self._failed,
            warn=_log.warning,
            hungry=self._is_hungry,
            usage=lambda: usage.sample(self._executor.child_pids()),
            dismissed=self._dismissed,
            plan=self._weights.plan if self._weights else None,
            delayed=self._metering.delayed,
        )
        self._keeper = keeper = Keeper(
            self._link, holder, self.name, self._interval_secs, self._inactivity_secs
        )
        self._lingering = LingeringRuns(self._link, keeper.held, self._concurrency, self.queues)
        self._loop = asyncio.get_running_loop()
        try:
            keeper.claim_from(tuple(self.queues))
            keeper.spawn(self._announce())
            keeper.spawn(self._release_prefetched())
            self._serving_waits = keeper.spawn(self._serve_waits())
            await self._ending.wait()
            await self._shut_down()
        finally:
            await keeper.abandon()

    async def _serve_waits(self) -> None:
        """Runs awaited tasks in extra slots. A link of the program's own cannot claim them."""
        if self._given_link is not None:
            return
        assert isinstance(self._link, SessionLink), "the worker has made its own link"
        take = partial(self._take, is_extra=True)
        self._extra_slots = ExtraSlots(
            self._keeper,
            self._link,
            self._executor,
            self._pace,
            self.queues,
            take,
            self._give_back_all,
        )
        await self._extra_slots.serve()

    async def _announce(self) -> None:
        began = time.monotonic()
        await self._keeper.registered.wait()
        if self._health is not None:
            await self._health.take_over()
        supervision.report_ready()
        queues = ", ".join(self.queues)
        _log.info("Worker %s: %s, %d at a time.", self.name, queues, self._concurrency)
        if names := self.workload.names:
            _log.info("Tasks: %s.", ", ".join(names))
        if self._schedules is not None:
            send = self._client.call
            deploy = Deploy(
                send, self._schedules, self._catalogue, self._worker_id, self.queues, began
            )
            await deploy.run_until(self._ending)

    # --- claiming and running ---------------------------------------------------------------------

    def _room(self) -> int:
        return 0 if self.output.is_behind() else self._executor.claimable()

    def _is_hungry(self, asked: int) -> bool:
        if not asked and isinstance(self._executor, Batches):
            return True  # its tasks may only gather: then no run will end and make more room
        return self._keeper.held.unfinished_count() + asked <= self._concurrency

    def _take(self, tasks: list[ClaimedTask], *, is_extra: bool = False) -> None:
        assert self._loop is not None
        now = self._loop.time()
        cluster_id = self._client.channel.cluster_id if self._given_link is None else ""
        metering = self._metering
        metering.claimed(tasks)
        if self._may_probe and (metering.is_expected or any(map(is_metered, tasks))):
            self._may_probe, self._unstarted = False, Unstarted
            self._keeper.spawn(self._probe())
        for claimed in tasks:
            if (task := self.workload.accept(claimed, cluster_id)) is None:
                known = self.workload.names, self.workload.encryption
                self._keeper.report(unknown_release(claimed, *known))
                self._free_extra_slot(claimed.token)
                continue
            if task is not claimed:
                self._keeper.held[task.token].task = task
            if task.name in self._safeguards and warn_of_lacking(task, self._safeguards[task.name]):
                del self._safeguards[task.name]
            if self._weights:
                self._weights.taken(task)
            if metering.is_expected and not is_extra and not self._may_keep(task):
                self.run_given_back(task.token)
                continue
            limit_ms = task.timeout_ms
            deadline_wall = None
            if limit_ms is not None:
                deadline_wall = time.time() + limit_ms / 1000
                self._set_limit(task.token, limit_ms / 1000)
            start_by = None if is_extra else metering.deadline(task)
            self._executor.run(TaskRun(task, now, deadline_wall, start_by, is_extra))
        self._lingering.yield_slots()

    def _may_keep(self, task: ClaimedTask) -> bool:
        """Whether a claimed task may stay in a worker that expects lanes or limits."""
        if self._batch_of(task.name):
            if is_metered(task):
                self._metering.close_window()  # a batch has no deadline
        elif self._metering.can_return and self._keeper.is_releasing:
            return False  # its limit may be closed, or it would overtake the returned tasks
        return bool(self._pace.ahead_max or not is_metered(task) or self._executor.claimable())

    async def _probe(self) -> None:
        """Tries `ReturnTasks` until the cluster knows it. A worker key cannot read the level."""
        while not self._metering.can_return:
            try:
                await self._link.request(ReturnTasks(self._worker_id, []))
                self._metering.can_return, self._unstarted = True, Unstarted
            except FAILURES as error:
                self._unstarted = Nack
                await real_sleep_async(REACH_SECS if is_temporary(error) else LEVEL_SECS)
        await self._metering.keep_time()

    def _batch_of(self, name: str) -> int:
        """The size of a task's batches; 0 if it runs alone."""
        found = self.workload.find(name) if isinstance(self._executor, Batches) else None
        return found.rules.batch if found else 0

    def _set_limit(self, token: int, limit_secs: float) -> None:
        assert self._loop is not None
        secs = limit_secs - min(limit_secs * LIMIT_MARGIN, LIMIT_MARGIN_SECS)
        reason = f"the time limit of {limit_secs:g} s was exceeded"
        self._limits[token] = self._loop.call_later(secs, self._executor.stop, token, reason)

    def _left(self, token: int, secs: float = 0.0) -> None:
        """A task has left the executor, after a run of `secs` or without one."""
        if holding := self._keeper.held.get(token):
            self._metering.ended(token, 0.0 if self._batch_of(holding.task.name) else secs)
            if self._weights:
                self._weights.ended(holding.task, secs)
        if self._limits and (limit := self._limits.pop(token, None)):
            limit.cancel()
        self._free_extra_slot(token)

    def _free_extra_slot(self, token: int) -> None:
        if self._extra_slots is not None:
            self._extra_slots.left(token)

    async def _release_prefetched(self) -> None:
        while True:
            await real_sleep_async(LOOK_SECS)
            self._keeper.withdraw_if_full()
            if not self._pace.is_fixed and self._executor.has_overdue():
                self._give_back_all()

    def _give_back_all(self) -> None:
        self._metering.end_round()
        self._executor.give_back()

    def _stop_run(self, task: ClaimedTask, is_lost: bool) -> None:
        if is_lost:
            _log.warning(
                "The lease of task %s was lost; stopping its run.", UUID(bytes=task.task_id)
            )
        elif self.workload.is_workflow(task.name):
            self._keeper.spawn(self._stop_if_forced(task))
            return
        self._executor.stop(task.token)

    async def _stop_if_forced(self, task: ClaimedTask) -> None:
        """A workflow hears of a cancel through its steps. Only a forced one ends its lease."""
        try:
            await self._link.extend(task, None)
        except (StaleToken, NotFound):
            self._executor.stop(task.token)
        except FAILURES:
            pass  # the next heartbeat tells

    # --- what the executor says -------------------------------------------------------------------

    def is_stopping(self) -> bool:
        """See `Runs`."""
        return self._ending.is_set() and not self._is_patient

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """See `Runs`."""
        self._left(token, secs)
        stored = self.output.end(token)
        holding = self._keeper.held.get(token)
        if holding is None or holding.phase is LeasePhase.SENDING:
            return  # it outlasted the shutdown, and was released
        holding.run_secs = secs
        if ended.died:
            self._failure_hooks.call(holding.task, ChildProcessError(ended.error))
        if holding.phase is LeasePhase.LOST:
            _log.warning("The run with token %d lost its lease; its outcome is discarded.", token)
            self.counts["dropped"] += 1
            self._keeper.forget(token)
            if stored is not None:  # no answer to a report will tell the keeper
                stored.add_done_callback(lambda _: self.room_made())
        elif self._is_killing and not holding.cancel_requested:
            self.counts["dropped"] += 1
            self._keeper.report(Nack(holding.task.task_id, token), stored)
        else:
            self._keeper.report(report_of(holding.task, ended, secs), stored)
            if ended.limit and self._metering.can_return:
                self._give_back_all()

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> Report | None:
        instead = answered(self.counts, holding, report, answer)
        if isinstance(instead, TaskResult) and not instead.retry and isinstance(answer, TaskqError):
            self._failure_hooks.call(holding.task._replace(retries_left=0), answer)
        return instead

    def run_given_back(self, token: int) -> None:
        """See `Runs`. If one task was late, those behind it go back, too."""
        if self._metering.is_of_round(token):
            self._give_back_all()
        self._release(token, self._unstarted)

    def _release(self, token: int, how: type[Nack | Unstarted]) -> None:
        self._left(token)
        if (holding := self._keeper.held.get(token)) is not None:
            self._keeper.report(how(holding.task.task_id, token), self.output.end(token))

    def room_made(self) -> None:
        """See `Runs`."""
        if self._loop is not None:
            self._keeper.changed.set()

    def executor_broke(self, error: WorkerError) -> None:
        """See `Runs`."""
        if not self._ending.is_set():
            _log.error("%s Stopping: waiting for running tasks.", error)
            self._broken_by = error
            self._ending.set()

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """See `Runs`."""
        holding = self._keeper.held.get(token)
        if holding is None or holding.phase is not LeasePhase.OPEN or self._is_killing:
            raise step_requests.lease_lost()
        return await self._link.extend(holding.task, lease_ms)

    def ask(self, command: Any, done: Done) -> None:
        """See `Runs`."""

        def send() -> None:
            held = self._keeper.held
            step_requests.ask(self._link, held, command, lambda reply: done(self._for_run(reply)))

        if type(command) is PutSteps:
            self.output.flush(command.token, send)
        elif _lingers(command):
            self._lingering.read(command, done)
        else:
            send()

    def ask_directly(self, command: Any) -> Any:
        """See `Runs`."""
        if self._given_link is not None or self.output.may_have(command.token):
            return None
        if _lingers(command):
            return None  # only the loop can end that wait early
        reply = step_requests.ask_directly(self._client.channel, self._keeper.held, command)
        return self._for_run(reply)

    def _for_run(self, reply: Any) -> Any:
        is_draining = isinstance(reply, StepsStored) and self._ending.is_set()
        return Draining(reply) if is_draining else reply

    def _request(self, command: Any) -> asyncio.Future[Any]:
        return self._link.request(command)

    def _task_of(self, token: int) -> bytes | None:
        holding = self._keeper.held.get(token)
        return holding.task.task_id if holding and holding.phase is LeasePhase.OPEN else None

    # --- the end ----------------------------------------------------------------------------------

    async def _shut_down(self) -> None:
        keeper, running = self._keeper, self._keeper.held.unfinished_count
        keeper.claim_from()
        self._lingering.drain()
        self._give_back_all()
        if self._extra_slots is None or not self._extra_slots.drain():
            self._serving_waits.cancel()
        # `taskq up` restarts a broker that was stopped with its worker, so outcomes wait for that.
        awaited = keeper.held.__len__ if signals.is_supervised else running

        def is_done() -> bool:
            return self._is_hurried or not (awaited() or self.output.has_ended_runs)

        await keeper.until(lambda: is_done() or not self._is_patient, None)
        await keeper.until(is_done, self._drain_secs)
        self._serving_waits.cancel()
        if count := running():
            _log.warning("Releasing %d unfinished task(s).", count)
        self._is_killing = True
        self.output.hurry()
        self._executor.give_back()
        self._executor.kill()
        await keeper.until(lambda: not running(), QUICK_CLOSE_SECS)
        if isinstance(self._error, WorkerLost):
            return
        for holding in keeper.held.unfinished():
            self._release(holding.task.token, Nack)
        close_secs = QUICK_CLOSE_SECS if self._is_hurried else CLOSE_SECS
        await keeper.close(close_secs, close_secs)


def _lingers(command: Any) -> bool:
    """Whether a run's request waits for its next signal."""
    return type(command) is LoadSteps and command.wait_ms > 0


def _queues_of(work: Work, given: str | Sequence[str] | Mapping[str, int]) -> list[str]:
    """The queues to serve. Raises WorkerError if there are none; an app always has some."""
    queues = [given] if isinstance(given, str) else list(given) or work.load.queues
    if not queues:
        # Not both: with --queue, one task of an app would be called for all its other tasks.
        plain = (
            " Name the variable that holds your app. Or, to call this one function for every task,"
            " whatever the task's name, name at least one queue (--queue)."
        )
        raise WorkerError(f"{work.load.title} is not a taskq.App.{work.load.advice() or plain}")
    return queues


def _check_options(
    concurrency: int, prefetch: int | None, renewal: Renewal, *, preload: bool
) -> None:
    """Raises WorkerError for an option of `Worker` that cannot work."""
    if not 1 <= concurrency <= CONCURRENCY_MAX:
        raise WorkerError(f"concurrency must be 1 to {CONCURRENCY_MAX}, not {concurrency}.")
    if prefetch is not None and not 0 <= prefetch <= CONCURRENCY_MAX - concurrency:
        raise WorkerError(f"prefetch must be 0 to {CONCURRENCY_MAX - concurrency}.")
    if any(limit is not None and limit < 1 for limit in renewal):
        raise WorkerError("max_tasks_per_child and max_memory_per_child must be at least 1.")
    if preload and not hasattr(os, "fork"):
        raise WorkerError(_NO_FORK)


def _needs_pool(work: Work, executor: str, renewal: Renewal) -> bool:
    """Whether the executor of this name runs the work in other processes.

    Raises WorkerError if the options do not fit.
    """
    if executor not in EXECUTORS:
        raise WorkerError(f"executor must be one of {', '.join(EXECUTORS)}, not {executor!r}.")
    renewed = renewal != Renewal()
    if executor in ("auto", "process"):
        return executor == "process" or renewed or not work.load.all_async
    if renewed:
        raise WorkerError(
            "max_tasks_per_child and max_memory_per_child are for processes; this worker runs "
            f"tasks in its own (executor={executor!r})."
        )
    return False


def _forker(work: Work) -> Launcher:
    """Forks the template of the pool's processes. Its modules cannot be imported on Windows."""
    if sys.platform != "win32":
        from taskq.worker.preload.forker import Forker

        return Forker(work.load)
    raise WorkerError(_NO_FORK)
