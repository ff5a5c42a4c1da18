"""The process that notices a frozen worker, logs its stacks, and ends it.

The worker runs this file as a script, so it may import only the standard library. Its argument is
`Orders` as JSON. Each line of its standard input is a beat of the worker's pulse. The line holds
the number of seconds for which all runs will still be within their time limits, or 0.
"""

import contextlib
import json
import os
import select
import signal
import socket
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

# Real-time signals, which have no conventional meaning. Libraries take theirs from the low end.
STACKS_SIGNAL = 61
# This number is also the exit code of a frozen worker, because `_exit` is the signal's handler.
EXIT_SIGNAL = 62

POLL_SECS = 0.25
# A longer time between two polls means that this process was paused, and probably the worker too.
_POLL_SECS_MAX = 1.0
# A worker that has written its stacks gets this long to show that it was only short of CPU time.
_LAST_CHANCE_SECS = 2.0
# The longest wait for a standard error that nobody reads.
_LOG_SECS = 2.0
_READ_SIZE = 65_536
_STDIN = 0
_STDERR = 2


class Orders(NamedTuple):
    """What the observer needs to know about its worker."""

    worker_pid: int
    # The file descriptor of the pipe from which the worker's stacks are read.
    stacks_pipe: int
    # The file descriptor of the socket from which the worker's loop reads its signals, if known.
    signal_socket: int | None
    # After this long without a heartbeat, the cluster takes the worker's tasks back.
    silence_secs: float
    # How long a run may hang after it should have ended.
    grace_secs: float
    # Whether the observer may end the worker's process. Otherwise it only logs.
    may_end: bool
    logs_json: bool


class Freeze:
    """Measures the time since a beat, and decides when it is too long. It reads no clock.

    `within_limits_secs` is the number that came with the beat.
    """

    def __init__(self, orders: Orders, within_limits_secs: float) -> None:
        self._orders = orders
        self._within_limits_secs = within_limits_secs
        self.secs = 0.0

    def add(self, elapsed_secs: float) -> None:
        """Counts the time between two polls."""
        self.secs += min(elapsed_secs, _POLL_SECS_MAX)

    def is_too_long(self, *, has_stop_signal: bool) -> bool:
        """Returns whether the call hangs. A worker that shall stop waits for no time limit."""
        allowed_secs = self._orders.silence_secs
        if not has_stop_signal:
            allowed_secs = max(allowed_secs, self._within_limits_secs)
        return self.secs > allowed_secs + self._orders.grace_secs


class _Observer:
    """Observes one worker. Its methods raise SystemExit once the worker is gone."""

    def __init__(self, orders: Orders) -> None:
        self._orders = orders
        self._freeze = Freeze(orders, within_limits_secs=0)
        self._stacks = b""
        self._signal_socket = None
        if orders.signal_socket is not None:
            self._signal_socket = socket.socket(fileno=orders.signal_socket)
            self._signal_socket.setblocking(False)  # as the worker's loop has it already

    def run(self) -> None:
        while True:
            self._poll()
            if self._freeze.is_too_long(has_stop_signal=self._has_stop_signal()):
                self._handle(self._freeze)

    def _poll(self) -> None:
        """Waits briefly for stacks, or for a beat, which starts a new `Freeze`."""
        began = time.monotonic()
        readable, _, _ = select.select([_STDIN, self._orders.stacks_pipe], [], [], POLL_SECS)
        # The pipe stays open after the worker's death if a task has forked.
        if os.getppid() != self._orders.worker_pid:
            sys.exit()
        if self._orders.stacks_pipe in readable:
            self._stacks += _read(self._orders.stacks_pipe)
        if _STDIN in readable:
            latest_beat = _read(_STDIN).split()[-1]
            self._freeze = Freeze(self._orders, int(latest_beat))
        elif not self._is_worker_paused():
            self._freeze.add(time.monotonic() - began)

    def _is_worker_paused(self) -> bool:
        """Returns whether a signal or a debugger has stopped the worker."""
        try:
            status = Path(f"/proc/{self._orders.worker_pid}/stat").read_bytes()
        except OSError:
            return False
        state = status.rpartition(b")")[2].split()[0]
        return state in (b"T", b"t")

    def _has_stop_signal(self) -> bool:
        """Returns whether the worker has received a stop signal that it could not handle yet."""
        if self._signal_socket is None:
            return False
        try:
            numbers = self._signal_socket.recv(_READ_SIZE, socket.MSG_PEEK)
        except OSError:
            return False
        return signal.SIGTERM in numbers or signal.SIGINT in numbers

    def _handle(self, freeze: Freeze) -> None:
        """Logs a freeze, and ends the worker if that is allowed. Returns at the next beat."""
        stacks = self._stacks_during(freeze)
        if stacks is None:
            return
        if self._orders.may_end:
            consequence = f"It exits with code {EXIT_SIGNAL}."
        else:
            consequence = "It runs no tasks until that call returns or its program is restarted."
        self._log(
            f"The worker is frozen: a call has held the interpreter lock for {freeze.secs:.0f} s."
            f" {consequence} Tasks cannot cause this with the executor 'process'."
            f" The call is at the top of one of these stacks:\n{stacks}"
        )
        if self._orders.may_end:
            # SIGKILL would not do: process 1 of a container gets only the signals that it handles.
            os.kill(self._orders.worker_pid, EXIT_SIGNAL)
        while self._freeze is freeze:
            self._poll()

    def _stacks_during(self, freeze: Freeze) -> str | None:
        """Returns the worker's stacks, or None if a beat comes first.

        The stacks prove that the system lets the worker run. A worker that is swapped out, or
        whose control group is frozen, writes none until it continues, and then it also beats.
        """
        self._stacks = b""
        os.kill(self._orders.worker_pid, STACKS_SIGNAL)
        while self._freeze is freeze and not self._stacks:
            self._poll()
        last_secs = freeze.secs + _LAST_CHANCE_SECS
        while self._freeze is freeze and freeze.secs < last_secs:
            self._poll()
        if self._freeze is not freeze:
            return None
        return self._stacks.decode(errors="replace").rstrip()

    def _log(self, message: str) -> None:
        """Writes an error to standard error, in the format of the worker's own log."""
        if self._orders.logs_json:
            now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
            line = json.dumps({"time": now, "level": "error", "message": message})
        else:
            line = f"{time.strftime('%H:%M:%S')} ERROR   {message}"
        writer = threading.Thread(target=_write_line, args=(line,), daemon=True)
        writer.start()
        writer.join(_LOG_SECS)


def _read(pipe: int) -> bytes:
    """Reads from a pipe of the worker. Raises SystemExit if the worker has closed it."""
    return os.read(pipe, _READ_SIZE) or sys.exit()


def _write_line(line: str) -> None:
    with contextlib.suppress(OSError):
        os.write(_STDERR, f"{line}\n".encode())


if __name__ == "__main__" and sys.platform != "win32":
    # A service manager sends its stop signal to all processes, but a frozen worker cannot obey it.
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, signal.SIG_IGN)
    _Observer(Orders(*json.loads(sys.argv[1]))).run()
