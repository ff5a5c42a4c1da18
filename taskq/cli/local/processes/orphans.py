"""Reaps orphans if the command is process 1, as in a container without an init process.

Process 1 inherits every process whose parent has died. When such an orphan exits, it remains as a
zombie until process 1 reaps it, which means to collect its exit status.
"""

import os
import subprocess
import sys
from weakref import WeakValueDictionary

# The children that this process has started itself, by process id.
_children: WeakValueDictionary[int, subprocess.Popen[bytes]] = WeakValueDictionary()


def register_child(process: subprocess.Popen[bytes]) -> None:
    """Keeps `reap_orphans` from discarding the exit status of a child."""
    _children[process.pid] = process


def reap_orphans() -> None:
    """Reaps all children that have exited, if this is process 1. Call it regularly."""
    if sys.platform == "linux" and os.getpid() == 1:
        while pid := _next_zombie():
            child = _children.pop(pid, None)
            if child is None or child.returncode is not None:  # An orphan may reuse a child's id.
                os.waitpid(pid, 0)
            else:
                child.poll()


def _next_zombie() -> int:
    """Returns the id of a child that has exited, without reaping it. Returns 0 if there is none."""
    if sys.platform == "linux":
        try:
            exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:  # There are no children at all.
            return 0
        if exited is not None:
            return exited.si_pid
    return 0
