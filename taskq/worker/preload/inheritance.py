"""Resets the state that forked pool processes must not share with the worker.

The worker forks a template process, and the template forks the pool processes. The functions are
called in this order:

1. `prepare_fork` in the worker, before it forks the template.
2. `leave_worker` in the template.
3. `enter_pool_process` when a pool process starts.
4. `prepare_exit` when a pool process ends.

Libraries are looked up in `sys.modules`, because only imported libraries have state to reset.
"""

import atexit
import gc
import logging
import sys
import threading

from taskq.functions.hooks import sentry
from taskq.telemetry import points as telemetry
from taskq.worker.preload import connections, files

assert sys.platform != "win32", "imported only where there is a fork"


def prepare_fork() -> None:
    """Flushes the app's files, and freezes the heap."""
    files.flush()  # otherwise, every forked process would write the buffered data again
    # Exclude all existing objects from garbage collection. The collector writes to each object that
    # it examines, so each forked process would end up with its own copy of the shared memory.
    gc.freeze()


def leave_worker() -> None:
    """Detaches the template from the worker's connections, child processes and exit handlers.

    Exit handlers may delete shared resources, such as a temporary folder or a lock file. They must
    not run each time a pool process exits.
    """
    connections.disconnect_inherited()
    atexit._clear()
    if "multiprocessing.util" in sys.modules:
        # Do what multiprocessing does in its own child processes: forget the parent's children, and
        # clean up this process's children at exit.
        sys.modules["multiprocessing.process"]._children.clear()
        atexit.register(sys.modules["multiprocessing.util"]._exit_function)


def enter_pool_process(read_only: list[files.ReadOnlyFile]) -> None:
    """Gives a new pool process its own file positions and random numbers."""
    files.reopen(read_only)
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()  # Python does the same for the module `random`


def prepare_exit() -> None:
    """Performs Python's normal exit steps, which a forked process skips by calling `os._exit`."""
    threading._shutdown()  # type: ignore[attr-defined]  # waits for threads that are not daemons
    atexit._run_exitfuncs()
    # `leave_worker` has removed the exit handlers of these libraries.
    sentry.flush()
    telemetry.flush()
    _close_log()
    # Collecting an inherited event loop would close it, which alters the worker's selector too.
    gc.disable()
    gc.unfreeze()  # lets `files.flush` find the files that were opened before the fork
    files.flush()


def _close_log() -> None:
    """Flushes and closes the log's handlers. OpenTelemetry's handler flushes in a new thread."""
    earlier_threads = set(threading.enumerate())
    logging.shutdown()
    for thread in set(threading.enumerate()) - earlier_threads:
        if not thread.daemon:
            thread.join()
