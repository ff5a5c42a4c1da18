"""The worker's side of the watch for freezes: starts the observer, and shows it signs of life."""

import asyncio
import contextlib
import ctypes
import faulthandler
import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator

from taskq.client.leases.held import Holding, LeasePhase
from taskq.results import ClaimedTask
from taskq.worker.executors.runtime.started_programs import MARK_VARIABLE
from taskq.worker.freezes import observer

BEAT_SECS = 0.5


def earliest_timeout(holdings: Iterable[Holding]) -> float:
    """Returns until when all unfinished runs are within their time limits, on the monotonic clock.

    The result is 0 if there is no run, or if one has no time limit or was told to stop.
    """
    earliest = math.inf
    for holding in holdings:
        if holding.phase is LeasePhase.SENDING:
            continue
        is_stopped = holding.phase is LeasePhase.LOST or holding.cancel_requested
        if holding.timeout_at is None or is_stopped:
            return 0
        earliest = min(earliest, holding.timeout_at)
    return 0 if earliest == math.inf else earliest


class Pulse:
    """Tells the observer regularly that this process can still run Python code.

    - `silence_secs`, `grace_secs`: see `observer.Orders`.
    - `holdings`: returns the runs whose time limits a freeze may use up. Any thread may call it.
    """

    def __init__(
        self, silence_secs: float, grace_secs: float, holdings: Callable[[], list[Holding]]
    ) -> None:
        self._silence_secs = silence_secs
        self._grace_secs = grace_secs
        self._holdings = holdings
        # A command sets these two before the worker runs.
        self.may_end_process = False
        self.logs_json = False
        # The file descriptor of the pipe to the observer, or None if there is no observer.
        self._pipe: int | None = None
        # Keeps a beat from overtaking one that knows of newer runs.
        self._lock = threading.Lock()
        # The result of `earliest_timeout` that the observer has last been told.
        self._told_timeout_at = 0.0

    @contextlib.contextmanager
    def beating(self) -> Iterator[None]:
        """Has the process observed during the block. Enter it on the worker's loop."""
        with contextlib.ExitStack() as undo:
            if sys.platform == "linux":
                stacks_reader, stacks_writer = os.pipe()
                undo.callback(os.close, stacks_reader)
                undo.callback(os.close, stacks_writer)
                self._handle_signals(stacks_writer, undo)
                self._start_observer(stacks_reader, undo)
                self._start_thread(undo)
            yield

    def claimed(self, tasks: list[ClaimedTask]) -> None:
        """Beats early if the observer must know of these tasks, which may freeze it at once."""
        if self._pipe is None or not tasks:
            return
        known_secs = max(self._told_timeout_at - time.monotonic(), self._silence_secs) + BEAT_SECS
        if all((task.timeout_ms or 0) / 1000 > known_secs for task in tasks):
            self._beat()

    def _handle_signals(self, stacks_writer: int, undo: contextlib.ExitStack) -> None:
        if sys.platform != "win32":
            faulthandler.register(observer.STACKS_SIGNAL, stacks_writer)
            undo.callback(faulthandler.unregister, observer.STACKS_SIGNAL)
        if self.may_end_process:
            c_library = ctypes.CDLL(None)
            c_library.signal(observer.EXIT_SIGNAL, c_library._exit)

    def _start_observer(self, stacks_reader: int, undo: contextlib.ExitStack) -> None:
        # Python writes the number of each signal to this socket, even while the process is frozen.
        # Other loops, such as uvloop, do not show theirs.
        signal_socket = getattr(asyncio.get_running_loop(), "_ssock", None)
        orders = observer.Orders(
            worker_pid=os.getpid(),
            stacks_pipe=stacks_reader,
            signal_socket=None if signal_socket is None else signal_socket.fileno(),
            silence_secs=self._silence_secs,
            grace_secs=self._grace_secs,
            may_end=self.may_end_process,
            logs_json=self.logs_json,
        )
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", observer.__file__, json.dumps(orders)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[file for file in (stacks_reader, orders.signal_socket) if file is not None],
            cwd="/",
            env={name: value for name, value in os.environ.items() if name != MARK_VARIABLE},
            start_new_session=True,
        )
        undo.enter_context(process)
        undo.callback(process.kill)
        assert process.stdin is not None
        self._pipe = process.stdin.fileno()
        undo.callback(setattr, self, "_pipe", None)
        os.set_blocking(self._pipe, False)

    def _start_thread(self, undo: contextlib.ExitStack) -> None:
        """Beats in a thread of its own, which only the interpreter lock can hold up."""
        has_ended = threading.Event()
        thread = threading.Thread(
            target=self._beat_until, args=(has_ended,), name="taskq-pulse", daemon=True
        )
        # At a breakpoint, the debuggers of PyCharm and VS Code suspend all threads without this.
        thread.pydev_do_not_trace = True  # type: ignore[attr-defined]
        thread.start()
        undo.callback(thread.join)
        undo.callback(has_ended.set)

    def _beat_until(self, has_ended: threading.Event) -> None:
        if sys.platform != "win32":
            # The app may have blocked these signals in all other threads.
            observer_signals = [observer.STACKS_SIGNAL, observer.EXIT_SIGNAL]
            signal.pthread_sigmask(signal.SIG_UNBLOCK, observer_signals)
        while not has_ended.wait(BEAT_SECS):
            self._beat()

    def _beat(self) -> None:
        assert self._pipe is not None, "the observer has been started"
        with self._lock:
            self._told_timeout_at = earliest_timeout(self._holdings())
            within_limits_secs = max(0, math.ceil(self._told_timeout_at - time.monotonic()))
            with contextlib.suppress(OSError):  # someone has paused or killed the observer
                os.write(self._pipe, b"%d\n" % within_limits_secs)
