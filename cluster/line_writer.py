"""Writes lines to a stream of the process without waiting for its reader.

    line --put--> waiting lines --a thread--> the stream

A pipe that nobody reads, a stopped terminal (Ctrl-S) or a disk that hangs blocks only the thread.
Then lines wait. If too many wait, new ones are dropped. Lines that the stream refuses (a closed
pipe, a full disk) are dropped, too. When the stream takes lines again, a line says how many are
missing.
"""

from __future__ import annotations

import os
import select
import threading
from collections import deque
from collections.abc import Callable

# The most that may wait for the stream. Bytes.
WAITING_SIZE_MAX = 1 << 20
# How long to wait for a non-blocking stream that is full before it is tried again. Seconds.
RETRY_SECS = 1.0


class LineWriter:
    """A queue of lines, and the thread that writes them.

    `number`: the file descriptor of the stream. `dropped(count)` makes the line that says how many
    lines are missing. The methods are safe to call from any thread.
    """

    def __init__(self, number: int, dropped: Callable[[int], bytes]) -> None:
        self._number = number
        self._dropped = dropped
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._size = 0
        self._dropped_count = 0
        self._full = (
            False  # until all waiting lines are written, so that there is one gap, not many
        )
        self._writing = False
        self._cut = False  # the stream took a part of the last line
        threading.Thread(target=self._write_on, name="log lines", daemon=True).start()

    def put(self, line: bytes) -> None:
        """Writes a line soon. If too many wait, drops and counts it."""
        with self._changed:
            self._full = self._full or self._size + len(line) > WAITING_SIZE_MAX
            if self._full:
                self._dropped_count += 1
                return
            self._lines.append(line)
            self._size += len(line)
            self._changed.notify_all()

    def flush(self, secs: float) -> None:
        """Waits until all lines are written, for at most `secs`."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._lines or self._writing), secs)

    def _write_on(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._lines)
                data = b"".join(self._lines)
                self._lines.clear()
                self._writing = True
            missing = self._write(data)
            with self._changed:
                self._size -= len(data)
                self._dropped_count += missing
                if not self._lines:
                    self._full = False
                    if not missing:
                        self._tell_dropped()

    def _tell_dropped(self) -> None:
        if self._dropped_count:
            line = self._dropped(self._dropped_count)
            self._dropped_count = 0
            self._lines.append(line)
            self._size += len(line)

    def _write(self, data: bytes) -> int:
        """Writes lines. Returns how many the stream refused."""
        if self._cut:
            data = b"\n" + data
        left = memoryview(data)
        while left:
            try:
                left = left[os.write(self._number, left) :]
            except BlockingIOError:  # another process with the same stream made it non-blocking
                select.select([], [self._number], [], RETRY_SECS)
            except OSError:
                if len(left) < len(data):
                    self._cut = data[-len(left) - 1 : -len(left)] != b"\n"
                return bytes(left).count(b"\n")
        self._cut = False
        return 0
