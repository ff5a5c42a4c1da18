"""The end of a program whose output cannot be written, or whose threads do not end."""

from __future__ import annotations

import os
import sys

# Set by a command that has given up on an app's code. At exit, Python might wait for its threads.
has_stuck_threads = False


def drop_unwritten() -> None:
    """Drops buffered output that cannot be written. Call it last: otherwise Python tries to write
    it at exit, fails, and ends with 120 instead of the command's exit code (seen from 3.13 on)."""
    for stream in (sys.stdout, sys.stderr):
        if stream is None:  # closed by the caller
            continue
        try:
            stream.flush()
        except OSError:
            nowhere = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nowhere, stream.fileno())
            os.close(nowhere)
