"""Starts pool processes by forking, for a worker with the option `preload`.

The template (`template.py`) is a copy of the worker, made after the app was imported. `Forker` runs
in the worker, and asks the template over a socket to fork each new pool process.
"""

import asyncio
import contextlib
import os
import signal
import socket
import sys
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from taskq.client.runtime.green import OtherLoop, green_library
from taskq.functions.target import WorkerError
from taskq.worker.executors.calls.workload import Workload
from taskq.worker.executors.pool import pipe
from taskq.worker.preload import connections, files, inheritance, template, threads
from taskq.worker.preload.hazards import Hazards, UnsafeToFork, idle_loops, random_generators
from taskq.worker.preload.transport import ForkedTransport

assert sys.platform != "win32", "imported only where there is a fork"

_TEMPLATE_DIED = "The process that forks the pool's processes (preload) has died."


class Forker:
    """A `Launcher` that forks. Creating it forks the template.

    Raises UnsafeToFork if the fork would break a part of the app, and WorkerError if it fails.
    """

    is_forking = True

    def __init__(self, workload: Workload) -> None:
        if library := green_library():
            raise WorkerError(
                f"preload cannot be used in a program that {library} has patched, because its"
                " greenlets would run in every forked process. Start the worker without it."
            )
        self.title = workload.title
        self._pid, self._control = _fork_outside_loop(workload)
        # The finalizer also ends the template if the worker is never run.
        self._end_template = weakref.finalize(self, _end, self._control, self._pid, os.getpid())
        self._unpacker = pipe.unpacker()
        # Allows only one request at a time, so that sending never blocks on a full socket.
        self._request_lock = asyncio.Lock()
        # The requests that the template has not answered, oldest first.
        self._requested: deque[tuple[ForkedTransport, asyncio.Future[None]]] = deque()
        self._running: dict[int, ForkedTransport] = {}  # by process id
        self._is_lost = False

    def open(self, on_lost: Callable[[WorkerError], None]) -> None:
        """Starts reading the template's messages. Calls `on_lost` if the template dies."""
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._control, self._receive)

    async def launch(
        self, protocol: asyncio.SubprocessProtocol, mark: str, stacks: int | None
    ) -> None:
        """Forks a pool process, and connects it to `protocol`.

        `mark` identifies the programs that the process starts. It is unused here, because a forked
        process receives its mark in the worker's first message.
        """
        assert stacks is not None, "only Windows has no pipe for stacks"
        transport = ForkedTransport(protocol)
        async with self._request_lock:
            with contextlib.ExitStack() as child_ends:
                commands_reader, commands_writer = os.pipe()
                child_ends.callback(os.close, commands_reader)
                answers_reader, answers_writer = os.pipe()
                child_ends.callback(os.close, answers_writer)
                try:
                    await transport.connect(commands_writer, answers_reader)
                    await self._request(transport, [commands_reader, answers_writer, stacks])
                except BaseException:
                    transport.close()  # if the process was forked anyway, this makes it exit
                    raise

    async def _request(self, transport: ForkedTransport, descriptors: list[int]) -> None:
        """Sends the new process's pipe ends to the template, and waits until it has forked."""
        if self._is_lost:
            raise WorkerError(_TEMPLATE_DIED)
        try:
            socket.send_fds(self._control, [template.REQUEST], descriptors)
        except ConnectionError:
            raise WorkerError(_TEMPLATE_DIED) from None
        answered = self._loop.create_future()
        self._requested.append((transport, answered))
        await answered

    def child_pids(self) -> list[int]:
        """Returns the template's process id in a list."""
        return [self._pid]

    async def close(self) -> None:
        """Ends the template, and waits for its exit."""
        self._loop.remove_reader(self._control)
        await asyncio.to_thread(self._end_template)

    # --- messages from the template -------------------------------------------------------------

    def _receive(self) -> None:
        try:
            data = self._control.recv(pipe.READ_SIZE)
        except ConnectionError:
            data = b""
        if not data:
            self._template_died()
            return
        self._unpacker.feed(data)
        for message in self._unpacker:
            self._handle(message)

    def _handle(self, message: list[Any]) -> None:
        kind, *fields = message
        if kind == template.EXITED:
            pid, returncode = fields
            if pid in self._running:
                self._running.pop(pid).exited(returncode)
            return
        transport, answered = self._requested.popleft()
        if answered.cancelled():
            return
        if kind == template.FAILED:
            answered.set_exception(WorkerError(f"Cannot fork a pool process: {fields[0]}"))
            return
        (pid,) = fields
        self._running[pid] = transport
        transport.forked(pid)
        answered.set_result(None)

    def _template_died(self) -> None:
        self._is_lost = True
        self._loop.remove_reader(self._control)
        self._on_lost(WorkerError(_TEMPLATE_DIED))
        for _, answered in self._requested:
            if not answered.cancelled():
                answered.set_exception(WorkerError(_TEMPLATE_DIED))
        for transport in self._running.values():
            transport.orphaned()


def _fork_outside_loop(workload: Workload) -> tuple[int, socket.socket]:
    """Forks the template while the caller's event loop, if any, is hidden from asyncio.

    Otherwise, pool processes would appear to run inside that loop. Also, Django keeps separate
    connections for async code, so `close_known` would not find this thread's connections.
    """
    callers_loop = OtherLoop()
    callers_loop.suspend()
    try:
        return _fork_template(workload)
    except OSError as error:
        raise WorkerError(f"preload: cannot fork: {error}") from error
    finally:
        callers_loop.resume()


def _fork_template(workload: Workload) -> tuple[int, socket.socket]:
    """Forks the template. Returns its process id, and the socket to it.

    Raises UnsafeToFork, WorkerError or OSError.
    """
    connections.close_known()
    read_only = files.read_only_files()
    # These search the heap, which is no longer possible once `prepare_fork` has frozen it.
    servers = connections.lost_servers()
    shared_files = files.shared_files(read_only)
    loops = idle_loops()
    generators = random_generators()
    inheritance.prepare_fork()
    thread_ids = threads.native_ids()
    pid, control = template.fork_template(workload, read_only)
    # Only the fork itself shows which native threads their libraries restart.
    hazards = Hazards(threads.lost_threads(thread_ids), servers, shared_files, loops, generators)
    if any(hazards):
        # Kill the template, because a lock that a lost thread has held could keep it from exiting.
        os.kill(pid, signal.SIGKILL)
        _end(control, pid, os.getpid())
        raise UnsafeToFork(hazards.explanation())
    return pid, control


def _end(control: socket.socket, template_pid: int, worker_pid: int) -> None:
    """Ends the template, and waits for its exit, which frees the app's ports and locks."""
    if os.getpid() != worker_pid:
        return  # this is a fork of the worker, which does not own the template
    with control, contextlib.suppress(OSError):
        control.shutdown(socket.SHUT_RDWR)
    with contextlib.suppress(ChildProcessError):  # the app's SIGCHLD handler may have reaped it
        os.waitpid(template_pid, 0)
