"""Stops a server and the other processes of its group, even if `taskq up` itself is killed.

A killed parent cannot clean up, and a server that stayed behind would keep its port. So a small
guard process waits for the parent to exit, and then stops the group. The guard runs this file as a
script, so the file may import only the standard library.

Windows has no process groups. This module can be imported there, but not used.
"""

import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Collection

# How long a server may take to stop after its parent was killed. The time is short, because the
# broker is stopping too, and a service manager may already be starting the next server.
ORPHAN_SECS = 5.0
POLL_SECS = 0.05
GUARD_SCRIPT = __file__


class ProcessGroup:
    """The process `leader_pid`, which leads a process group, and the other members of that group.

    A graceful stop signals the leader first, because a server such as gunicorn stops its own
    processes in order. The others get SIGTERM when the leader has exited, because a leader such as
    a shell does not pass the signal on.
    """

    def __init__(self, leader_pid: int) -> None:
        self._leader_pid = leader_pid
        # The monotonic time at which a graceful stop gives up, or infinity before the stop begins.
        self._kill_at = math.inf
        self._has_signalled_members = False
        # Whether the group is gone or was killed. The system may then reuse its id.
        self._has_ended = False
        # Whether the group was killed because a graceful stop took too long.
        self.has_timed_out = False

    def begin_stop(self, timeout_secs: float) -> None:
        """Begins a graceful stop, unless one has begun. `advance_stop` continues it."""
        if self._kill_at == math.inf:
            self._kill_at = time.monotonic() + timeout_secs
            self._signal_leader(signal.SIGTERM)

    def advance_stop(self) -> bool:
        """Continues a graceful stop, and returns whether it is over. Call this regularly."""
        if not self._has_ended and time.monotonic() > self._kill_at:
            self.has_timed_out = True
            self.kill()
        elif self._has_signalled_members:
            self._has_ended = not self._signal_members(0)
        elif not self._signal_leader(0):
            self._has_signalled_members = True
            self._has_ended = not self._signal_members(signal.SIGTERM)
        return self._has_ended

    def kill(self) -> None:
        """Kills all members immediately."""
        if sys.platform != "win32":
            self._signal_members(signal.SIGKILL)
        self._has_ended = True

    def _signal_leader(self, number: int) -> bool:
        return not self._has_ended and _send(self._leader_pid, number)

    def _signal_members(self, number: int) -> bool:
        return not self._has_ended and _send(-self._leader_pid, number)


def _send(target: int, number: int) -> bool:
    """Sends a signal, and returns whether its target exists. Signal 0 only checks that.

    `target` is the id of a process, or the negated id of a group.
    """
    try:
        os.kill(target, number)
    except ProcessLookupError, PermissionError:
        # macOS raises PermissionError for a process that has exited but has not been reaped.
        return False
    return True


def start_guard(
    leader_pid: int, python: str, script: str, pipes: Collection[int]
) -> subprocess.Popen[bytes]:
    """Starts a process that stops a group when this process exits. Kill it to prevent that.

    `python` and `script` are the current paths of the interpreter and of this file. A deploy may
    have deleted those with which this process started.

    `pipes` are the descriptors from which this process reads the group's output. The guard keeps
    them open, so that a write during the stop does not fail.
    """
    return subprocess.Popen(
        [python, "-I", "-S", script, str(leader_pid)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        pass_fds=pipes,
        cwd="/",
        start_new_session=True,
    )


def _guard(leader_pid: int) -> None:
    """Runs the guard. Its standard input closes when its parent exits."""
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        signal.signal(getattr(signal, name), signal.SIG_IGN)
    sys.stdin.buffer.read()
    group = ProcessGroup(leader_pid)
    group.begin_stop(ORPHAN_SECS)
    while not group.advance_stop():
        time.sleep(POLL_SECS)


if __name__ == "__main__":
    _guard(int(sys.argv[1]))
