"""Starts, replaces and retires the processes of a `ProcessPool`.

A pool of forked processes starts with one process, and grows on demand. Any pool can temporarily
exceed its size: if all running tasks are waiting for other tasks, extra processes run those others.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.hooks import sentry
from taskq.functions.target import WorkerError
from taskq.worker.executors.executor import Runs
from taskq.worker.executors.pool import demand
from taskq.worker.executors.pool.launcher import Launcher
from taskq.worker.executors.pool.pool_process import Owner, PoolProcess
from taskq.worker.executors.runtime.shared_loop import BACKGROUND_SECS
from taskq.worker.executors.runtime.started_programs import Guard

_log = logging.getLogger("taskq.worker")

# The delay before the next attempt if a process fails to start.
RESTART_DELAY_SECS = 1.0
# How long an idle process may take to exit. It needs time to wait for its background work, and
# then to log any work that has not finished.
END_SECS = BACKGROUND_SECS + 1.5
# How long a closing pool waits for forked processes that are still starting. Killing them would
# skip the app's stop hooks.
STARTING_SECS = 2.0


class ProcessSet:
    """Keeps up to `size` processes ready to run tasks.

    - `launcher`: starts the processes.
    - `owner`: receives the messages of each process, and its exit.
    - `on_ready`: called whenever a new process has become ready.
    """

    def __init__(
        self, launcher: Launcher, size: int, owner: Owner, on_ready: Callable[[], None]
    ) -> None:
        self._launcher = launcher
        self._size = size
        self._owner = owner
        self._on_ready = on_ready

        self.ready: list[PoolProcess] = []  # the processes that can run tasks, busy or idle
        self._process_count = 1 if launcher.is_forking else size  # ready or starting
        self._leaving: set[PoolProcess] = set()  # told to exit, but still alive
        self._can_launch = True
        self._closed = False

        # The pool's own asyncio tasks.
        self._background_tasks: set[asyncio.Task[None]] = set()
        self._start_tasks: set[asyncio.Task[None]] = set()  # the subset that is starting processes
        self._shrink_task: asyncio.Task[None] | None = None

    async def start(self, runs: Runs) -> None:
        """Starts one process to check that the app loads, and then starts the others."""
        self._runs = runs
        self._loop = asyncio.get_running_loop()
        self._guard = Guard()  # kills the subprocesses of tasks if the worker dies
        self._launcher.open(self._launcher_lost)
        try:
            await self._start_one()
            others = [self._start_one() for _ in range(self._process_count - 1)]
            for problem in await asyncio.gather(*others, return_exceptions=True):
                if problem is not None:
                    raise problem
        except BaseException:
            await self.close()
            raise
        if self._launcher.is_forking:
            self._shrink_task = self.spawn(self._shrink())

    async def _start_one(self) -> None:
        process = PoolProcess(self._owner, self._launcher)
        await process.start()
        if not process.alive:
            raise WorkerError(f"A pool process {process.how_it_ended()} as soon as it was ready.")
        self._guard.add(process.pid)
        process.exited.add_done_callback(lambda _: self._guard.remove(process.pid))
        if process.startup.reports_to_sentry:
            sentry.ignore_log()
        self.ready.append(process)
        self._on_ready()

    def grow(self) -> None:
        """Starts more processes if all are busy and the pool is below its size."""
        if self._process_count >= self._size or self._runs.is_stopping():
            return
        needed = min(demand.needed_count(self.ready), self._size)
        while self._process_count < needed:
            self._process_count += 1
            self._add_process()

    async def _shrink(self) -> None:
        """Periodically retires the processes that have long been idle."""
        while True:
            await real_sleep_async(demand.CHECK_SECS)
            now = self._loop.time()
            # The extra processes go first. Only a forking pool then shrinks below its size.
            unneeded = demand.unneeded_extra(self.ready, self._size, now)
            if self._launcher.is_forking and not unneeded:
                unneeded = demand.unneeded(self.ready, now)
            for process in unneeded:
                _log.debug("Pool process %d is idle and exits.", process.pid)
                self._process_count -= 1
                self._retire(process)

    def _launcher_lost(self, error: WorkerError) -> None:
        self._can_launch = False
        self._runs.executor_broke(error)

    async def wait_for_a_start(self) -> None:
        """Waits until a background start ends. Call it only if `is_starting` is true."""
        await asyncio.wait(self._start_tasks, return_when=asyncio.FIRST_COMPLETED)

    @property
    def is_starting(self) -> bool:
        """Whether any process is starting in the background."""
        return bool(self._start_tasks)

    async def add_extra(self) -> None:
        """Starts one more process, even if that exceeds the size. Raises WorkerError."""
        try:
            await self._start_one()
        except OSError as error:
            raise WorkerError(str(error)) from error
        self._process_count += 1
        if self._shrink_task is None:
            self._shrink_task = self.spawn(self._shrink())

    def renew(self, process: PoolProcess) -> None:
        """Replaces an idle process with a new one."""
        if process not in self.ready:
            return
        _log.debug(
            "Pool process %d ran %d tasks and is replaced.",
            process.pid,
            process.assigned.sent_count,
        )
        self._retire(process)
        self._add_process()

    def _retire(self, process: PoolProcess) -> None:
        self.ready.remove(process)
        self._leaving.add(process)
        self.spawn(self._await_exit(process))

    async def _await_exit(self, process: PoolProcess) -> None:
        await process.end(END_SECS)
        self._leaving.discard(process)

    def replace_exited(self, process: PoolProcess) -> None:
        """Starts a replacement for a process that has exited and was removed from `ready`."""
        if self._closed:
            return
        level = logging.DEBUG if process.was_killed else logging.WARNING
        _log.log(
            level, "Pool process %d %s; starting another.", process.pid, process.how_it_ended()
        )
        self._add_process()

    def _add_process(self) -> None:
        """Starts a process in the background."""
        start_task = self.spawn(self._keep_starting())
        self._start_tasks.add(start_task)
        start_task.add_done_callback(self._start_tasks.discard)

    async def _keep_starting(self) -> None:
        """Starts a process, and retries after each failure."""
        while self._can_launch and not self._closed:
            try:
                await self._start_one()
            except (WorkerError, OSError) as error:
                _log.error("A pool process failed to start: %s", error)
                await real_sleep_async(RESTART_DELAY_SECS)
                continue
            self._runs.room_made()
            return

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine in the background until it ends, or until `close` cancels it."""
        task = asyncio.ensure_future(coroutine)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)
        return task

    def child_pids(self) -> list[int]:
        """Returns the ids of the ready processes and of the launcher's helper processes."""
        return [process.pid for process in self.ready] + self._launcher.child_pids()

    async def close(self) -> None:
        """Lets idle processes exit, and kills busy processes."""
        self._closed = True
        if self._launcher.is_forking and self._start_tasks:
            await asyncio.wait(self._start_tasks, timeout=STARTING_SECS)
        for task in list(self._background_tasks):
            task.cancel()
        await asyncio.gather(*self._background_tasks, return_exceptions=True)
        processes = [*self.ready, *self._leaving]
        exits = [process.end(0.0 if process.assigned else END_SECS) for process in processes]
        await asyncio.gather(*exits)
        await self._launcher.close()
        self._guard.close(all_ended=True)
