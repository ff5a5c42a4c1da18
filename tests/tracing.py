"""Starts `sys.settrace` safely in a process in which other tests have already run."""

import ctypes
import sys
import threading
from contextlib import suppress


def start_tracing(tracer):
    """Calls `sys.settrace`, after working around a hang in Python 3.11.

    That version hangs in traced calls while its flag for a pending asynchronous exception is set.
    The flag stays set if a task's time limit has withdrawn such an exception. Raising and catching
    another one clears the flag.
    """
    with suppress(InterruptedError):
        thread = ctypes.c_ulong(threading.get_ident())
        ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(InterruptedError))
        while True:
            pass
    sys.settrace(tracer)
