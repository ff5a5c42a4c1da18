"""Handles signals while the node is still being imported and has no event loop.

- SIGTERM and SIGINT end the process with exit code 0. There is nothing to clean up yet.
- SIGHUP ends the process if its terminal was closed. Otherwise the signal asks for a reload of the
  configuration. That request is ignored, because the configuration has not been read yet.

This module imports almost nothing, so it can run first. `cluster/process.py` replaces these
handlers once the event loop runs.
"""

import os
import signal
from types import FrameType


def has_terminal() -> bool:
    """Returns whether this process has a terminal that is still open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def answer_early_signals() -> None:
    """Installs the early signal handlers. Under `nohup`, SIGHUP stays ignored."""
    had_terminal = has_terminal()

    def stop(_number: int, _frame: FrameType | None) -> None:
        # Exit directly, because an exception that is raised during an import may be lost.
        os._exit(0)

    def hang_up(number: int, frame: FrameType | None) -> None:
        if had_terminal and not has_terminal():
            stop(number, frame)

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, hang_up)
