"""Kills the programs that tasks have started, even if the worker itself is killed.

    worker --> guard process
       |
       +--> pool process --> ffmpeg, sh, ...

A killed worker cannot clean up. So a small guard process waits for the worker to exit, and then
kills the programs. The guard runs this file as a script, so the file may import only the standard
library.

Programs can leave their process group or lose their parent. They are therefore found by a mark,
which is the value of an environment variable that they inherit. Programs without the mark are
found if they have stayed in the process group or session of a pool process. A program that should
outlive the worker therefore needs its own session, and an environment without that variable.

Finding programs requires Linux. On other systems, only a pool process's own group is killed.
"""

import contextlib
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Collection
from pathlib import Path

MARK_VARIABLE = "TASKQ_STARTED_BY"
_KILL = 9  # SIGKILL, which `signal` does not define on Windows
# The worker sends this to the guard if all its tasks have ended, so that nothing is killed.
_ALL_ENDED = b".\n"
# Distinguishes this worker from others that have had the same process id.
_UNIQUE = uuid.uuid4().hex[:16]


def worker_mark() -> str:
    """Returns this worker's mark, with which the mark of each pool process begins."""
    return f"{os.getpid()}-{_UNIQUE}"


def new_mark() -> str:
    """Returns a unique mark for a new pool process."""
    return f"{worker_mark()}-{uuid.uuid4().hex[:8]}"


def is_marked(pid: int, mark: str) -> bool:
    """Returns whether a process has a mark that begins with `mark`, as far as that is known."""
    try:
        environment = Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return False  # the process has exited, or belongs to another user
    return f"\0{MARK_VARIABLE}={mark}".encode() in b"\0" + environment


def kill_marked(mark: str, leaders: Collection[int] = ()) -> None:
    """Kills all processes whose mark begins with `mark`, except the calling process.

    It also kills the process groups and sessions of the pool processes with the ids `leaders`.
    """
    if sys.platform == "linux":
        pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
        for pid in pids:
            with contextlib.suppress(OSError):  # it has exited, or belongs to another user
                is_member = os.getpgid(pid) in leaders or os.getsid(pid) in leaders
                if pid != os.getpid() and (is_member or is_marked(pid, mark)):
                    os.kill(pid, _KILL)


class Guard:
    """Starts the guard process for the current worker."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        if sys.platform == "linux":
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", __file__, worker_mark()],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                start_new_session=True,
            )

    def add(self, leader: int) -> None:
        """Tells the guard the id of a new pool process."""
        self._send(b"+%d\n" % leader)

    def remove(self, leader: int) -> None:
        """Tells the guard that a pool process has exited, because its id may be used again."""
        self._send(b"-%d\n" % leader)

    def _send(self, line: bytes) -> None:
        if self._process is not None and self._process.stdin is not None:
            with contextlib.suppress(OSError, ValueError):  # the guard was killed or closed
                self._process.stdin.write(line)

    def close(self, *, all_ended: bool) -> None:
        """Makes the guard exit. Unless `all_ended` is true, it first kills the marked programs."""
        if self._process is not None:
            self._process.communicate(_ALL_ENDED if all_ended else b"")


def _watch(mark: str) -> None:
    """Runs the guard. Its standard input closes when the worker exits."""
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        signal.signal(getattr(signal, name), signal.SIG_IGN)
    leaders: set[int] = set()
    for line in sys.stdin.buffer:
        if line == _ALL_ENDED:
            return
        if line.startswith(b"+"):
            leaders.add(int(line[1:]))
        else:
            leaders.discard(int(line[1:]))
    # Scan twice, because a program may start another program during the first scan.
    kill_marked(mark, leaders)
    kill_marked(mark, leaders)


if __name__ == "__main__":
    _watch(sys.argv[1])
