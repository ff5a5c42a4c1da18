"""Writes lines to a file descriptor without ever blocking the caller. The node's log uses this.

Callers add lines to a queue, and a background thread writes them. A full pipe, a stopped terminal
(Ctrl-S) or a hanging disk therefore blocks only that thread.

Lines are dropped if the queue is full, or if writing fails (a closed pipe, a full disk). When
writing works again, an extra line reports how many lines were dropped.
"""

import os
import select
import threading
from collections import deque
from collections.abc import Callable

# The capacity of the queue, in bytes.
WAITING_SIZE_MAX = 1 << 20
# How long to wait before retrying a write to a full, non-blocking stream.
RETRY_SECS = 1.0


class LineWriter:
    """A queue of lines, and the thread that writes them. All methods are thread-safe.

    - `descriptor`: the file descriptor to write to.
    - `format_dropped`: takes the number of dropped lines, and returns the line that reports them.
    """

    def __init__(self, descriptor: int, format_dropped: Callable[[int], bytes]) -> None:
        self._descriptor = descriptor
        self._format_dropped = format_dropped
        self._changed = threading.Condition()  # guards the queue and its counters
        self._lines: deque[bytes] = deque()
        self._size = 0  # bytes that are queued or being written
        self._dropped_count = 0  # dropped lines that have not been reported yet
        # True from an overflow until the queue is empty again. All new lines are dropped meanwhile,
        # so that the output has one long gap instead of many short gaps.
        self._full = False
        self._writing = False
        self._ends_mid_line = False  # a failed write left an incomplete line in the output
        threading.Thread(target=self._write_forever, name="log lines", daemon=True).start()

    def put(self, line: bytes) -> None:
        """Queues a line. If the queue is full, the line is dropped and counted."""
        with self._changed:
            # An empty queue accepts a line of any size, because only a write resets `_full`.
            if self._size and self._size + len(line) > WAITING_SIZE_MAX:
                self._full = True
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

    def _write_forever(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._lines)
                data = b"".join(self._lines)
                self._lines.clear()
                self._writing = True
            failed_count = self._write(data)
            with self._changed:
                self._size -= len(data)
                self._dropped_count += failed_count
                if not self._lines:
                    self._full = False
                    if not failed_count:
                        self._report_dropped()

    def _report_dropped(self) -> None:
        if self._dropped_count:
            line = self._format_dropped(self._dropped_count)
            self._dropped_count = 0
            self._lines.append(line)
            self._size += len(line)

    def _write(self, data: bytes) -> int:
        """Writes `data`, and returns the number of lines that could not be written."""
        if self._ends_mid_line:
            data = b"\n" + data
        remaining = memoryview(data)
        while remaining:
            try:
                size = os.write(self._descriptor, remaining)
                remaining = remaining[size:]
            except BlockingIOError:  # another process with the same stream made it non-blocking
                select.select([], [self._descriptor], [], RETRY_SECS)
            except OSError:
                written = data[: -len(remaining)]
                if written:
                    self._ends_mid_line = not written.endswith(b"\n")
                return bytes(remaining).count(b"\n")
        self._ends_mid_line = False
        return 0
