"""An executor that runs tasks in a pool of processes, one task per process at a time.

Tasks wait in a single queue until a process is free. Short tasks are also sent ahead to a busy
process, so that it does not idle between tasks. They are recalled if the running task turns out to
be long. If a process dies, its running task fails and the process is replaced.

`process_set.py` starts and retires the processes. If all running tasks are waiting for other tasks,
an awaited task can run in an *extra slot*: a process beyond the pool's size.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from taskq.client.runtime.current_run import WaitTarget
from taskq.errors import TaskqError
from taskq.functions.failure import Stack, describe_stacks
from taskq.functions.function import Ended
from taskq.functions.interruption import STOPPING_REASON
from taskq.registry import MESSAGES
from taskq.telemetry.points import process_died
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.executors.executor import CANCELLED, Runs, TaskRun, ended_before_start
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.pool import pipe
from taskq.worker.executors.pool.launcher import Launcher
from taskq.worker.executors.pool.pool_process import PoolProcess
from taskq.worker.executors.pool.process_set import ProcessSet
from taskq.worker.executors.pool.run_stopper import RunStopper
from taskq.worker.executors.pool.usage import resident_size
from taskq.worker.logs.records import replay
from taskq.workflows.runs.host import Draining

# Tasks are sent ahead only while a process's estimated work stays within this time.
AHEAD_SECS = 0.005
# The maximum number of tasks that one process may hold.
AHEAD_COUNT_MAX = 64
# Tasks that were sent ahead are recalled when the running task has taken this long.
RECALL_SECS = 0.05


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
        self._size = size
        self._renewal = renewal
        self._pace = pace
        self._processes = ProcessSet(launcher, size, owner=self, on_ready=self._send_soon)
        self._stopper = RunStopper(cancel_grace_secs)
        self._is_killing = False  # set by `kill`, after which processes are not renewed
        self.logged = log

        # The tasks.
        self.blocked = BlockedRuns(size, self._tell_stuck, self._is_stopping)
        self._task_count = 0  # all tasks that have neither ended nor been given back
        self._waiting: deque[TaskRun] = deque()  # not yet sent to a process
        self._unwanted: set[int] = set()  # the tokens of tasks stopped after being sent ahead
        self._is_send_scheduled = False
        self._recall_timer: asyncio.TimerHandle | None = None
        self._giving_back = False  # whether recalled tasks are given back instead of requeued

    async def start(self, runs: Runs) -> None:
        """Starts the processes. Raises WorkerError if the app cannot be loaded."""
        self._runs = runs
        self.queues = runs.queues
        self._loop = asyncio.get_running_loop()
        self._progress_at = self._loop.time()  # when a task was last sent or finished
        await self._processes.start(runs)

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
        while self._processes.is_starting and self._idle_process() is None:
            await self._processes.wait_for_a_start()
        idle = self._idle_process()
        if idle is not None:
            idle.since = self._loop.time()  # keeps it from being retired before its task arrives
            return
        await self._processes.add_extra()

    def _idle_process(self) -> PoolProcess | None:
        for process in self._processes.ready:
            if not process.assigned and not self._is_spent(process):
                return process
        return None

    def claimable(self) -> int:
        """Returns how many more tasks to claim for the processes that are ready."""
        if not self._processes.ready:
            return 0
        missing = max(0, self._size - len(self._processes.ready))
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
        for process in self._processes.ready:
            if len(process.assigned) > 1:  # the first task is running, and the rest were sent ahead
                self._giving_back = True
                process.recall()

    def stop(self, token: int, reason: str = "") -> None:
        """Stops a task, whether it is waiting, sent ahead or running."""
        if stop := self._stopper.stopping.get(token):
            if stop.reason or not reason:
                return
            self._stopper.call_off(token)  # a time limit cuts a cancellation's grace period short
        for run in self._waiting:
            if run.task.token == token:
                self._waiting.remove(run)
                self._end(token, ended_before_start(reason))
                return
        for process in self._processes.ready:
            tokens = [run.task.token for run in process.assigned]
            if token in tokens:
                if len(tokens) > 1:
                    process.recall()  # stopping takes time, which would delay the other tasks
                if tokens[0] == token:
                    self._stopper.begin(process, token, reason)
                    self._runs.run_stopping([token], reason)
                else:
                    self._unwanted.add(token)

    def stacks(self, token: int) -> list[Stack]:
        """Returns where a run was when it was interrupted."""
        process = self._process_running(token)
        return [] if process is None else process.stacks(token)

    def kill_programs(self, token: int) -> None:
        """Kills the subprocesses of an interrupted run."""
        if process := self._process_running(token):
            process.kill_programs_of_run(token)

    def _process_running(self, token: int) -> PoolProcess | None:
        ready = self._processes.ready
        return next((process for process in ready if process.is_running(token)), None)

    def kill(self) -> None:
        """Raises RunStopped in all runs. If a run does not end, `close` later kills its process."""
        self._is_killing = True
        for process in self._processes.ready:
            if process.assigned:
                token = process.assigned[0].task.token
                self._stopper.call_off(token)  # a grace period may be in progress
                self.stop(token, STOPPING_REASON)

    async def close(self) -> None:
        """Lets idle processes exit, and kills busy processes."""
        if self._recall_timer is not None:
            self._recall_timer.cancel()
        await self._processes.close()

    def child_pids(self) -> list[int]:
        """Returns the ids of the ready processes and of the launcher's helper processes."""
        return self._processes.child_pids()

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
            self._processes.grow()

    def _choose_process(self, secs: float, now: float) -> PoolProcess | None:
        """Returns the best process for a task estimated at `secs`, or None if it must wait."""
        best: PoolProcess | None = None
        for process in self._processes.ready[: self._size]:  # the others are for extra slots
            if self._is_spent(process):
                continue
            if not process.assigned:
                return process
            if (
                process.assigned.expected_secs + secs > AHEAD_SECS
                or len(process.assigned) >= AHEAD_COUNT_MAX
            ):
                continue  # the process has enough work
            if now - process.since >= RECALL_SECS or process.recalled:
                continue  # the task would be recalled again
            if process.assigned[0].task.token in self._stopper.stopping:
                continue
            if best is None or process.assigned.expected_secs < best.assigned.expected_secs:
                best = process
        return best

    def _is_spent(self, process: PoolProcess) -> bool:
        """Returns whether a process is due for replacement, and must get no further tasks."""
        tasks_max = self._renewal.tasks_max
        return process.is_spent or (
            tasks_max is not None and process.assigned.sent_count >= tasks_max
        )

    def _recall_late(self) -> None:
        """Recalls the tasks that are waiting behind an unexpectedly long task."""
        self._recall_timer = None
        now = self._loop.time()
        for process in self._processes.ready:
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
        self._stopper.call_off(token)
        self._unwanted.discard(token)
        if process.assigned:  # the process has already begun its next task
            next_token = process.assigned[0].task.token
            if next_token in self._unwanted:
                self._unwanted.discard(next_token)
                self.stop(next_token)
        if secs is None:
            process.assigned.sent_count -= 1  # an unstarted task does not count towards `tasks_max`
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
        if not self._is_killing:
            self._processes.renew(process)

    def _end(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        self.blocked.ended(token)
        self._task_count -= 1
        self._runs.run_ended(token, ended, secs)

    def _give_back(self, token: int) -> None:
        self._task_count -= 1
        self._runs.run_given_back(token)

    def came_back(self, process: PoolProcess, tokens: list[int]) -> None:
        """Handles the unstarted tasks that a process has returned after a recall."""
        returned = process.assigned.pop_returned(set(tokens), self._pace)
        self._take_back(returned)
        if self._giving_back:
            # Keep giving tasks back until all processes have answered their recalls.
            self._giving_back = any(other.recalled for other in self._processes.ready)
        if self._is_spent(process) and not process.assigned:
            self._renew(process)

    def waits(self, process: PoolProcess, token: int, begins: bool, awaited: WaitTarget) -> None:
        """Records that a task starts or stops waiting for another task or for queue capacity."""
        if process.is_running(token):
            self.blocked.changed(token, begins, awaited)

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        """Tells a waiting task whether all the worker's tasks are blocked."""
        if process := self._process_running(token):
            process.send([pipe.STUCK, token, stuck, gets_extra_slot])

    def _take_back(self, returned: list[TaskRun]) -> None:
        """Requeues returned tasks at the front, unless they must be cancelled or given back."""
        for run in reversed(returned):
            token = run.task.token
            stop = self._stopper.stopping.get(token)
            if stop is not None:
                # The task counted as running when it was stopped, but had not started yet.
                self._stopper.call_off(token)
                self._end(token, ended_before_start(stop.reason))
            elif token in self._unwanted:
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
        self._processes.spawn(self._extend(process, number, token, lease_ms))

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
            if isinstance(reply, Draining):  # this wrapper means that the worker is shutting down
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
        if process not in self._processes.ready:
            return  # the process was retired, or has not finished starting
        self._processes.ready.remove(process)
        runs = list(process.assigned)
        process.assigned.clear()
        if runs:
            process.kill_programs()
            reason = f"The pool process {process.how_it_ended()} while running the task."
            if process.timeout_reason:
                reason = f"The pool process was killed: {process.timeout_reason}."
            token = runs[0].task.token
            self._unwanted.discard(token)
            was_being_stopped = self._stopper.call_off(token)
            was_cancelled = was_being_stopped and not process.timeout_reason
            self._progress_at = self._loop.time()
            secs = self._progress_at - process.since
            process_died(runs[0].task, reason, secs)
            ended = CANCELLED if was_cancelled else Ended(ok=False, error=reason, died=True)
            error = describe_stacks(ended.error, process.stacks(token))
            self._end(token, ended._replace(error=error), secs)
            self._take_back(runs[1:])
        self._processes.replace_exited(process)
