"""The template: a copy of the worker before its start, which forks pool processes on request.

    worker -> template   one byte with two file descriptors: the pipes of a new pool process
    template -> worker   [FORKED, process id] or [FAILED, text]     the answer
                         [EXITED, process id, exit code]            negative for a signal

It has one thread and runs none of the app's code. When the worker has gone, it kills the pool
processes and exits.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from typing import Any, NoReturn

from taskq.client.runtime.parent import KILL, send_signal
from taskq.loading import load_all
from taskq.worker.executors import child, pipe
from taskq.worker.executors.signals import STOP_SIGNALS
from taskq.worker.executors.workload import Workload
from taskq.worker.preload import inheritance

assert sys.platform != "win32", "imported only where there is a fork"

REQUEST = b"."
FORKED, FAILED, EXITED = range(3)

# How often it checks that the worker is alive. The closed socket normally shows the worker's death
# at once, but another child of the worker may hold that socket open.
_POLL_MS = 1_000


def fork_template(workload: Workload) -> tuple[int, socket.socket]:
    """Forks the template. Returns its process id and the socket to it. Raises OSError."""
    load_all()  # so that the pool processes share these modules
    worker_pid = os.getpid()
    worker_end, template_end = socket.socketpair()
    # The template must not receive these before it has its own handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def serve() -> None:
        worker_end.close()
        inheritance.leave_worker()
        Template(workload, template_end, worker_pid).serve()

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
    """Never returns, because the callers' frames and `finally` blocks belong to the parent."""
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

    def __init__(self, workload: Workload, control: socket.socket, worker_pid: int) -> None:
        self._workload = workload
        self._control = control
        self._worker_pid = worker_pid
        self._children: set[int] = set()
        # Python writes to this pipe at each signal, so that SIGCHLD ends the wait for a request.
        self._wakeup_reader, self._wakeup_writer = os.pipe()
        # Pool processes get the app's handler back.
        self._app_child_handler = signal.getsignal(signal.SIGCHLD) or signal.SIG_DFL

    def serve(self) -> None:
        """Returns when the worker has gone."""
        os.setsid()  # Ctrl-C at the terminal is for the worker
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
        """No signal to stop ends the template: a draining worker still needs it."""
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
                request, descriptors, _, _ = socket.recv_fds(self._control, len(REQUEST), 2)
                if not request:
                    return
                self._fork_pool_process(*descriptors)
            if self._wakeup_reader in readable:
                os.read(self._wakeup_reader, pipe.READ_SIZE)
                self._report_exits()

    def _fork_pool_process(self, commands: int, answers: int) -> None:
        try:
            pid = _fork(lambda: self._be_pool_process(commands, answers))
        except OSError as error:
            self._send([FAILED, str(error)])
            return
        finally:
            os.close(commands)
            os.close(answers)
        self._children.add(pid)
        # The worker kills a pool process by its group. Both sides make it, as either may run first.
        with contextlib.suppress(OSError):
            os.setpgid(pid, pid)
        self._send([FORKED, pid])

    def _be_pool_process(self, commands: int, answers: int) -> None:
        os.setpgid(0, 0)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, self._app_child_handler)
        os.close(self._wakeup_reader)
        os.close(self._wakeup_writer)
        self._control.close()
        os.set_inheritable(commands, False)
        os.set_inheritable(answers, False)
        inheritance.reseed()
        try:
            child.main_after_fork(commands, answers, self._workload)
        finally:
            inheritance.prepare_exit()

    def _report_exits(self) -> None:
        while self._children:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                return
            self._children.discard(pid)
            self._send([EXITED, pid, os.waitstatus_to_exitcode(status)])

    def _send(self, message: list[Any]) -> None:
        self._control.sendall(pipe.pack(message))


def _do_nothing(*_: object) -> None:
    """A signal handler. With SIG_IGN, the programs that tasks start would ignore the signal too."""
