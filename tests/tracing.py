"""`sys.settrace` for a process in which other tests have run."""

import ctypes
import sys
import threading
from contextlib import suppress


def start_tracing(tracer):
    """Python 3.11 hangs at a traced call for as long as it expects an asynchronous exception. It
    goes on expecting one that a time limit has withdrawn, until any other is raised."""
    with suppress(InterruptedError):
        thread = ctypes.c_ulong(threading.get_ident())
        ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(InterruptedError))
        while True:
            pass
    sys.settrace(tracer)
