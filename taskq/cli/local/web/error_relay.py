"""Copies a child's standard error to this process's own, and remembers its last lines."""

import contextlib
import os
import textwrap
import threading
from typing import IO

# Enough for a traceback, and for the two of its own that gunicorn may log after it.
LINES_MAX = 100
TAIL_SIZE_MAX = 16 * 1024
# How long to wait for the end of the output. A daemon that the child started may keep it open.
FINISH_SECS = 1.0
_READ_SIZE = 64 * 1024
_STANDARD_ERROR = 2


class ErrorRelay:
    """Copies `pipe` to standard error in a thread, and closes the pipe at its end."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._tail = b""
        self._thread = threading.Thread(target=self._copy, args=[pipe], daemon=True)
        self._thread.start()

    def finish(self) -> None:
        """Waits a moment for the remaining output. Call it after the child has exited."""
        self._thread.join(FINISH_SECS)

    def last_lines(self) -> str:
        """Returns the last lines, indented for use in an error message."""
        lines = self._tail.decode(errors="replace").strip().splitlines()
        return textwrap.indent("\n".join(lines[-LINES_MAX:]), "    ")

    def _copy(self, pipe: IO[bytes]) -> None:
        with pipe:
            while output := os.read(pipe.fileno(), _READ_SIZE):
                self._tail = (self._tail + output)[-TAIL_SIZE_MAX:]
                # Keep reading if standard error is closed, so that the child never blocks.
                with contextlib.suppress(OSError):
                    while output:
                        output = output[os.write(_STANDARD_ERROR, output) :]
