"""Replaces standard output and standard error with streams that never block.

`taskq up` uses them. It must be able to stop its nodes even if its output goes to a full pipe that
nobody reads.
"""

import contextlib
import io
import sys
from collections.abc import Iterator
from typing import TextIO

from cluster.line_writer import LineWriter

# How long `finish` waits for queued text to be written.
FLUSH_SECS = 1.0


class UnreadStream(io.TextIOBase):
    """A text stream that writes to the file descriptor of `stream` from a background thread.

    If the reader falls too far behind, text is dropped.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._writer = LineWriter(stream.fileno(), _dropped)

    def write(self, text: str) -> int:
        self._writer.put(text.encode(self._stream.encoding, errors="backslashreplace"))
        return len(text)

    def fileno(self) -> int:
        return self._stream.fileno()

    def isatty(self) -> bool:
        return self._stream.isatty()

    def finish(self) -> None:
        """Waits a moment for the last lines."""
        self._writer.flush(FLUSH_SECS)


def _dropped(count: int) -> bytes:
    return b"(%d lines are missing here: nobody read them.)\n" % count


@contextlib.contextmanager
def unread_streams() -> Iterator[None]:
    """Makes `sys.stdout` and `sys.stderr` non-blocking while the block runs."""
    originals = (sys.stdout, sys.stderr)
    for stream in originals:
        stream.flush()
    replacements = (UnreadStream(sys.stdout), UnreadStream(sys.stderr))
    sys.stdout, sys.stderr = replacements
    try:
        yield
    finally:
        for replacement in replacements:
            replacement.finish()
        sys.stdout, sys.stderr = originals
