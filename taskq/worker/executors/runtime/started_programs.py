"""Kills the programs that tasks have started, even if the worker itself is killed.

    worker --> guard process
       |
       +--> pool process --> ffmpeg, sh, ...

A killed worker cannot clean up. So a small guard process waits for the worker to exit, and then
kills the programs. The guard runs this file as a script, so the file may import only the standard
library.

Programs can leave their process group or lose their parent. They are therefore found by a mark,
which is the value of an environment variable that they inherit. A program that should outlive the
worker must be started without that variable. Finding marks requires Linux. On other systems, only a
pool process's own process group is killed.
"""

import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

MARK_VARIABLE = "TASKQ_STARTED_BY"
_LINUX = sys.platform == "linux"
_KILL = 9  # SIGKILL, which `signal` does not define on Windows
# The worker sends this to the guard if all its tasks have ended, so that nothing is killed.
_ALL_ENDED = b"."
# Distinguishes this worker from others that have had the same process id.
_UNIQUE = uuid.uuid4().hex[:16]


def worker_mark() -> str:
    """Returns this worker's mark, with which the mark of each pool process begins."""
    return f"{os.getpid()}-{_UNIQUE}"


def new_mark() -> str:
    """Returns a unique mark for a new pool process."""
    return f"{worker_mark()}-{uuid.uuid4().hex[:8]}"


def kill_marked(mark: str) -> None:
    """Kills all processes whose mark begins with `mark`, except the calling process."""
    if not _LINUX:
        return
    wanted = f"{MARK_VARIABLE}={mark}".encode()
    for entry in os.scandir("/proc"):
        if not entry.name.isdecimal() or int(entry.name) == os.getpid():
            continue
        try:
            environment = Path(entry.path, "environ").read_bytes()
            if environment.startswith(wanted) or b"\0" + wanted in environment:
                os.kill(int(entry.name), _KILL)
        except OSError:
            continue  # the process has exited, or belongs to another user


class Guard:
    """Starts the guard process for the current worker."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        if sys.platform == "linux":
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", __file__, worker_mark()],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                start_new_session=True,
            )

    def close(self, *, all_ended: bool) -> None:
        """Makes the guard exit. Unless `all_ended` is true, it first kills the marked programs."""
        if self._process is not None:
            self._process.communicate(_ALL_ENDED if all_ended else b"")


def _watch(mark: str) -> None:
    """Runs the guard. Its standard input closes when the worker exits."""
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        signal.signal(getattr(signal, name), signal.SIG_IGN)
    if sys.stdin.buffer.read() != _ALL_ENDED:
        # Scan twice, because a program may start another program during the first scan.
        kill_marked(mark)
        kill_marked(mark)


if __name__ == "__main__":
    _watch(sys.argv[1])
