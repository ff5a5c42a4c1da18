"""One process of the pool, seen from the worker."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections import deque
from typing import Any, Protocol, cast

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.client.runtime.parent import KILL, send_signal
from taskq.functions.function import Ended
from taskq.functions.target import WorkerError
from taskq.worker.executors import pipe
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.launcher import Launcher
from taskq.worker.executors.started_programs import kill_marked, new_mark
from taskq.worker.logs.records import levels

_log = logging.getLogger("taskq.worker")

# Importing a large module on a busy machine takes seconds, not minutes. Start hooks have no limit,
# as they may download a model, but the log says so if they take this long.
START_TIMEOUT_SECS = 120.0
# Something that a process started may hold its pipe open after its end: then the end of the pipe is
# not waited for any longer than this.
LAST_WORDS_SECS = 0.5


class Owner(Protocol):
    """Hears what a process says."""

    # The queues that the worker serves.
    queues: list[str]

    def ended(
        self, process: PoolProcess, run: TaskRun, secs: float | None, ended: Ended
    ) -> None: ...
    def waits(
        self, process: PoolProcess, token: int, begins: bool, awaited: WaitTarget
    ) -> None: ...
    def logged(self, fields: dict[str, Any]) -> None: ...
    def came_back(self, process: PoolProcess, tokens: list[int]) -> None: ...
    def extension_wanted(self, process: PoolProcess, token: int, lease_ms: int | None) -> None: ...
    def asked(self, process: PoolProcess, number: int, code: int, fields: list[Any]) -> None: ...
    def put(self, token: int, kind: int, step: str, value: Any) -> None: ...
    def marked(self, process: PoolProcess, token: int, number: int) -> None: ...
    def gone(self, process: PoolProcess) -> None: ...


class PoolProcess(asyncio.SubprocessProtocol):
    """A process that runs what it is sent, one task at a time, in order.

    `line`: what was sent and has no outcome; the first of them runs, since `since` at the latest.
    """

    def __init__(self, owner: Owner, launcher: Launcher) -> None:
        self._owner = owner
        self._launcher = launcher
        self._loop = asyncio.get_running_loop()
        self._unpacker = pipe.unpacker()
        self._transport: asyncio.SubprocessTransport | None = None
        self._ready: asyncio.Future[str] = self._loop.create_future()
        self._out: list[bytes] = []
        self._piped = True
        self._has_imported = False
        self._has_exited = False
        self.exited: asyncio.Future[None] = self._loop.create_future()
        self.line: deque[TaskRun] = deque()
        self.since = 0.0
        self.start_secs = 0.0  # how long it took until it was ready
        self.expected_secs = 0.0  # all of the line together
        self.recalled = False
        self.signalled = False  # by us, so that its end is no surprise
        self.taken = 0  # tasks that it was sent and has not given back
        self.stopped = False  # RunStopped was raised in it
        self.overdue = ""  # the time limit for which it was killed
        self.spent = False  # it runs no other task
        self.reports = False  # it tells Sentry of failed runs by itself
        self.mark = new_mark()

    async def start(self) -> None:
        """Starts it and has it load the functions. Raises WorkerError where it cannot."""
        began = self._loop.time()
        await self._launcher.launch(self, self.mark)
        try:
            self.send([pipe.LOAD, self.mark, levels(), self._owner.queues])
            await self._until_ready()
        except BaseException:
            await self.end(0.0)
            raise
        self.since = self._loop.time()
        self.start_secs = self.since - began

    async def _until_ready(self) -> None:
        await asyncio.wait([self._ready], timeout=START_TIMEOUT_SECS)
        if not self._ready.done():
            if not self._has_imported:
                title = self._launcher.title
                raise WorkerError(f"Loading {title} took more than {START_TIMEOUT_SECS:.0f} s.")
            _log.warning("Pool process %d is still in its on_process_start hooks.", self.pid)
        if problem := await asyncio.shield(self._ready):
            raise WorkerError(problem)

    @property
    def pid(self) -> int:
        assert self._transport is not None
        return self._transport.get_pid()

    @property
    def alive(self) -> bool:
        return not self.exited.done()

    # --- sending --------------------------------------------------------------------------------

    def send(self, value: list[Any]) -> None:
        """Sends a value at once, behind the tasks that wait for a `flush`."""
        self._out.append(pipe.pack(value))
        self.flush()

    def run(self, run: TaskRun, expected_secs: float, now: float) -> None:
        """Sends a task with the next `flush`."""
        if not self.line:
            self.since = now
        self.line.append(run)
        self.taken += 1
        self.expected_secs += expected_secs
        task = run.task
        fields = [
            pipe.RUN,
            task.token,
            task.task_id,
            task.queue,
            task.name,
            task.attempt,
            task.headers,
            task.payload,
            run.deadline_wall,
            task.retries_left,
            run.start_by,
        ]
        self._out.append(pipe.pack(fields))

    def recall(self) -> None:
        """Wants back what it has not started; `came_back` follows, unless it cannot hear."""
        if not self.recalled:
            self.recalled = True
            self.send([pipe.RECALL])

    def flush(self) -> None:
        """Writes what was sent."""
        assert self._transport is not None
        stdin = cast("asyncio.WriteTransport | None", self._transport.get_pipe_transport(0))
        if self._out and self.alive and stdin is not None and not stdin.is_closing():
            stdin.write(b"".join(self._out))
        self._out.clear()

    def kill(self) -> None:
        """Kills it, with the programs that its functions have started."""
        if self.alive:
            self.signalled = True
            send_signal(self.pid, KILL)
            kill_marked(self.mark)

    def kill_programs(self) -> None:
        """Kills what its functions have started, after it has exited."""
        if self._launcher.is_forking:
            # The system shows the mark of a program, but not that of a fork of a fork.
            send_signal(self.pid, KILL)
        kill_marked(self.mark)

    async def end(self, grace_secs: float) -> None:
        """Closes the pipe, so that an idle process ends by itself; kills it after `grace_secs`."""
        assert self._transport is not None
        stdin = self._transport.get_pipe_transport(0)
        if stdin is not None:
            stdin.close()
        if grace_secs and self.alive:
            await asyncio.wait([self.exited], timeout=grace_secs)
        self.kill()
        await asyncio.shield(self.exited)
        if self.stopped:
            self.kill_programs()  # those that the run would have waited for
        self._transport.close()

    # --- from the loop --------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """It was started."""
        self._transport = cast("asyncio.SubprocessTransport", transport)

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        """It says something."""
        self._unpacker.feed(data)
        for kind, *fields in self._unpacker:
            if kind == pipe.ENDED:
                token, secs, stopped, *ended = fields
                self.stopped = self.stopped or stopped
                self.spent = self.spent or stopped
                run = self.line.popleft()
                assert run.task.token == token, "a pool process runs tasks in order"
                self.since = self._loop.time()
                count = len(self.line)
                self.expected_secs = self.expected_secs * count / (count + 1) if count else 0.0
                self._owner.ended(self, run, secs, Ended(*ended))
            elif kind == pipe.ASK:
                self._owner.asked(self, *fields)
            elif kind == pipe.PUT:
                self._owner.put(*fields)
            elif kind == pipe.MARK:
                self._owner.marked(self, *fields)
            elif kind == pipe.BACK:
                self.recalled = False
                self._owner.came_back(self, fields[0])
            elif kind == pipe.EXTEND:
                self._owner.extension_wanted(self, *fields)
            elif kind == pipe.WAITS:
                token, begins, awaited_kind, task_id = fields
                self._owner.waits(
                    self, token, begins, WaitTarget(WaitTargetKind(awaited_kind), task_id)
                )
            elif kind == pipe.LOG:
                self._owner.logged(fields[0])
            elif kind == pipe.IMPORTED:
                self._has_imported = True
            elif not self._ready.done():
                self.reports = kind == pipe.READY and fields[0]
                self._ready.set_result("" if kind == pipe.READY else fields[0])

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        """One of its pipes is closed."""
        if fd == 1:
            self._piped = False
            if self._has_exited:
                self._gone()

    def process_exited(self) -> None:
        """It ended. What it wrote before may still be in the pipe."""
        self._has_exited = True
        if self._piped:
            self._loop.call_later(LAST_WORDS_SECS, self._gone)
        else:
            self._gone()

    @property
    def _returncode(self) -> int | None:
        return None if self._transport is None else self._transport.get_returncode()

    def _gone(self) -> None:
        if self.exited.done():
            return
        self.exited.set_result(None)
        if not self._ready.done():
            self._ready.set_result(
                f"Loading {self._launcher.title}: the pool process {self.how_it_ended()}."
            )
        else:
            self._owner.gone(self)

    def how_it_ended(self) -> str:
        """In words."""
        code = self._returncode
        if code is None:
            return "closed its pipe"
        if code >= 0:
            return f"exited with status {code}"
        try:
            name = signal.Signals(-code).name
        except ValueError:
            name = "unknown"
        return f"was ended by signal {-code} ({name})"
