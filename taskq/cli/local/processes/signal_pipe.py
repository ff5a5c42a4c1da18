"""Carries stop signals to a worker through its standard input, on Windows.

There, one process can only kill another, and a killed worker cannot return its running tasks to
their queues. So the parent writes a signal's number as one byte, and the worker raises that signal
itself. The pipe closes when the parent dies, which also stops the worker.
"""

import contextlib
import os
import signal
import sys
import threading
from typing import IO

IS_NEEDED = sys.platform == "win32"


def send(pipe: IO[bytes], number: int) -> None:
    """Sends a signal to the worker. Does nothing if the worker has exited."""
    with contextlib.suppress(OSError):
        os.write(pipe.fileno(), bytes([number]))


def listen() -> None:
    """Raises the parent's signals in this process from now on, and empties standard input."""
    pipe = os.dup(0)
    # A pending read blocks every other use of a pipe on Windows, and some libraries inspect
    # standard input while they are imported.
    with open(os.devnull, "rb") as null_device:
        os.dup2(null_device.fileno(), 0)
    threading.Thread(target=_raise_all, args=(pipe,), name="taskq-signals", daemon=True).start()


def _raise_all(pipe: int) -> None:
    while received := os.read(pipe, 1):
        signal.raise_signal(received[0])
    signal.raise_signal(signal.SIGTERM)
