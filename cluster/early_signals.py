"""Handles signals while the node is still being imported and has no event loop.

    SIGTERM, SIGINT   the process ends with 0, as after any stop: no work has begun
    SIGHUP            nothing: the configuration is read a moment later anyway

This module imports almost nothing, so it can run first. With the event loop, `cluster/process.py`
takes over.
"""

from __future__ import annotations

import os
import signal
from types import FrameType


def has_terminal() -> bool:
    """Whether this process has a terminal that is still open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def answer_early_signals() -> None:
    """Lets SIGTERM and SIGINT end the process at once. Under `nohup` SIGHUP stays ignored."""
    had_terminal = has_terminal()

    def stop(_number: int, _frame: FrameType | None) -> None:
        # Not by an exception: during an import it may be lost.
        os._exit(0)

    def hang_up(number: int, frame: FrameType | None) -> None:
        if had_terminal and not has_terminal():
            stop(number, frame)

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, hang_up)
