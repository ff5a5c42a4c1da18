"""The process of a node: standard streams, memory, open files, signals, and the ready file.

Knows nothing of queues or disks. `cluster/node.py` uses it once per process; the gateway uses the
same kind of event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import json
import os
import resource
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from cluster.early_signals import has_terminal
from taskq.limits import MIB

OPEN_FILES_MAX = 65_536
# Parameters of glibc's mallopt(3), from malloc.h, and their values. By default glibc soon takes
# even batches of the state from the heap, where they leave holes that are never given back to the
# system: a third of a loaded node's memory. Frames and entries of some hundred KiB do come from the
# heap: with payloads of 1 KiB, fresh pages for each would cost almost a tenth of the rate.
_MALLOPT = {
    -8: 2,  # M_ARENA_MAX: the loop, and the threads that write
    -3: 2 * MIB,  # M_MMAP_THRESHOLD
    -1: 4 * MIB,  # M_TRIM_THRESHOLD
}


def bound_memory() -> None:
    """Makes glibc give memory back after a burst. Called before threads start."""
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except AttributeError:
        return
    for parameter, value in _MALLOPT.items():
        mallopt(parameter, value)


def allow_open_files(needed: int) -> int:
    """Raises the soft limit of open files to `OPEN_FILES_MAX`, or to `needed` if that is more, as
    far as the hard limit allows. Returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = max(OPEN_FILES_MAX, needed)
    most = wanted if hard == resource.RLIM_INFINITY else min(hard, wanted)
    if soft != resource.RLIM_INFINITY and soft < most:
        with contextlib.suppress(OSError, ValueError):  # then the limit stays
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
    return open_files_max()


def open_files_max() -> int:
    """The limit of open files of this process."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def fill_standard_streams() -> None:
    """Opens the null device for each of stdin, stdout and stderr that is closed.

    Otherwise a socket or a data file gets the number 1 or 2, and printed text goes into it. Also,
    libuv ends the process when it closes such a socket.
    """
    for number in (0, 1, 2):
        try:
            os.fstat(number)
        except OSError:
            # The system takes the lowest free number, which is this one.
            os.open(os.devnull, os.O_RDWR)
    for name, number in (("stdout", 1), ("stderr", 2)):
        if getattr(sys, name) is None:
            stream = open(number, "w", encoding="utf-8", closefd=False)  # noqa: SIM115  # open until the process ends
            setattr(sys, name, stream)


@contextlib.contextmanager
def signals_to(stop: asyncio.Event, reload: Callable[[], None]) -> Iterator[None]:
    """Handles signals within the block. SIGTERM and SIGINT set `stop`. SIGHUP calls `reload`,
    except when the terminal of this process was closed: then it sets `stop`.

    Under `nohup` SIGHUP stays ignored.
    """
    loop = asyncio.get_running_loop()
    had_terminal = has_terminal()

    def hang_up() -> None:
        if had_terminal and not has_terminal():
            stop.set()
        else:
            reload()

    handlers: dict[int, Callable[[], None]] = {signal.SIGTERM: stop.set, signal.SIGINT: stop.set}
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        handlers[signal.SIGHUP] = hang_up
    for number, handler in handlers.items():
        loop.add_signal_handler(number, handler)
    try:
        yield
    finally:
        for number in handlers:
            loop.remove_signal_handler(number)
            # The process is ending. A second Ctrl-C must not interrupt that with a traceback.
            signal.signal(number, signal.SIG_IGN)


@contextlib.contextmanager
def stop_notice_to(announce: Callable[[], None]) -> Iterator[None]:
    """Within the block, SIGURG calls `announce`. It is this signal because processes ignore it by
    default, such as a node that is still starting, or one of version 0.2.0."""
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGURG, announce)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGURG)


class ReadyFile:
    """A JSON file with the addresses of the node. It exists while the node serves.

    `write` raises OSError.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def obstacle(self) -> str:
        """Why the file cannot be written, or empty. Checked before the node starts."""
        if self._path.is_dir():
            return f"{self._path} is a folder, not a file"
        folder = self._path.parent
        if not folder.is_dir():
            return f"the folder {folder} does not exist"
        if not os.access(folder, os.W_OK | os.X_OK):
            return f"no permission to write in {folder}"
        return ""

    def write(self, content: Mapping[str, Any]) -> None:
        """Makes the file in one step, so that no reader sees a part of it."""
        aside = self._path.with_name(self._path.name + ".new")
        aside.write_text(json.dumps({**content, "pid": os.getpid()}) + "\n")
        aside.replace(self._path)

    def remove(self) -> None:
        """Removes the file, if it is there."""
        self._path.unlink(missing_ok=True)


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Makes uvloop's event loop. None if that is not installed."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop
