"""Sets up a node's process: standard streams, memory, open files, signals and the ready file.

`cluster/node.py` calls these functions once per process. The gateway process, which serves REST and
gRPC, also uses `bound_memory` and `loop_factory`.
"""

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

from cluster.early_signals import has_terminal
from taskq.limits import MIB

_OPEN_FILES_WANTED = 65_536
# Parameters of glibc's mallopt(3), from malloc.h.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
# A node keeps up to this much free memory. Its largest buffers, for frames, are no larger.
_KEPT_SIZE = 32 * MIB


def bound_memory() -> None:
    """Makes glibc return freed memory to the system. Call this before starting threads.

    With its defaults, glibc would put even large buffers on the heap. Freeing them leaves holes
    that are not returned. So buffers of 2 MiB or more use mmap.
    """
    _set_allocator(_M_ARENA_MAX, 2)  # one for the event loop, and one for the other threads
    _set_allocator(_M_MMAP_THRESHOLD, 2 * MIB)
    _set_allocator(_M_TRIM_THRESHOLD, 4 * MIB)


def keep_freed_memory() -> None:
    """Raises the thresholds of `bound_memory`, so that glibc reuses the buffers of log entries.

    A large entry passes through about ten buffers. If these were new memory each time, the kernel
    would have to map and clear every page of them.
    """
    _set_allocator(_M_MMAP_THRESHOLD, _KEPT_SIZE)
    _set_allocator(_M_TRIM_THRESHOLD, _KEPT_SIZE)


def _set_allocator(parameter: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:  # not every C library has it
        mallopt(parameter, value)


def allow_open_files(needed: int) -> int:
    """Increases the soft limit of open files, and returns the new limit.

    The target is the larger of `needed` and `_OPEN_FILES_WANTED`, but at most the hard limit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = max(_OPEN_FILES_WANTED, needed)
    target = wanted if hard == resource.RLIM_INFINITY else min(hard, wanted)
    if soft != resource.RLIM_INFINITY and soft < target:
        with contextlib.suppress(OSError, ValueError):  # keep the old limit if this fails
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
    return open_files_max()


def open_files_max() -> int:
    """Returns how many files this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def fill_standard_streams() -> None:
    """Opens the null device for each of stdin, stdout and stderr that is closed.

    Otherwise a socket or a data file could get descriptor 1 or 2, and receive printed text. Also,
    libuv ends the process when it closes a socket with such a descriptor.
    """
    for descriptor in (0, 1, 2):
        try:
            os.fstat(descriptor)
        except OSError:
            # The system assigns the lowest free descriptor, which is `descriptor`.
            os.open(os.devnull, os.O_RDWR)
    # Python sets a stream to None if its descriptor was closed when the process started.
    for name, descriptor in (("stdout", 1), ("stderr", 2)):
        if getattr(sys, name) is None:
            stream = open(descriptor, "w", encoding="utf-8", closefd=False)  # noqa: SIM115  # open until the process ends
            setattr(sys, name, stream)


@contextlib.contextmanager
def signals_to(stop: asyncio.Event, reload: Callable[[], None]) -> Iterator[None]:
    """Handles signals while the block runs.

    SIGTERM and SIGINT set `stop`. SIGHUP also sets `stop` if the process's terminal was closed, and
    otherwise calls `reload`. Under `nohup`, SIGHUP stays ignored.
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
    """Calls `announce` on SIGURG while the block runs. The signal means that a stop will follow.

    SIGURG was chosen because processes ignore it by default. It is therefore harmless to a node
    without this handler, such as one that is still starting.
    """
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGURG, announce)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGURG)


class ReadyFile:
    """A JSON file with the node's addresses and process id. It exists while the node serves."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def obstacle(self) -> str:
        """Returns why the file cannot be written, or an empty string if it can."""
        if self._path.is_dir():
            return f"{self._path} is a folder, not a file"
        folder = self._path.parent
        if not folder.is_dir():
            return f"the folder {folder} does not exist"
        if not os.access(folder, os.W_OK | os.X_OK):
            return f"no permission to write in {folder}"
        return ""

    def write(self, content: Mapping[str, object]) -> None:
        """Writes the file atomically, so that readers never see a partial file. Raises OSError."""
        temporary = self._path.with_name(self._path.name + ".new")
        temporary.write_text(json.dumps({**content, "pid": os.getpid()}) + "\n")
        temporary.replace(self._path)

    def remove(self) -> None:
        """Removes the file, if it is there."""
        self._path.unlink(missing_ok=True)


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Returns uvloop's factory of event loops, or None if uvloop is not installed."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop
