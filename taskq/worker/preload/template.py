"""The program of the template process, which forks pool processes for a worker with `preload`.

The template is a copy of the worker, made after the app was imported but before the worker started.
It has one thread, and runs none of the app's code. When the worker exits, the template kills the
pool processes and exits too.
"""

import contextlib
import os
import select
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from typing import NoReturn

from taskq.client.runtime.parent import KILL, send_signal
from taskq.loading import load_all
from taskq.worker.executors import child
from taskq.worker.executors.calls.workload import Workload
from taskq.worker.executors.pool import pipe
from taskq.worker.executors.runtime.signals import STOP_SIGNALS
from taskq.worker.preload import files, inheritance

assert sys.platform != "win32", "imported only where there is a fork"

# The worker's only message. It carries the file descriptors of a new process's three pipes.
REQUEST = b"."
_PIPE_COUNT = 3

# The template's messages are msgpack arrays that begin with one of these constants.
FORKED = 0  # [FORKED, process id] answers a successful request
FAILED = 1  # [FAILED, error text] answers a failed request
EXITED = 2  # [EXITED, process id, exit code], where a negative code is a signal number

# The interval between checks that the worker is alive. The socket normally closes when the worker
# dies, but another child of the worker may hold it open.
_POLL_MS = 1_000


def fork_template(
    workload: Workload, read_only: list[files.ReadOnlyFile]
) -> tuple[int, socket.socket]:
    """Forks the template. Returns its process id and the socket to it. Raises OSError."""
    load_all()  # imports taskq's lazily loaded modules, so that the pool processes share them
    worker_pid = os.getpid()
    worker_end, template_end = socket.socketpair()
    # Block the stop signals until the template has installed its own handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def serve() -> None:
        worker_end.close()
        inheritance.leave_worker()
        Template(workload, read_only, template_end, worker_pid).serve()

    try:
        return _fork(serve), worker_end
    except OSError:
        worker_end.close()
        raise
    finally:
        template_end.close()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _fork(program: Callable[[], None]) -> int:
    """Runs `program` in a child process, and returns the child's id."""
    pid = os.fork()
    if pid == 0:
        _run_and_exit(program)
    return pid


def _run_and_exit(program: Callable[[], None]) -> NoReturn:
    """Runs `program`, and exits. Returning would run the parent's `finally` blocks in the child."""
    code = 1
    try:
        program()
        code = 0
    except BaseException:  # noqa: BLE001 - the outermost frame of this process
        traceback.print_exc()
    finally:
        os._exit(code)


class Template:
    """Serves the worker's requests on `control`, and reports the exits of pool processes."""

    def __init__(
        self,
        workload: Workload,
        read_only: list[files.ReadOnlyFile],
        control: socket.socket,
        worker_pid: int,
    ) -> None:
        self._workload = workload
        self._read_only = read_only
        self._control = control
        self._worker_pid = worker_pid
        self._children: set[int] = set()
        # Python writes to this pipe at each signal, so that SIGCHLD ends the wait for a request.
        self._wakeup_reader, self._wakeup_writer = os.pipe()
        # The app's handler for SIGCHLD. The template replaces it, and pool processes restore it.
        self._app_child_handler = signal.getsignal(signal.SIGCHLD) or signal.SIG_DFL

    def serve(self) -> None:
        """Answers requests until the worker exits, and then kills the pool processes."""
        # Start a new session, so that Ctrl-C at the terminal reaches only the worker.
        os.setsid()
        self._handle_signals()
        try:
            with contextlib.suppress(ConnectionError):
                self._answer_requests()
        finally:
            for pid in self._children:
                send_signal(pid, KILL)
            for pid in self._children:
                os.waitpid(pid, 0)

    def _handle_signals(self) -> None:
        """Disables the stop signals, because the worker needs the template during its shutdown."""
        os.set_blocking(self._wakeup_writer, False)
        signal.set_wakeup_fd(self._wakeup_writer, warn_on_full_buffer=False)
        numbers = [*STOP_SIGNALS, signal.SIGCHLD, signal.SIGPIPE]
        for number in numbers:
            signal.signal(number, _do_nothing)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)

    def _answer_requests(self) -> None:
        poll = select.poll()
        poll.register(self._control, select.POLLIN)
        poll.register(self._wakeup_reader, select.POLLIN)
        while os.getppid() == self._worker_pid:
            readable = dict(poll.poll(_POLL_MS))
            if self._control.fileno() in readable:
                request, descriptors, _, _ = socket.recv_fds(
                    self._control, len(REQUEST), _PIPE_COUNT
                )
                if not request:
                    return
                self._fork_pool_process(*descriptors)
            if self._wakeup_reader in readable:
                os.read(self._wakeup_reader, pipe.READ_SIZE)
                self._report_exits()

    def _fork_pool_process(self, commands: int, answers: int, stacks: int) -> None:
        try:
            pid = _fork(lambda: self._run_pool_process(commands, answers, stacks))
        except OSError as error:
            self._send([FAILED, str(error)])
            return
        finally:
            os.close(commands)
            os.close(answers)
            os.close(stacks)
        self._children.add(pid)
        # The worker kills a pool process through its process group. Both the template and the new
        # process create that group, because either of them may run first.
        with contextlib.suppress(OSError):
            os.setpgid(pid, pid)
        self._send([FORKED, pid])

    def _run_pool_process(self, commands: int, answers: int, stacks: int) -> None:
        """Undoes the template's set-up in a newly forked process, and then runs tasks."""
        os.setpgid(0, 0)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, self._app_child_handler)
        os.close(self._wakeup_reader)
        os.close(self._wakeup_writer)
        self._control.close()
        os.set_inheritable(commands, False)
        os.set_inheritable(answers, False)
        inheritance.enter_pool_process(self._read_only)
        try:
            child.main_after_fork(commands, answers, stacks, self._workload)
        finally:
            inheritance.prepare_exit()

    def _report_exits(self) -> None:
        while self._children:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                return
            self._children.discard(pid)
            self._send([EXITED, pid, os.waitstatus_to_exitcode(status)])

    def _send(self, message: list[object]) -> None:
        self._control.sendall(pipe.pack(message))


def _do_nothing(*_: object) -> None:
    """Ignores a signal. Unlike SIG_IGN, a handler is not inherited by programs that tasks start."""
