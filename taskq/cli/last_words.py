"""Lets the process exit cleanly even if its output cannot be written or its threads are stuck."""

import os
import sys

# Whether the process was started to run the command, and not by a program that may continue.
owns_process = False
# A command sets this flag if it gives up on threads that still run the user's code.
has_stuck_threads = False


def exit_if_stuck(code: int) -> None:
    """Ends the process at once if it has stuck threads, for which a normal exit might wait forever.

    It does nothing without `owns_process`.
    """
    if owns_process and has_stuck_threads:
        drop_unwritten()
        os._exit(code)


def drop_unwritten() -> None:
    """Flushes standard output and standard error, and discards any data that cannot be written.

    Call this just before exiting. Otherwise Python's own final flush fails, which changes the exit
    code to 120.
    """
    for stream in (sys.stdout, sys.stderr):
        if stream is None:  # The parent process closed this stream.
            continue
        try:
            stream.flush()
        except OSError:
            # Redirect the stream, so that the final flush writes to the null device and succeeds.
            null_device = os.open(os.devnull, os.O_WRONLY)
            os.dup2(null_device, stream.fileno())
            os.close(null_device)
