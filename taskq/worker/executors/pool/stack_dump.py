"""Gets the stacks of a pool process in which one call holds the interpreter lock.

Such a process cannot answer a message. So the worker sends it a signal, whose handler is written in
C: `faulthandler` writes the stacks of all threads to a pipe. That leaves the app's own use of
`faulthandler` alone. Windows has no such signal.
"""

import contextlib
import faulthandler
import os
import re
import signal
import sys

from taskq.functions.failure import Stack, calls_a_task

if sys.platform == "linux":
    _SIGNAL = signal.SIGRTMIN + 12  # the neighbour of `INTERRUPT_SIGNAL`
elif sys.platform != "win32":
    _SIGNAL = getattr(signal, "SIGINFO", signal.SIGURG)
# The capacity of a pipe. What does not fit is dropped.
_SIZE_MAX = 65_536
_FRAME = re.compile(r'^  File "(.*)", line ([0-9]+) in (.*)$', re.MULTILINE)


def dump_on_request(writer: int | None) -> None:
    """Makes this process write its stacks to `writer`. Call it before any thread has started.

    One thread must then call `receive_requests`. All others block the signal, because it would end
    their system calls early, and a task could take that for success.
    """
    if sys.platform != "win32" and writer is not None:
        os.set_inheritable(writer, False)
        signal.pthread_sigmask(signal.SIG_BLOCK, [_SIGNAL])
        faulthandler.register(_SIGNAL, writer)


def receive_requests() -> None:
    """Makes the calling thread the one that writes the stacks."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [_SIGNAL])


class StackDump:
    """The worker's side of one process's pipe. Raises OSError if no pipe can be created."""

    def __init__(self) -> None:
        self._reader: int | None = None
        # The file descriptor to pass to the new process, or None on Windows.
        self.writer: int | None = None
        self._dump = b""
        if sys.platform != "win32":
            self._reader, self.writer = os.pipe()
            os.set_blocking(self._reader, False)
            os.set_blocking(self.writer, False)

    def request(self, pid: int) -> None:
        """Asks the process for its stacks."""
        self.clear()
        if sys.platform != "win32":
            with contextlib.suppress(OSError):  # the process has just exited
                os.kill(pid, _SIGNAL)

    def clear(self) -> None:
        """Forgets the stacks that have arrived."""
        self._read()
        self._dump = b""

    def stacks(self) -> list[Stack]:
        """Returns the stacks that have arrived since the request, those of a task first."""
        self._read()
        # The dump has a paragraph for each thread. The newest thread and frame come first.
        threads = self._dump.decode("unicode_escape", "replace").split("\n\n")
        stacks: list[Stack] = [
            [(file, int(line), name) for file, line, name in reversed(_FRAME.findall(thread))]
            for thread in reversed(threads)
        ]
        return sorted(filter(None, stacks), key=calls_a_task, reverse=True)

    def _read(self) -> None:
        if self._reader is not None:
            with contextlib.suppress(BlockingIOError):
                self._dump += os.read(self._reader, _SIZE_MAX)

    def close_writer(self) -> None:
        """Closes the worker's copy of the end that the process has inherited."""
        if self.writer is not None:
            os.close(self.writer)
            self.writer = None

    def close(self) -> None:
        """Closes the pipe. The stacks that have arrived stay available."""
        self._read()
        if self._reader is not None:
            os.close(self._reader)
            self._reader = None
