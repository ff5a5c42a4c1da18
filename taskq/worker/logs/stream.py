"""Standard output and standard error that no task can break, and that break no task.

A reader that has gone, a full disk or a task that closes its standard output must not make a task
fail whose work is done. What cannot be written is dropped.
"""

from __future__ import annotations

import io
import select
import sys
from typing import Any, TextIO

# How long a write waits for a reader that takes nothing, for instance a terminal that was stopped
# by Ctrl-S. Later writes do not wait until it reads again.
_TIMEOUT_SECS = 5.0
_WINDOWS = sys.platform == "win32"
# A pipe that is ready takes so much without waiting.
_PIECE_SIZE = min(select.PIPE_BUF, 4096) if hasattr(select, "PIPE_BUF") else 1 << 30


class _Sturdy(io.FileIO):
    """Writes to a file descriptor, and raises nothing."""

    _hangs = False

    def write(self, data: Any, /) -> int:
        """Writes the data, or drops what the stream does not take."""
        left = memoryview(data).cast("B")
        size = len(left)
        while left and self._is_ready():
            try:
                written = super().write(left[:_PIECE_SIZE])
            except OSError:
                break
            left = left[written or 0 :]
        return size

    def _is_ready(self) -> bool:
        if _WINDOWS:
            return True  # `select` knows only sockets there
        timeout_secs = 0.0 if self._hangs else _TIMEOUT_SECS
        try:
            self._hangs = not select.select([], [self], [], timeout_secs)[1]
        except (OSError, ValueError):  # a task has closed the file descriptor
            return False
        return not self._hangs


class _SturdyText(io.TextIOWrapper):
    def close(self) -> None:
        """Stays open: the next task writes to it, too."""
        self.flush()


def sturdy_stream(number: int, *, buffered: bool = False) -> TextIO:
    """A text stream for a file descriptor. `buffered`: until `flush`, else each line at once."""
    raw = _Sturdy(number, "wb", closefd=False)
    binary: Any = io.BufferedWriter(raw) if buffered else raw
    return _SturdyText(
        binary, encoding="utf-8", errors="backslashreplace", write_through=not buffered
    )


def make_streams_sturdy() -> None:
    """Puts such streams in place of this process's own."""
    for name, number in (("stdout", 1), ("stderr", 2)):
        stream = getattr(sys, name)
        try:
            if stream is None or stream.fileno() != number:
                continue
            stream.flush()
        except (OSError, ValueError):  # replaced, as tests do, or closed
            continue
        setattr(sys, name, sturdy_stream(number))
