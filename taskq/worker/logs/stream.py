"""Provides fault-tolerant replacements for a worker's standard output and standard error.

A task must not fail because of a broken pipe, a full disk, or a stream that another task has
closed. So these streams drop any data that they cannot write. They also write each line without
delay, because buffered lines would be lost if the process were killed.
"""

import contextlib
import ctypes
import io
import select
import sys
from typing import TYPE_CHECKING, TextIO

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

# How long a write waits for a stalled reader, such as a terminal paused with Ctrl-S. After one
# timeout, data is dropped immediately until the reader continues.
_TIMEOUT_SECS = 5.0
_WINDOWS = sys.platform == "win32"
# The maximum size of one write. A writable pipe accepts `PIPE_BUF` bytes without blocking. Windows
# has no such guarantee, so the size is practically unlimited there.
_CHUNK_SIZE = min(select.PIPE_BUF, 4096) if hasattr(select, "PIPE_BUF") else 1 << 30


class _SturdyFile(io.FileIO):
    """Writes to a file descriptor, and ignores write errors."""

    _is_stalled = False

    def write(self, data: ReadableBuffer, /) -> int:
        """Writes as much data as possible, drops the rest, and returns the full size."""
        remaining = memoryview(data).cast("B")
        size = len(remaining)
        while remaining and self._is_ready():
            try:
                written = super().write(remaining[:_CHUNK_SIZE])
            except OSError:
                break
            remaining = remaining[written or 0 :]  # None means that the write would have blocked
        return size

    def _is_ready(self) -> bool:
        if _WINDOWS:
            return True  # on Windows, `select` supports only sockets
        timeout_secs = 0.0 if self._is_stalled else _TIMEOUT_SECS
        try:
            _, writable, _ = select.select([], [self], [], timeout_secs)
        except OSError, ValueError:  # a task has closed the file descriptor
            return False
        self._is_stalled = not writable
        return not self._is_stalled


class _LineWriter(io.BufferedWriter):
    """Joins the separate writes of a `print`, so that other processes cannot split the line."""

    def write(self, data: ReadableBuffer, /) -> int:
        """Buffers the data, and flushes at the end of a line."""
        size = super().write(data)
        written = bytes(data)
        if b"\n" in written or b"\r" in written:
            self.flush()
        return size


class _SturdyText(io.TextIOWrapper):
    def close(self) -> None:
        """Flushes the stream, but leaves it open for the next task."""
        self.flush()


class _LineText(_SturdyText):
    """The text stream above a `_LineWriter`. It also flushes at the end of a `print` call."""

    def write(self, text: str, /) -> int:
        size = super().write(text)
        # `print(..., end="")` ends with an empty write, which does not reach the binary stream.
        if not text:
            self.flush()
        return size


def sturdy_stream(number: int, *, line_buffered: bool = False) -> TextIO:
    """Returns a fault-tolerant stream for a file descriptor. By default, it is unbuffered."""
    raw = _SturdyFile(number, "wb", closefd=False)
    binary = _LineWriter(raw) if line_buffered else raw
    text_class = _LineText if line_buffered else _SturdyText
    return text_class(binary, encoding="utf-8", errors="backslashreplace", write_through=True)


def make_streams_sturdy() -> None:
    """Replaces `sys.stdout` and `sys.stderr` with fault-tolerant streams."""
    for name, number in (("stdout", 1), ("stderr", 2)):
        stream = getattr(sys, name)
        try:
            if stream is None or stream.fileno() != number:
                continue
            stream.flush()
        except OSError, ValueError:  # the stream is closed, or is not a real file
            continue
        setattr(sys, name, sturdy_stream(number))


def write_lines_at_once() -> None:
    """Turns on line buffering for the standard output of Python and of extensions written in C.

    By default, both buffer several kilobytes if the output is a pipe or a file.
    """
    for stream in (sys.stdout, sys.__stdout__):
        if type(stream) is io.TextIOWrapper and not stream.write_through:
            with contextlib.suppress(OSError, ValueError):  # a closed file or a broken pipe
                stream.reconfigure(line_buffering=True)
    if sys.platform == "linux":
        c_library = ctypes.CDLL(None)
        c_library.setlinebuf(ctypes.c_void_p.in_dll(c_library, "stdout"))


def flush_streams() -> None:
    """Flushes standard output and standard error, in both Python and the C library."""
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError, ValueError):  # a closed file or a broken pipe
                stream.flush()
    if sys.platform != "win32":
        ctypes.CDLL(None).fflush(None)
