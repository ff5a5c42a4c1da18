"""An executor that runs tasks in a pool of processes, one task per process at a time.

Tasks wait in a single queue until a process is free. Short tasks are also sent ahead to a busy
process, so that it does not idle between tasks. They are recalled if the running task turns out to
be long. If a process dies, its running task fails and the process is replaced.

A pool of forked processes starts with one process, and grows on demand. Any pool can temporarily
exceed its size to provide extra slots, which run the tasks that blocked tasks are waiting for.

A run is one execution of a task, and is identified by the token of the task's lease.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, NamedTuple

from taskq.client.runtime.current_run import WaitTarget
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.errors import TaskqError
from taskq.functions.function import Ended
from taskq.functions.hooks import sentry
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON
from taskq.functions.target import WorkerError
from taskq.registry import MESSAGES
from taskq.telemetry.points import process_died
from taskq.worker.executors import demand, pipe
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.executors.executor import CANCELLED, Runs, TaskRun, ended_before_start
from taskq.worker.executors.launcher import Launcher
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.pool_process import PoolProcess
from taskq.worker.executors.shared_loop import BACKGROUND_SECS
from taskq.worker.executors.started_programs import Guard
from taskq.worker.executors.usage import resident_size
from taskq.worker.logs.records import replay
from taskq.workflows.runs.host import Draining

_log = logging.getLogger("taskq.worker")

# The delay before the next attempt if a process fails to start.
RESTART_DELAY_SECS = 1.0
# Tasks are sent ahead only while a process's estimated work stays within this time.
AHEAD_SECS = 0.005
# The maximum number of tasks that one process may hold.
AHEAD_COUNT_MAX = 64
# Tasks that were sent ahead are recalled when the running task has taken this long.
RECALL_SECS = 0.05
# How long an idle process may take to exit. It needs time to wait for its background work, and
# then to log any work that has not finished.
END_SECS = BACKGROUND_SECS + 1.5
# How long a closing pool waits for forked processes that are still starting. Killing them would
# skip the app's stop hooks.
STARTING_SECS = 2.0


class Renewal(NamedTuple):
    """The limits at which a process is replaced between tasks, to contain resource leaks."""

    tasks_max: int | None = None
    # Resident memory, in bytes.
    memory_max: int | None = None


class ProcessPool:
    """An `Executor` with up to `size` processes.

    - `launcher`: starts the processes.
    - `pace`: estimates how long tasks take.
    - `cancel_grace_secs`: how long a cancelled task may continue before RunStopped is raised in it.
      After the same time again, its process is killed.
    - `renewal`: when to replace a process.
    - `log`: receives the log records of the processes.
    """

    def __init__(
        self,
        launcher: Launcher,
        size: int,
        pace: Pace,
        cancel_grace_secs: float,
        renewal: Renewal = Renewal(),  # noqa: B008 - immutable
        log: Callable[[Mapping[str, object]], None] = replay,
    ) -> None:
        self._launcher = launcher
        self._size = size
        self._renewal = renewal
        self._pace = pace
        self._grace_secs = cancel_grace_secs
        self.logged = log

        # The tasks.
        self.blocked = BlockedRuns(size, self._tell_stuck, self._is_stopping)
        self._task_count = 0  # all tasks that have neither ended nor been given back
        self._waiting: deque[TaskRun] = deque()  # not yet sent to a process
        self._stopping: dict[int, asyncio.Task[None]] = {}  # the active `_stop` calls, by token
        self._unwanted: set[int] = set()  # the tokens of tasks stopped after being sent ahead
        self._is_send_scheduled = False
        self._recall_timer: asyncio.TimerHandle | None = None
        self._giving_back = False  # whether recalled tasks are given back instead of requeued

        # The processes.
        self._process_count = 1 if launcher.is_forking else size  # ready or starting
        self._processes: list[PoolProcess] = []  # ready to run tasks
        self._leaving: set[PoolProcess] = set()  # told to exit, but still alive
        self._can_launch = True
        self._is_killing = False  # set by `kill`, after which processes are not renewed
        self._closed = False

        # The pool's own asyncio tasks.
        self._background_tasks: set[asyncio.Task[None]] = set()
        self._start_tasks: set[asyncio.Task[None]] = set()  # the subset that is starting processes
        self._shrink_task: asyncio.Task[None] | None = None

    async def start(self, runs: Runs) -> None:
        """Starts one process to check that the app loads, and then starts the others."""
        self._runs = runs
        self.queues = runs.queues
        self._loop = asyncio.get_running_loop()
        self._progress_at = self._loop.time()  # when a task was last sent or finished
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
            self._shrink_task = self._spawn(self._shrink())

    async def _start_one(self) -> None:
        process = PoolProcess(self, self._launcher)
        await process.start()
        if not process.alive:
            raise WorkerError(f"A pool process {process.how_it_ended()} as soon as it was ready.")
        if process.reports_to_sentry:
            sentry.ignore_log()
        self._processes.append(process)
        self._send_soon()

    def _grow(self) -> None:
        """Starts more processes if all are busy and the pool is below its size."""
        if self._process_count >= self._size or self._is_stopping():
            return
        needed = min(demand.needed_count(self._processes), self._size)
        while self._process_count < needed:
            self._process_count += 1
            self._add_process()

    async def _shrink(self) -> None:
        """Periodically retires the processes that have long been idle."""
        while True:
            await real_sleep_async(demand.CHECK_SECS)
            now = self._loop.time()
            unneeded = demand.unneeded_extra(self._processes, self._size, now)
            if self._launcher.is_forking and not unneeded:
                unneeded = demand.unneeded(self._processes, now)
            for process in unneeded:
                _log.debug("Pool process %d is idle and exits.", process.pid)
                self._process_count -= 1
                self._retire(process)

    def _launcher_lost(self, error: WorkerError) -> None:
        self._can_launch = False
        self._runs.executor_broke(error)

    # --- called by the worker -------------------------------------------------------------------

    def run(self, run: TaskRun) -> None:
        """Queues a task. A task for an extra slot goes to the front."""
        self._task_count += 1
        if run.is_extra:
            self._waiting.appendleft(run)
        else:
            self._waiting.append(run)
        self._send_soon()

    async def add_slot(self) -> None:
        """Ensures that a process is idle, and starts one if necessary. Raises WorkerError."""
        while self._start_tasks and self._idle_process() is None:
            await asyncio.wait(self._start_tasks, return_when=asyncio.FIRST_COMPLETED)
        idle = self._idle_process()
        if idle is not None:
            idle.since = self._loop.time()  # keeps it from being retired before its task arrives
            return
        try:
            await self._start_one()
        except OSError as error:
            raise WorkerError(str(error)) from error
        self._process_count += 1
        if self._shrink_task is None:
            self._shrink_task = self._spawn(self._shrink())

    def _idle_process(self) -> PoolProcess | None:
        for process in self._processes:
            if not process.assigned and not self._is_spent(process):
                return process
        return None

    def claimable(self) -> int:
        """Returns how many more tasks to claim for the processes that are ready."""
        if not self._processes:
            return 0
        missing = max(0, self._size - len(self._processes))
        return self._pace.claimable(
            self._task_count, self._loop.time() - self._progress_at, missing
        )

    def has_overdue(self) -> bool:
        """Returns whether the first waiting task has waited too long."""
        return bool(self._waiting) and self._waiting[0].is_overdue(self._loop.time())

    def give_back(self) -> None:
        """Gives back all unstarted tasks. Tasks that were sent ahead are recalled first."""
        waiting = self._waiting
        self._waiting = deque()
        for run in waiting:
            self._give_back(run.task.token)
        self._giving_back = False
        for process in self._processes:
            if len(process.assigned) > 1:  # the first task is running, and the rest were sent ahead
                self._giving_back = True
                process.recall()

    def stop(self, token: int, reason: str = "") -> None:
        """Stops a task, whether it is waiting, sent ahead or running."""
        if token in self._stopping:
            return
        for run in self._waiting:
            if run.task.token == token:
                self._waiting.remove(run)
                self._end(token, ended_before_start(reason))
                return
        for process in self._processes:
            tokens = [run.task.token for run in process.assigned]
            if token in tokens:
                if len(tokens) > 1:
                    process.recall()  # stopping takes time, which would delay the other tasks
                if tokens[0] == token:
                    stopping = self._stop(process, token, reason)
                    self._stopping[token] = asyncio.ensure_future(stopping)
                else:
                    self._unwanted.add(token)

    async def _stop(self, process: PoolProcess, token: int, reason: str) -> None:
        """Cancels a run, then raises RunStopped in it, and finally kills its process.

        An empty `reason` means an ordinary cancellation, which gets a grace period first. Any other
        reason is a shutdown or an exceeded time limit. This coroutine is cancelled when the run
        ends.
        """
        process.send([pipe.CANCEL, token, reason or CANCELLED_REASON])
        if not reason:
            await real_sleep_async(self._grace_secs)
        process.send([pipe.STOP, token])
        await real_sleep_async(self._grace_secs)
        process.timeout_reason = "" if reason == STOPPING_REASON else reason
        process.kill()

    def kill(self) -> None:
        """Raises RunStopped in all runs. If a run does not end, `close` later kills its process."""
        self._is_killing = True
        for process in self._processes:
            if process.assigned:
                token = process.assigned[0].task.token
                self._cancel_stop(token)  # a grace period may be in progress
                self.stop(token, STOPPING_REASON)

    async def close(self) -> None:
        """Lets idle processes exit, and kills busy processes."""
        self._closed = True
        if self._recall_timer is not None:
            self._recall_timer.cancel()
        if self._launcher.is_forking and self._start_tasks:
            await asyncio.wait(self._start_tasks, timeout=STARTING_SECS)
        for task in list(self._background_tasks):
            task.cancel()
        await asyncio.gather(*self._background_tasks, return_exceptions=True)
        processes = [*self._processes, *self._leaving]
        exits = [process.end(0.0 if process.assigned else END_SECS) for process in processes]
        await asyncio.gather(*exits)
        await self._launcher.close()
        self._guard.close(all_ended=True)

    def child_pids(self) -> list[int]:
        """Returns the ids of the ready processes and of the launcher's helper processes."""
        return [process.pid for process in self._processes] + self._launcher.child_pids()

    # --- sending --------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        """Schedules `_send`, so that each process gets only one write per loop iteration."""
        if not self._is_send_scheduled:
            self._is_send_scheduled = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        """Sends waiting tasks to the processes that can accept them."""
        self._is_send_scheduled = False
        if not self._waiting:
            return
        now = self._loop.time()
        recipients: set[PoolProcess] = set()
        while self._waiting:
            run = self._waiting[0]
            secs = self._pace.expect(run.task.name)
            process = self._idle_process() if run.is_extra else self._choose_process(secs, now)
            if process is None:
                break
            process.run(self._waiting.popleft(), secs, now)
            recipients.add(process)
        for process in recipients:
            process.flush()
            if len(process.assigned) > 1 and self._recall_timer is None:
                self._recall_timer = self._loop.call_later(RECALL_SECS, self._recall_late)
        if recipients:
            self._progress_at = now
            self._grow()

    def _choose_process(self, secs: float, now: float) -> PoolProcess | None:
        """Returns the best process for a task estimated at `secs`, or None if it must wait."""
        best: PoolProcess | None = None
        for process in self._processes[: self._size]:  # the others are for extra slots
            if self._is_spent(process):
                continue
            if not process.assigned:
                return process
            if (
                process.expected_secs + secs > AHEAD_SECS
                or len(process.assigned) >= AHEAD_COUNT_MAX
            ):
                continue  # the process has enough work
            if now - process.since >= RECALL_SECS or process.recalled:
                continue  # the task would be recalled again
            if process.assigned[0].task.token in self._stopping:
                continue
            if best is None or process.expected_secs < best.expected_secs:
                best = process
        return best

    def _is_spent(self, process: PoolProcess) -> bool:
        """Returns whether a process is due for replacement, and must get no further tasks."""
        tasks_max = self._renewal.tasks_max
        return process.is_spent or (tasks_max is not None and process.task_count >= tasks_max)

    def _recall_late(self) -> None:
        """Recalls the tasks that are waiting behind an unexpectedly long task."""
        self._recall_timer = None
        now = self._loop.time()
        for process in self._processes:
            if len(process.assigned) > 1:
                if now - process.since >= RECALL_SECS:
                    process.recall()
                elif self._recall_timer is None:
                    self._recall_timer = self._loop.call_later(RECALL_SECS, self._recall_late)

    # --- called by the processes ----------------------------------------------------------------

    def ended(self, process: PoolProcess, run: TaskRun, secs: float | None, ended: Ended) -> None:
        """Handles a task's outcome. `secs` is None if the task missed its start deadline."""
        token = run.task.token
        self._progress_at = process.since  # `since` has just been set to the current time
        self._cancel_stop(token)
        self._unwanted.discard(token)
        if process.assigned:  # the process has already begun its next task
            next_token = process.assigned[0].task.token
            if next_token in self._unwanted:
                self._unwanted.discard(next_token)
                self.stop(next_token)
        if secs is None:
            process.task_count -= 1  # an unstarted task does not count towards `tasks_max`
            self._give_back(token)
        else:
            self._pace.ended(run.task.name, secs)
            self._end(token, ended, secs)
        memory_max = self._renewal.memory_max
        if memory_max is not None and resident_size(process.pid) > memory_max:
            process.is_spent = True
        if self._is_spent(process):
            if process.assigned:
                process.recall()
            else:
                self._renew(process)
        self._send_soon()

    def _renew(self, process: PoolProcess) -> None:
        """Replaces an idle process with a new one."""
        if process not in self._processes or self._is_killing:
            return
        _log.debug("Pool process %d ran %d tasks and is replaced.", process.pid, process.task_count)
        self._retire(process)
        self._add_process()

    def _retire(self, process: PoolProcess) -> None:
        self._processes.remove(process)
        self._leaving.add(process)
        self._spawn(self._await_exit(process))

    async def _await_exit(self, process: PoolProcess) -> None:
        await process.end(END_SECS)
        self._leaving.discard(process)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(coroutine)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)
        return task

    def _end(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        self.blocked.ended(token)
        self._task_count -= 1
        self._runs.run_ended(token, ended, secs)

    def _give_back(self, token: int) -> None:
        self._task_count -= 1
        self._runs.run_given_back(token)

    def _cancel_stop(self, token: int) -> bool:
        """Cancels the `_stop` call for a run. Returns whether there was one."""
        stopping = self._stopping.pop(token, None)
        if stopping is not None:
            stopping.cancel()
        return stopping is not None

    def came_back(self, process: PoolProcess, tokens: list[int]) -> None:
        """Handles the unstarted tasks that a process has returned after a recall."""
        returned_tokens = set(tokens)
        returned = [run for run in process.assigned if run.task.token in returned_tokens]
        kept = [run for run in process.assigned if run.task.token not in returned_tokens]
        process.assigned = deque(kept)
        process.task_count -= len(returned)
        process.expected_secs = sum(self._pace.expect(run.task.name) for run in kept)
        self._take_back(returned)
        if self._giving_back:
            # Keep giving tasks back until all processes have answered their recalls.
            self._giving_back = any(other.recalled for other in self._processes)
        if self._is_spent(process) and not process.assigned:
            self._renew(process)

    def waits(self, process: PoolProcess, token: int, begins: bool, awaited: WaitTarget) -> None:
        """Records that a task starts or stops waiting for another task or for queue capacity."""
        if process.assigned and process.assigned[0].task.token == token:
            self.blocked.changed(token, begins, awaited)

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        """Tells a waiting task whether all the worker's tasks are blocked."""
        for process in self._processes:
            if process.assigned and process.assigned[0].task.token == token:
                process.send([pipe.STUCK, token, stuck, gets_extra_slot])

    def _take_back(self, returned: list[TaskRun]) -> None:
        """Requeues returned tasks at the front, unless they must be cancelled or given back."""
        for run in reversed(returned):
            token = run.task.token
            if token in self._unwanted:
                self._unwanted.discard(token)
                self._end(token, ended_before_start(reason=""))
            elif self._giving_back:
                self._give_back(token)
            else:
                self._waiting.appendleft(run)
        self._send_soon()

    def extension_wanted(
        self, process: PoolProcess, number: int, token: int, lease_ms: int | None
    ) -> None:
        """Handles a task's request for a lease extension."""
        self._spawn(self._extend(process, number, token, lease_ms))

    async def _extend(
        self, process: PoolProcess, number: int, token: int, lease_ms: int | None
    ) -> None:
        answer: list[object]  # the granted milliseconds, the error code and the error text
        try:
            answer = [await self._runs.extend(token, lease_ms), "", ""]
        except TaskqError as error:
            answer = [None, *pipe.refusal_of(error)]
        process.send([pipe.EXTENDED, number, *answer])

    def asked(self, process: PoolProcess, number: int, code: int, fields: list[Any]) -> None:
        """Forwards a workflow's request to the cluster, and the answer back to the process."""

        def done(reply: object) -> None:
            is_draining = False
            if isinstance(reply, Draining):
                is_draining = True
                reply = reply.reply
            answer: list[object]  # the reply, the error code and the error text
            if isinstance(reply, Exception):
                answer = [None, *pipe.refusal_of(reply)]
            else:
                answer = [reply, "", ""]
            process.send([pipe.ANSWER, number, is_draining, *answer])

        self._runs.ask(MESSAGES[code].shape(*fields), done)

    def put(self, token: int, kind: int, step: str, value: object) -> None:
        """Forwards an item of a task's output to the worker's output sender."""
        self._runs.output.add(token, kind, step, value)

    def marked(self, process: PoolProcess, token: int, number: int) -> None:
        """Notifies the process once the task's output so far has been stored."""

        def done() -> None:
            process.send([pipe.STORED, number])

        self._runs.output.mark(token, done)

    def gone(self, process: PoolProcess) -> None:
        """Handles a process's exit: fails its running task, requeues the rest, and replaces it."""
        if process not in self._processes:
            return  # the process was retired, or `_start_one` will notice the exit
        self._processes.remove(process)
        runs = list(process.assigned)
        process.assigned = deque()
        if runs:
            process.kill_programs()
            reason = f"The pool process {process.how_it_ended()} while running the task."
            if process.timeout_reason:
                reason = f"The pool process was killed: {process.timeout_reason}."
            token = runs[0].task.token
            self._unwanted.discard(token)
            was_cancelled = self._cancel_stop(token) and not process.timeout_reason
            self._progress_at = self._loop.time()
            secs = self._progress_at - process.since
            process_died(runs[0].task, reason, secs)
            died = Ended(ok=False, error=reason, died=True)
            self._end(token, CANCELLED if was_cancelled else died, secs)
            self._take_back(runs[1:])
        if self._closed:
            return
        level = logging.DEBUG if process.was_killed else logging.WARNING
        _log.log(
            level, "Pool process %d %s; starting another.", process.pid, process.how_it_ended()
        )
        self._add_process()

    def _add_process(self) -> None:
        """Starts a process in the background."""
        start_task = self._spawn(self._keep_starting())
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
