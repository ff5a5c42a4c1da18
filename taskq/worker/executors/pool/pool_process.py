"""The worker's handle for one process in its pool.

`ProcessPool` uses it to start the process, send tasks and receive outcomes. `pipe.py` describes the
messages, and `child.py` is the program at the other end.
"""

import asyncio
import signal
import sys
from typing import Any, Protocol, cast

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.client.runtime.parent import KILL, send_signal
from taskq.functions.failure import Stack
from taskq.functions.function import Ended
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.pool import pipe
from taskq.worker.executors.pool.assigned_runs import AssignedRuns
from taskq.worker.executors.pool.launcher import Launcher
from taskq.worker.executors.pool.stack_dump import StackDump
from taskq.worker.executors.pool.startup import Startup
from taskq.worker.executors.runtime.run_programs import Origin, kill_programs
from taskq.worker.executors.runtime.started_programs import kill_marked, new_mark
from taskq.worker.logs.records import levels

# How long to wait for the pipe to close after the process has exited. One of its subprocesses may
# keep the pipe open.
PIPE_CLOSE_SECS = 0.5
# A process that takes longer to answer STOP is probably in a call that holds the interpreter lock.
ANSWER_SECS = 0.02

_STDIN = 0
_STDOUT = 1


class Owner(Protocol):
    """Receives a process's messages and its exit. See `ProcessPool` for what each method does."""

    # The queues that the worker serves.
    queues: list[str]

    def ended(
        self, process: PoolProcess, run: TaskRun, secs: float | None, ended: Ended
    ) -> None: ...
    def waits(
        self, process: PoolProcess, token: int, begins: bool, awaited: WaitTarget
    ) -> None: ...
    def logged(self, fields: dict[str, object]) -> None: ...
    def came_back(self, process: PoolProcess, tokens: list[int]) -> None: ...
    def extension_wanted(
        self, process: PoolProcess, number: int, token: int, lease_ms: int | None
    ) -> None: ...
    def asked(self, process: PoolProcess, number: int, code: int, fields: list[Any]) -> None: ...
    def put(self, token: int, kind: int, step: str, value: object) -> None: ...
    def marked(self, process: PoolProcess, token: int, number: int) -> None: ...
    def gone(self, process: PoolProcess) -> None: ...


class PoolProcess(asyncio.SubprocessProtocol):
    """A process that runs the tasks sent to it, one at a time and in order."""

    def __init__(self, owner: Owner, launcher: Launcher) -> None:
        self._owner = owner
        self._launcher = launcher
        self._loop = asyncio.get_running_loop()

        # The state of the pipes and of the process.
        self._unpacker = pipe.unpacker()
        self._transport: asyncio.SubprocessTransport | None = None
        self._buffer: list[bytes] = []  # the messages for the next `flush`
        self._is_output_open = True
        self._has_exited = False
        # Resolves when the process has exited, and its last messages have been read.
        self.exited: asyncio.Future[None] = self._loop.create_future()
        self.startup = Startup(launcher.title)
        self.start_secs = 0.0  # how long the start took
        self.mark = new_mark()  # an environment value by which its subprocesses can be found

        # The tasks that were sent and have no outcome yet. The first one is running.
        self.assigned = AssignedRuns()
        self.since = 0.0  # when the process began its current task, or became idle
        self.recalled = False  # whether a `recall` is unanswered

        # What is known about the latest run that was interrupted.
        self._interrupted_token: int | None = None
        self._answer: tuple[list[Stack], Origin] | None = None  # from the message STOPPING
        self._dump = StackDump()  # used if that message does not come

        # The reasons for replacing the process.
        self.was_killed = False  # whether the worker has killed it
        self.was_interrupted = False  # whether a task got RunStopped, or used up a thread pool
        self.timeout_reason = ""  # describes the time limit for which it was killed, if any
        self.is_spent = False  # whether it must not receive further tasks

    async def start(self) -> None:
        """Starts the process, and waits until it has loaded the app. Raises WorkerError."""
        began = self._loop.time()
        try:
            await self._launcher.launch(self, self.mark, self._dump.writer)
        except BaseException:
            self._dump.close()
            raise
        finally:
            self._dump.close_writer()
        try:
            self.send([pipe.LOAD, self.mark, levels(), self._owner.queues])
            await self.startup.wait(self.pid)
        except BaseException:
            await self.end(grace_secs=0.0)
            raise
        self.since = self._loop.time()
        self.start_secs = self.since - began

    @property
    def pid(self) -> int:
        assert self._transport is not None
        return self._transport.get_pid()

    @property
    def alive(self) -> bool:
        return not self.exited.done()

    # --- sending --------------------------------------------------------------------------------

    def send(self, value: list[object]) -> None:
        """Sends any buffered messages, followed by this message."""
        self._buffer.append(pipe.pack(value))
        self.flush()

    def run(self, run: TaskRun, expected_secs: float, now: float) -> None:
        """Assigns a task to the process. The message is buffered until the next `flush`."""
        if not self.assigned:
            self.since = now
        self.assigned.add(run, expected_secs)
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
            task.keep_result,
            run.start_by,
        ]
        self._buffer.append(pipe.pack(fields))

    def recall(self) -> None:
        """Asks the process to give back unstarted tasks. `Owner.came_back` receives the answer."""
        if not self.recalled:
            self.recalled = True
            self.send([pipe.RECALL])

    def flush(self) -> None:
        """Writes the buffered messages to the pipe, or drops them if it is closed."""
        assert self._transport is not None
        stdin = cast("asyncio.WriteTransport | None", self._transport.get_pipe_transport(_STDIN))
        if self._buffer and self.alive and stdin is not None and not stdin.is_closing():
            stdin.write(b"".join(self._buffer))
        self._buffer.clear()

    def interrupt(self, token: int) -> None:
        """Raises RunStopped in the running task, and finds out where that task is."""
        self.send([pipe.STOP, token])
        if token != self._interrupted_token:
            self._interrupted_token = token
            self._answer = None
            self._dump.clear()
            self._loop.call_later(ANSWER_SECS, self._dump_unless_answered, token)

    def _dump_unless_answered(self, token: int) -> None:
        if self._answer is None and self.is_running(token) and not self._has_exited:
            self._dump.request(self.pid)

    def is_running(self, token: int) -> bool:
        """Returns whether the task with this token is the one that the process is running."""
        return bool(self.assigned) and self.assigned[0].task.token == token

    def stacks(self, token: int) -> list[Stack]:
        """Returns where a task was when it was interrupted, as far as that is known."""
        if token != self._interrupted_token:
            return []
        return self._dump.stacks() if self._answer is None else self._answer[0]

    def kill_programs_of_run(self, token: int) -> None:
        """Kills the subprocesses of an interrupted task that is still running."""
        if not self.stacks(token):
            return  # the process has had no chance to react
        # A process that cannot answer will be replaced, and all its programs would end with it.
        origin = Origin() if self._answer is None else self._answer[1]
        if kill_programs(self.pid, self.mark, origin):
            self.is_spent = True

    def kill(self) -> None:
        """Kills the process, and the subprocesses that its tasks have started."""
        if self.alive:
            self.was_killed = True
            send_signal(self.pid, KILL)
            kill_marked(self.mark, leaders=[self.pid])

    def kill_programs(self) -> None:
        """Kills the subprocesses that remain after the process has died."""
        if sys.platform != "win32":
            send_signal(self.pid, KILL)  # `kill_marked` works only on Linux
        kill_marked(self.mark, leaders=[self.pid])

    def _kill_helpers(self) -> None:
        """Kills the marked subprocesses of a process that has exited after an interruption."""
        if self._launcher.is_forking:
            # `kill_marked` looks for the mark in /proc, which shows only a program's initial
            # environment. A forked pool process sets the mark too late to appear there, so the
            # search misses any forks of that process. Kill the whole process group to reach them.
            send_signal(self.pid, KILL)
        kill_marked(self.mark)

    async def end(self, grace_secs: float) -> None:
        """Closes the pipe, which makes an idle process exit. Kills it after `grace_secs`."""
        assert self._transport is not None
        stdin = self._transport.get_pipe_transport(_STDIN)
        if stdin is not None:
            stdin.close()
        if grace_secs and self.alive:
            await asyncio.wait([self.exited], timeout=grace_secs)
        self.kill()
        await asyncio.shield(self.exited)
        if self.was_interrupted:
            self._kill_helpers()
        self._transport.close()

    # --- called by asyncio ----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Stores the transport of the newly started process."""
        self._transport = cast("asyncio.SubprocessTransport", transport)

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        """Decodes and dispatches the messages from the process."""
        self._unpacker.feed(data)
        for kind, *fields in self._unpacker:
            if kind == pipe.ENDED:
                token, secs, stopped, *ended = fields
                if stopped:
                    self.was_interrupted = True
                    self.is_spent = True
                run = self.assigned.pop_ended()
                assert run.task.token == token, "a pool process runs tasks in order"
                self.since = self._loop.time()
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
            elif kind == pipe.STOPPING:
                token, stacks, since, delegated = fields
                if token == self._interrupted_token:
                    self._answer = stacks, Origin(tuple(since), delegated)
            elif kind == pipe.SPENT:
                self.is_spent = True
            else:
                self.startup.receive(kind, fields)

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        """Handles a closed pipe. The exit is reported once the output pipe has closed."""
        if fd == _STDOUT:
            self._is_output_open = False
            if self._has_exited:
                self._report_exit()

    def process_exited(self) -> None:
        """Handles the exit of the process. Its last messages may still be in the pipe."""
        self._has_exited = True
        if self._is_output_open:
            self._loop.call_later(PIPE_CLOSE_SECS, self._report_exit)
        else:
            self._report_exit()

    @property
    def _returncode(self) -> int | None:
        return None if self._transport is None else self._transport.get_returncode()

    def _report_exit(self) -> None:
        if self.exited.done():
            return
        self.exited.set_result(None)
        self._dump.close()
        if self.startup.is_over:
            self._owner.gone(self)
        else:
            self.startup.exited(self.how_it_ended())

    def how_it_ended(self) -> str:
        """Returns a phrase that describes the exit, such as "exited with status 1"."""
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
