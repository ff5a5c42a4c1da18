"""Implements `Broker.eager`, with which a submit runs its task before it returns.

The tasks pass through the broker as always. Three rules differ from `Broker.run`:

1. After a request that has changed the broker's state, the caller runs all ready tasks.
2. The caller then moves the broker's clock, as long as tasks wait for a retry or a rate.
3. A wait for a result moves the broker's clock instead of blocking.

The clients call this module through `taskq/client/runtime/eager.py`.
"""

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from contextvars import copy_context
from functools import partial
from typing import NamedTuple
from uuid import UUID

from taskq.app.application import App
from taskq.app.apps import APPS, app_of_channel
from taskq.client.blocking import Client, WorkerSession
from taskq.client.runtime.current_run import current_run
from taskq.client.runtime.eager import paused
from taskq.client.runtime.loop_thread import loop_thread
from taskq.errors import NotFound
from taskq.limits import CLAIM_QUEUE_COUNT_MAX
from taskq.messages.needed import FindNeededTask
from taskq.messages.steps import GRAPH_NAME
from taskq.results import FINAL_STATES, ClaimedTask, TaskState, WaitCode
from taskq.testing.engine import Engine
from taskq.testing.runner import Runner
from taskq.testing.task_call import (
    Job,
    MakeCall,
    run_for_awaiting_caller,
    run_for_blocking_caller,
)

_RATE_CODES = (WaitCode.RATE_USED, WaitCode.LANE_RATE_USED)


class _Running(NamedTuple):
    """A task that some thread is running."""

    thread_id: int
    # The broker's `entry_count` when the task was claimed.
    claimed_at: int


class EagerWorker:
    """Runs the tasks of all apps in the process, in whichever thread calls it.

    - `engine`, `engine_lock`: the broker's engine, and the lock that guards it.
    - `move_clock`: moves the broker's clock by some milliseconds, and runs no task.
    - `catch_up`: lets the broker's date catch up with the real one.
    - `client`: a client of the broker.
    - `runner_of`: returns the `Runner` of an app.
    - `apps`: the apps to prefer, if several define a task of the same name.
    """

    def __init__(
        self,
        engine: Engine,
        engine_lock: AbstractContextManager[object],
        move_clock: Callable[[int], None],
        catch_up: Callable[[], None],
        client: Client,
        runner_of: Callable[[App], Runner],
        apps: list[App],
    ) -> None:
        self._engine = engine
        self._engine_lock = engine_lock
        self._move_clock = move_clock
        self._catch_up = catch_up
        self._client = client
        self._runner_of = runner_of
        self._preferred_apps = apps
        # The apps that have sent requests, the latest last. The dict serves as an ordered set.
        self._calling_apps: dict[App, None] = {}
        self._runners: dict[App, Runner] = {}
        # Tasks start with the context variables of the test, and not with those of the first
        # submit, which may belong to a web request.
        self._variables = copy_context()
        # Guards the attributes above and `_running`. It is notified when a task has ended.
        self._changed = threading.Condition()
        # The running tasks, by lease token.
        self._running: dict[int, _Running] = {}

    # --- called by clients; see `EagerBroker` -----------------------------------------------------

    @property
    def entry_count(self) -> int:
        return self._engine.entry_count

    def run_ready(self, channel: object, since: int) -> None:
        if asyncio._get_running_loop() is not None:
            # The caller blocks its event loop, so it must not wait for tasks that need that loop.
            job = self._job(channel, self._run_and_retry)
        else:
            job = self._job(channel, partial(self._run_and_wait, since))
        run_for_blocking_caller(job)

    async def run_ready_async(self, channel: object, since: int) -> None:
        await run_for_awaiting_caller(self._job(channel, partial(self._run_and_wait, since)))

    def run_until_ended(self, channel: object, task_id: bytes, seconds: float) -> None:
        # An async task that blocks the background loop would keep the awaited task from running.
        is_blocking_task = current_run.get(None) and asyncio._get_running_loop()
        if not is_blocking_task:
            run_for_blocking_caller(self._job_for_result(channel, task_id, seconds))

    async def run_until_ended_async(self, channel: object, task_id: bytes, seconds: float) -> None:
        await run_for_awaiting_caller(self._job_for_result(channel, task_id, seconds))

    def advance(self, ms: int) -> None:
        """Moves the clock forward, and runs each task on the way at its due time."""
        run_for_blocking_caller(self._job(None, partial(self._pass_time, ms, lambda: False)))

    def _job_for_result(self, channel: object, task_id: bytes, seconds: float) -> Job:
        if current_run.get(None) is None:
            return self._job(channel, partial(self._wait_for, task_id, seconds))
        # A task is waiting. Its lease would expire if the clock moved.
        return self._job(channel, partial(self._run_all, needed_by=task_id))

    def _job(self, channel: object, work: Job) -> Job:
        """Notes the caller's app, and keeps the requests of `work` from running further tasks."""
        app = app_of_channel(channel)
        if app is not None:
            with self._changed:
                self._calling_apps.pop(app, None)
                self._calling_apps[app] = None

        def job(make_call: MakeCall) -> None:
            with paused():
                work(make_call)

        return job

    # --- running ----------------------------------------------------------------------------------

    def _run_and_retry(self, make_call: MakeCall) -> None:
        """Runs the ready tasks, and then those that wait for a retry or a rate."""
        self._run_all(make_call)
        self._wait_for_held(make_call)

    def _run_and_wait(self, since: int, make_call: MakeCall) -> None:
        """Like `_run_and_retry`, but also waits for tasks that other threads took after `since`.

        An earlier task is not awaited, because it may itself be waiting for this thread.
        """
        this_thread = threading.get_ident()

        def is_done() -> bool:
            runs = self._running.values()
            return all(run.claimed_at <= since or run.thread_id == this_thread for run in runs)

        self._run_all(make_call)
        with self._changed:
            self._changed.wait_for(is_done)
        self._wait_for_held(make_call)

    def _run_all(self, make_call: MakeCall, needed_by: bytes | None = None) -> None:
        """Runs tasks until none is ready. With `needed_by`, runs only what that task needs."""
        queues = self._queues_with_work()
        if not queues:
            return
        session = self._client.worker(name="Broker.eager")
        session.register()
        try:
            while True:
                task = self._claim(session, queues, needed_by)
                if task is None:
                    queues = self._queues_with_work()
                    task = self._claim(session, queues, needed_by)
                if task is not None:
                    self._run(session, task, make_call)
                elif not self._send_deferred_waits():
                    return
        finally:
            session.deregister()

    def _claim(
        self, session: WorkerSession, queues: list[str], needed_by: bytes | None
    ) -> ClaimedTask | None:
        if not queues:
            return None
        with self._changed:
            if needed_by is None:
                tasks = session.claim(queues)
            else:
                needed = self._client.call(FindNeededTask([needed_by], queues)).task_id
                tasks = needed and loop_thread().run(session.core.claim_by_id(queues, needed))
            if not tasks:
                return None
            self._running[tasks[0].token] = _Running(threading.get_ident(), self.entry_count)
        return tasks[0]

    def _run(self, session: WorkerSession, task: ClaimedTask, make_call: MakeCall) -> None:
        try:
            # The name in a claim may have suffixes, so read the name that was submitted.
            name = self._client.status(task.task_id, args=False).name
            # Any runner can release a task that no app knows. There is one, or `_queues_with_work`
            # would not have returned the task's queue.
            runner = self._runner_for(name) or next(iter(self._runners.values()))
            # The clock cannot move while another task runs, and that task may be waiting for this.
            skips_backoff = len(self._running) > 1
            runner.run_eagerly(session, task, make_call, skips_backoff=skips_backoff)
        finally:
            with self._changed:
                del self._running[task.token]
                self._changed.notify_all()

    def _send_deferred_waits(self) -> bool:
        """Lets the runners suspend the workflows that they hold. Returns whether there were any."""
        counts = [runner.send_deferred_waits() for runner in list(self._runners.values())]
        return any(counts)

    def _queues_with_work(self) -> list[str]:
        """Returns the queues in which a task of some app is ready."""
        self._catch_up()
        self._move_clock(0)  # This processes the timers that are already due.
        ready = self._client.tasks(state=TaskState.READY)
        kinds = dict.fromkeys((task.queue, task.name) for task in ready)
        queues = dict.fromkeys(queue for queue, name in kinds if self._runner_for(name))
        return list(queues)[:CLAIM_QUEUE_COUNT_MAX]

    def _runner_for(self, name: str) -> Runner | None:
        """Returns the runner of the app that defines a task, or None if no app does."""
        with self._changed:
            callers = [*self._preferred_apps, *reversed(self._calling_apps)]
        app = next((app for app in callers if _loads(app, name)), None)
        if app is None:
            # The caller has submitted another app's task by its name.
            app = next((app for app in reversed(list(APPS)) if name in app.tasks), None)
        if app is None:
            return None
        if app not in self._runners:
            self._runners[app] = self._variables.copy().run(self._runner_of, app)
        return self._runners[app]

    # --- moving the clock -------------------------------------------------------------------------

    def _wait_for_held(self, make_call: MakeCall) -> None:
        """Lets time pass until the held tasks have run, and the held tasks that result from them.

        Delays and schedules may start other tasks on the way. Those are not awaited, because they
        may keep coming for ever.
        """
        held = self._held_tasks()
        awaited = set(held)
        while awaited and self._move_to_next_event():
            self._run_all(make_call)
            held_before = held
            held = self._held_tasks()
            has_awaited_run = any(held.get(task_id) != held_before[task_id] for task_id in awaited)
            if has_awaited_run:
                awaited |= held.keys() - held_before.keys()
            awaited.intersection_update(held)

    def _held_tasks(self) -> dict[UUID, int]:
        """Returns the apps' tasks that wait for a retry or a rate, with their attempt numbers."""
        with self._engine_lock:
            if not self._engine.has_deadlines:
                return {}
        held = list(self._client.tasks(state=TaskState.RETRYING))
        ready = list(self._client.tasks(state=TaskState.READY))
        reasons = self._client.explain(task.id for task in ready)
        for task, reason in zip(ready, reasons, strict=True):
            if reason is not None and reason.code in _RATE_CODES:
                held.append(task)
        known_names = set(filter(self._runner_for, {task.name for task in held}))
        return {task.id: task.attempt for task in held if task.name in known_names}

    def _move_to_next_event(self) -> bool:
        """Moves the clock, unless that could expire a running task's lease. Returns if it moved."""
        with self._changed:
            with self._engine_lock:
                if self._running or not self._engine.has_deadlines:
                    return False
                step_ms = self._engine.next_moment() - self._engine.elapsed_ms
            self._move_clock(step_ms)
        return True

    def _wait_for(self, task_id: bytes, seconds: float, make_call: MakeCall) -> None:
        """Lets time pass until a task has ended. Raises TimeoutError if it takes over `seconds`."""

        def is_over() -> bool:
            """Returns whether an ordinary wait can take over, because no time needs to pass."""
            with suppress(NotFound):
                state = self._client.status(task_id, args=False).state
                # While another thread or worker runs a task, the clock must not expire its lease.
                return state in FINAL_STATES or state is TaskState.LEASED or bool(self._running)
            return True

        self._pass_time(seconds * 1000, is_over, make_call)
        if is_over():
            return
        limit = f"within {seconds} s on" if seconds < math.inf else "and nothing more is due on"
        text = f"task {UUID(bytes=task_id)} has not ended {limit} the test broker's clock"
        (reason,) = self._client.explain([task_id])
        raise TimeoutError(text if reason is None else f"{text}. {reason.text}")

    def _pass_time(self, ms: float, is_over: Callable[[], bool], make_call: MakeCall) -> None:
        """Moves the clock from one event to the next, and runs the tasks that become ready.

        It stops after `ms`, or when `is_over()`. If `ms` is infinite, it also stops when no task
        waits for a time.
        """
        end_ms = self._engine.elapsed_ms + ms
        self._run_all(make_call)
        while not is_over():
            with self._engine_lock:
                now_ms = self._engine.elapsed_ms
                if now_ms >= end_ms or (ms == math.inf and not self._engine.has_deadlines):
                    return
                step_ms = math.ceil(min(self._engine.next_moment(), end_ms) - now_ms)
            self._move_clock(step_ms)
            self._run_all(make_call)


def _loads(app: App, name: str) -> bool:
    """Returns whether an app has a task, after importing the modules that a worker would."""
    functions = app.worker_functions()
    discover = getattr(app, "worker_discover", None)
    if name == GRAPH_NAME:
        # Any app with tasks can run a graph. Only a Django project discovers tasks, and it has no
        # graphs.
        return bool(functions) and discover is None
    return name in functions or (discover is not None and discover(name))
