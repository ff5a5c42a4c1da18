"""Makes child processes exit when their parent does, and sends signals to them.

A parent that is killed by SIGKILL cannot stop its children. Without this module, a worker's pool
processes would keep running, and the demo's broker would keep its port.
"""

import ctypes
import os
import signal
import sys
import threading

from taskq.client.runtime.real_sleep import real_sleep

# From <linux/prctl.h>: the kernel sends the given signal when the parent is gone.
_PR_SET_PDEATHSIG = 1
# On systems without that feature, a child checks this often whether its parent still exists.
_POLL_SECS = 1.0


def end_with_parent(parent_pid: int, number: int) -> None:
    """Arranges for this process to receive a signal when its parent exits.

    `number` is the signal's number, such as `signal.SIGTERM`.

    Call this in the child, before it starts its work. On Windows it does nothing.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)
        if os.getppid() != parent_pid:  # The parent has already exited.
            os.kill(os.getpid(), number)
    elif sys.platform != "win32":
        watcher = threading.Thread(target=_watch, args=(parent_pid, number), daemon=True)
        watcher.start()


def _watch(parent_pid: int, signal_number: int) -> None:
    while os.getppid() == parent_pid:
        real_sleep(_POLL_SECS)
    os.kill(os.getpid(), signal_number)


def send_signal(pid: int, number: int) -> None:
    """Sends the signal `number` to a child, and to the other processes in its process group.

    The child must have been started in its own session. If it has already exited, nothing happens.
    """
    try:
        if sys.platform == "win32":
            os.kill(pid, number)
        else:
            os.killpg(pid, number)
    except ProcessLookupError, PermissionError:
        # macOS raises PermissionError for a child that has exited but has not been reaped.
        pass


# The signal that kills a process immediately. Windows has no SIGKILL, but SIGTERM has that effect.
if sys.platform == "win32":
    KILL = signal.SIGTERM
else:
    KILL = signal.SIGKILL
