"""A small pool of processes, each running one task at a time.

A process that dies fails the task that it ran with the reason and is replaced. Tasks wait here, in
one line, until a process is free; short ones are sent ahead, so that a process need not wait for
the parent between two of them, and called back if the one before turns out long.

A pool of forked processes starts with one, and follows the demand up to its size. Any pool exceeds
its size by the processes for extra slots, which exit when they have long been idle.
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
from taskq.worker.executors.executor import CANCELLED, Runs, TaskRun, ended_in_line
from taskq.worker.executors.launcher import Launcher
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.pool_process import PoolProcess
from taskq.worker.executors.shared_loop import BACKGROUND_SECS
from taskq.worker.executors.started_programs import Guard
from taskq.worker.executors.usage import resident_size
from taskq.worker.logs.records import replay
from taskq.workflows.runs.host import Draining

_log = logging.getLogger("taskq.worker")

# Seconds between two attempts to replace a process that does not come up.
RESTART_DELAY_SECS = 1.0
# What is sent ahead to a process would take it about so long, and is so many tasks at most.
AHEAD_SECS = 0.005
AHEAD_COUNT_MAX = 64
# What was sent ahead is called back when nothing has ended for so long.
RECALL_SECS = 0.05
# How long a process without a task may take to end: what its functions left in the background has
# BACKGROUND_SECS, and is named in the log then.
END_SECS = BACKGROUND_SECS + 1.5
# How long a closing pool waits for forks that are starting, so that their stop hooks run too.
STARTING_SECS = 2.0


class Renewal(NamedTuple):
    """When a process is replaced by a new one, between two tasks; for tasks that leak."""

    tasks_max: int | None = None
    # Resident memory, in bytes.
    memory_max: int | None = None


class ProcessPool:
    """Up to `size` processes, which `launcher` starts.

    `cancel_grace_secs`: how long a run that is to stop may look at `current_task().is_cancelled`
    before RunStopped is raised in it, and how long it has then before its process is killed.
    `log` gets the log records of the processes.
    """

    def __init__(
        self,
        launcher: Launcher,
        size: int,
        pace: Pace,
        cancel_grace_secs: float,
        renewal: Renewal = Renewal(),  # noqa: B008 - immutable
        log: Callable[[Mapping[str, Any]], None] = replay,
    ) -> None:
        self._launcher = launcher
        self._size = size
        # How many processes are ready or starting.
        self._count = 1 if launcher.is_forking else size
        self._renewal = renewal
        self.logged = log
        self.blocked = BlockedRuns(size, self._tell_stuck, self._is_stopping)
        self._pace = pace
        self._grace_secs = cancel_grace_secs
        self._line: deque[TaskRun] = deque()
        self._processes: list[PoolProcess] = []
        self._leaving: set[PoolProcess] = set()  # replaced, and not yet ended
        self._stopping: dict[int, asyncio.Task[None]] = {}  # by token of the run
        self._unwanted: set[int] = set()  # to be stopped, sent ahead to a process
        self._chores: set[asyncio.Task[None]] = set()
        self._additions: set[asyncio.Task[None]] = set()  # the chores that start a process
        self._shrinking: asyncio.Task[None] | None = None
        self._sending = False
        self._recall: asyncio.TimerHandle | None = None
        self._giving_back = False
        self._closed = False
        self._winding_up = False  # no process is replaced any more
        self._can_launch = True
        self._held = 0

    async def start(self, runs: Runs) -> None:
        """Starts one process, to see whether the functions load, then the others."""
        self._runs = runs
        self.queues = runs.queues
        self._loop = asyncio.get_running_loop()
        self._progress_at = self._loop.time()
        self._guard = Guard()
        self._launcher.open(self._launcher_lost)
        try:
            await self._start_one()
            others = [self._start_one() for _ in range(self._count - 1)]
            for problem in await asyncio.gather(*others, return_exceptions=True):
                if problem is not None:
                    raise problem
        except BaseException:
            await self.close()
            raise
        if self._launcher.is_forking:
            self._shrinking = self._do(self._shrink())

    async def _start_one(self) -> None:
        process = PoolProcess(self, self._launcher)
        await process.start()
        if not process.alive:
            raise WorkerError(f"A pool process {process.how_it_ended()} as soon as it was ready.")
        if process.reports:
            sentry.ignore_log()
        self._processes.append(process)
        self._send_soon()

    def _grow(self) -> None:
        """Starts more processes if the demand asks for them."""
        if self._count >= self._size or self._is_stopping():
            return
        needed = min(demand.needed_count(self._processes), self._size)
        while self._count < needed:
            self._count += 1
            self._add_process()

    async def _shrink(self) -> None:
        """Lets the processes exit that have long been idle."""
        while True:
            await real_sleep_async(demand.CHECK_SECS)
            now = self._loop.time()
            unneeded = demand.unneeded_extra(self._processes, self._size, now)
            if self._launcher.is_forking and not unneeded:
                unneeded = demand.unneeded(self._processes, now)
            for process in unneeded:
                _log.debug("Pool process %d is idle and exits.", process.pid)
                self._count -= 1
                self._retire(process)

    def _launcher_lost(self, error: WorkerError) -> None:
        self._can_launch = False
        self._runs.executor_broke(error)

    # --- what the worker wants ------------------------------------------------------------------

    def run(self, run: TaskRun) -> None:
        """See `Executor`."""
        self._held += 1
        if run.is_extra:
            self._line.appendleft(run)
        else:
            self._line.append(run)
        self._send_soon()

    async def add_slot(self) -> None:
        """See `Executor`. Starts a process, unless one is idle or about to be."""
        while self._additions and self._idle_process() is None:
            await asyncio.wait(self._additions, return_when=asyncio.FIRST_COMPLETED)
        if (idle := self._idle_process()) is not None:
            idle.since = self._loop.time()  # so that it does not exit before its task comes
            return
        try:
            await self._start_one()
        except OSError as error:
            raise WorkerError(str(error)) from error
        self._count += 1
        if self._shrinking is None:
            self._shrinking = self._do(self._shrink())

    def _idle_process(self) -> PoolProcess | None:
        for process in self._processes:
            if not process.line and not self._is_spent(process):
                return process
        return None

    def claimable(self) -> int:
        """See `Executor`. Nothing is claimed for a process that is not ready."""
        if not self._processes:
            return 0
        missing = max(0, self._size - len(self._processes))
        return self._pace.claimable(self._held, self._loop.time() - self._progress_at, missing)

    def has_overdue(self) -> bool:
        """See `Executor`."""
        return bool(self._line) and self._line[0].is_overdue(self._loop.time())

    def give_back(self) -> None:
        """See `Executor`: what waits here at once, what was sent ahead when it comes back."""
        line, self._line = self._line, deque()
        for run in line:
            self._give_back(run.task.token)
        self._giving_back = False
        for process in self._processes:
            if len(process.line) > 1:
                self._giving_back = True
                process.recall()

    def stop(self, token: int, reason: str = "") -> None:
        """Sets the flag of the run, raises RunStopped in it, then kills its process."""
        if token in self._stopping:
            return
        for run in self._line:
            if run.task.token == token:
                self._line.remove(run)
                self._end(token, ended_in_line(reason))
                return
        for process in self._processes:
            tokens = [run.task.token for run in process.line]
            if token in tokens:
                if len(tokens) > 1:
                    process.recall()  # what waits behind it should not wait for long
                if tokens[0] == token:
                    stopping = self._stop(process, token, reason)
                    self._stopping[token] = asyncio.ensure_future(stopping)
                else:
                    self._unwanted.add(token)

    async def _stop(self, process: PoolProcess, token: int, reason: str) -> None:
        process.send([pipe.CANCEL, token, reason or CANCELLED_REASON])
        if not reason:
            await real_sleep_async(self._grace_secs)
        process.send([pipe.STOP, token])
        await real_sleep_async(self._grace_secs)
        process.overdue = "" if reason == STOPPING_REASON else reason
        process.kill()

    def kill(self) -> None:
        """Raises RunStopped in all runs. `close` kills the processes that take longer."""
        self._winding_up = True
        for process in self._processes:
            if process.line:
                token = process.line[0].task.token
                self._stopped(token)  # a grace may go on
                self.stop(token, STOPPING_REASON)

    async def close(self) -> None:
        """Ends all processes: idle ones by themselves, others by force."""
        self._closed = True
        if self._recall is not None:
            self._recall.cancel()
        if self._launcher.is_forking and self._additions:
            await asyncio.wait(self._additions, timeout=STARTING_SECS)
        for chore in list(self._chores):
            chore.cancel()
        await asyncio.gather(*self._chores, return_exceptions=True)
        processes = [*self._processes, *self._leaving]
        await asyncio.gather(*(one.end(0.0 if one.line else END_SECS) for one in processes))
        await self._launcher.close()
        self._guard.close(all_ended=True)

    def child_pids(self) -> list[int]:
        """The pool's processes."""
        return [process.pid for process in self._processes] + self._launcher.child_pids()

    # --- sending --------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        """What comes and ends in one round of the loop is one write to each process."""
        if not self._sending:
            self._sending = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        self._sending = False
        if not self._line:
            return
        now = self._loop.time()
        touched: set[PoolProcess] = set()
        while self._line:
            secs = self._pace.expect(self._line[0].task.name)
            process = self._idle_process() if self._line[0].is_extra else self._free(secs, now)
            if process is None:
                break
            process.run(self._line.popleft(), secs, now)
            touched.add(process)
        for process in touched:
            process.flush()
            if len(process.line) > 1 and self._recall is None:
                self._recall = self._loop.call_later(RECALL_SECS, self._recall_late)
        if touched:
            self._progress_at = now
            self._grow()

    def _free(self, secs: float, now: float) -> PoolProcess | None:
        """The process that a task which will take `secs` should go to; None: it waits."""
        best: PoolProcess | None = None
        for process in self._processes[: self._size]:  # the others are for extra slots
            if self._is_spent(process):
                continue
            if not process.line:
                return process
            if (
                process.expected_secs + secs <= AHEAD_SECS
                and len(process.line) < AHEAD_COUNT_MAX
                and now - process.since < RECALL_SECS
                and not process.recalled
                and process.line[0].task.token not in self._stopping
                and (best is None or process.expected_secs < best.expected_secs)
            ):
                best = process
        return best

    def _is_spent(self, process: PoolProcess) -> bool:
        """Whether it should get no further task."""
        tasks_max = self._renewal.tasks_max
        return process.spent or (tasks_max is not None and process.taken >= tasks_max)

    def _recall_late(self) -> None:
        """Calls back what waits behind a run that turned out long."""
        self._recall = None
        now = self._loop.time()
        for process in self._processes:
            if len(process.line) > 1:
                if now - process.since >= RECALL_SECS:
                    process.recall()
                elif self._recall is None:
                    self._recall = self._loop.call_later(RECALL_SECS, self._recall_late)

    # --- what the processes say -----------------------------------------------------------------

    def ended(self, process: PoolProcess, run: TaskRun, secs: float | None, ended: Ended) -> None:
        """A run has its outcome, or no `secs` if it was late; the next in its line has begun."""
        token = run.task.token
        self._progress_at = process.since
        self._stopped(token)
        self._unwanted.discard(token)
        if process.line and (first := process.line[0].task.token) in self._unwanted:
            self._unwanted.discard(first)
            self.stop(first)
        if secs is None:
            process.taken -= 1
            self._give_back(token)
        else:
            self._pace.ended(run.task.name, secs)
            self._end(token, ended, secs)
        memory_max = self._renewal.memory_max
        if memory_max is not None and resident_size(process.pid) > memory_max:
            process.spent = True
        if self._is_spent(process):
            if process.line:
                process.recall()
            else:
                self._renew(process)
        self._send_soon()

    def _renew(self, process: PoolProcess) -> None:
        """Lets a process end that has no task, and starts another one."""
        if process not in self._processes or self._winding_up:
            return
        _log.debug("Pool process %d ran %d tasks and is replaced.", process.pid, process.taken)
        self._retire(process)
        self._add_process()

    def _retire(self, process: PoolProcess) -> None:
        self._processes.remove(process)
        self._leaving.add(process)
        self._do(self._let_go(process))

    async def _let_go(self, process: PoolProcess) -> None:
        await process.end(END_SECS)
        self._leaving.discard(process)

    def _do(self, chore: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(chore)
        self._chores.add(task)
        task.add_done_callback(self._chores.discard)
        return task

    def _end(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        self.blocked.ended(token)
        self._held -= 1
        self._runs.run_ended(token, ended, secs)

    def _give_back(self, token: int) -> None:
        self._held -= 1
        self._runs.run_given_back(token)

    def _stopped(self, token: int) -> bool:
        """No signal is sent for this run any more; whether it was to stop."""
        stopping = self._stopping.pop(token, None)
        if stopping is not None:
            stopping.cancel()
        return stopping is not None

    def came_back(self, process: PoolProcess, tokens: list[int]) -> None:
        """It has not started these, and will not."""
        returned = set(tokens)
        back = [run for run in process.line if run.task.token in returned]
        kept = [run for run in process.line if run.task.token not in returned]
        process.line = deque(kept)
        process.taken -= len(back)
        process.expected_secs = sum(self._pace.expect(run.task.name) for run in kept)
        self._take_back(back)
        self._giving_back = self._giving_back and any(one.recalled for one in self._processes)
        if self._is_spent(process) and not process.line:
            self._renew(process)

    def waits(self, process: PoolProcess, token: int, begins: bool, awaited: WaitTarget) -> None:
        """A function waits for another task or for room, or goes on."""
        if process.line and process.line[0].task.token == token:
            self.blocked.changed(token, begins, awaited)

    def _is_stopping(self) -> bool:
        return self._runs.is_stopping()

    def _tell_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        for process in self._processes:
            if process.line and process.line[0].task.token == token:
                process.send([pipe.STUCK, token, stuck, gets_extra_slot])

    def _take_back(self, back: list[TaskRun]) -> None:
        """Puts runs into the line again, first of all; or ends them where they are not wanted."""
        for run in reversed(back):
            token = run.task.token
            if token in self._unwanted:
                self._unwanted.discard(token)
                self._end(token, ended_in_line(""))
            elif self._giving_back:
                self._give_back(token)
            else:
                self._line.appendleft(run)
        self._send_soon()

    def extension_wanted(self, process: PoolProcess, token: int, lease_ms: int | None) -> None:
        """A function wants a longer lease."""
        self._do(self._extend(process, token, lease_ms))

    async def _extend(self, process: PoolProcess, token: int, lease_ms: int | None) -> None:
        answer: list[object]
        try:
            answer = [await self._runs.extend(token, lease_ms), "", ""]
        except TaskqError as error:
            answer = [None, *pipe.refusal_of(error)]
        process.send([pipe.EXTENDED, token, *answer])

    def asked(self, process: PoolProcess, number: int, code: int, fields: list[Any]) -> None:
        """The run of a workflow has a request for the cluster."""

        def done(reply: Any) -> None:
            is_draining = isinstance(reply, Draining)
            reply = reply.reply if is_draining else reply
            is_error = isinstance(reply, Exception)
            answer = [None, *pipe.refusal_of(reply)] if is_error else [reply, "", ""]
            process.send([pipe.ANSWER, number, is_draining, *answer])

        self._runs.ask(MESSAGES[code].shape(*fields), done)

    def put(self, token: int, kind: int, step: str, value: Any) -> None:
        """A run has written something."""
        self._runs.output.add(token, kind, step, value)

    def marked(self, process: PoolProcess, token: int, number: int) -> None:
        """It wants to know when that is stored."""

        def done() -> None:
            process.send([pipe.STORED, number])

        self._runs.output.mark(token, done)

    def gone(self, process: PoolProcess) -> None:
        """It ended: so does the run that it was at; what waited behind goes to others."""
        if process not in self._processes:
            return  # it has left, or `_start_one` sees that it has ended
        self._processes.remove(process)
        line, process.line = list(process.line), deque()
        if line:
            process.kill_programs()
            reason = f"The pool process {process.how_it_ended()} while running the task."
            if process.overdue:
                reason = f"The pool process was killed: {process.overdue}."
            token = line[0].task.token
            self._unwanted.discard(token)
            stopped = self._stopped(token) and not process.overdue
            self._progress_at = self._loop.time()
            secs = self._progress_at - process.since
            process_died(line[0].task, reason, secs)
            died = Ended(ok=False, error=reason, died=True)
            self._end(token, CANCELLED if stopped else died, secs)
            self._take_back(line[1:])
        if self._closed:
            return
        level = logging.DEBUG if process.signalled else logging.WARNING
        _log.log(
            level, "Pool process %d %s; starting another.", process.pid, process.how_it_ended()
        )
        self._add_process()

    def _add_process(self) -> None:
        """Starts a process in the background."""
        addition = self._do(self._keep_starting())
        self._additions.add(addition)
        addition.add_done_callback(self._additions.discard)

    async def _keep_starting(self) -> None:
        """Tries to start a process until it has one."""
        while self._can_launch and not self._closed:
            try:
                await self._start_one()
            except (WorkerError, OSError) as error:
                _log.error("A pool process failed to start: %s", error)
                await real_sleep_async(RESTART_DELAY_SECS)
                continue
            self._runs.room_made()
            return
