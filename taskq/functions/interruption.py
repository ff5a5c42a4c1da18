"""Ends a run that goes on: raises RunStopped inside its function, so that `finally` runs.

    open --stop()--> raised, once
      |
      +--close()--> nothing is raised any more: the function has ended

The function may end in the very moment in which it is stopped. So the exception arrives before
`close` returns, or never: nothing later can lose the outcome.
"""

from __future__ import annotations

import ctypes
import signal
import sys
import threading

# Why a run is stopped without a fault of its own, in the words of the exception that it gets.
CANCELLED_REASON = "cancelled while it was running"
STOPPING_REASON = "its worker is shutting down"
# Read before the app is imported: gevent would replace it by the identifier of a greenlet.
_MAIN_THREAD = threading.main_thread().ident

# The signal that interrupts a run in the main thread: one that apps and libraries have no use for.
# Linux has real-time signals, macOS and the BSDs have SIGEMT, and Windows has neither.
INTERRUPT_SIGNAL: int = (
    signal.SIGRTMIN + 11
    if hasattr(signal, "SIGRTMIN")
    else getattr(signal, "SIGEMT", signal.SIGTERM)
)


class RunStopped(BaseException):
    """Raised inside a task's function that must end now: its time is over, or it was cancelled.

    No subclass of Exception, so that `except Exception` does not keep the run going. `finally` and
    `with` do their work; it should be short, as the process is killed soon after. A coroutine gets
    `asyncio.CancelledError` instead.
    """

    __module__ = "taskq"  # as people import it


class Interruption:
    """One run, seen by those who may stop it. `stop` is called from another thread."""

    __slots__ = ("_open", "reason", "stopped")

    def __init__(self) -> None:
        self._open = True
        self.reason = ""
        # Whether the exception was raised.
        self.stopped = False

    def stop(self, reason: str) -> None:
        """Raises RunStopped in the run, with this reason."""
        raise NotImplementedError

    def warn(self, kind: type[Exception], text: str) -> None:
        """Raises an exception in the run, which may go on after it."""
        raise NotImplementedError

    def close(self) -> None:
        """The function has ended. Called in its thread."""
        self._open = False


class MainThreadInterruption(Interruption):
    """Of the runs in the main thread, one after the other; `reopen` begins the next.

    A signal also ends a call that blocks, such as `time.sleep`.
    """

    __slots__ = ("_warning",)

    def __init__(self) -> None:
        super().__init__()
        self._warning: Exception | None = None

    def reopen(self) -> None:
        """The next function begins."""
        self.reason = ""
        self.stopped = False
        self._warning = None
        self._open = True

    def stop(self, reason: str) -> None:
        """See `Interruption`."""
        if self._open:
            self.reason = reason
            _signal_main_thread()

    def warn(self, kind: type[Exception], text: str) -> None:
        """See `Interruption`."""
        if self._open:
            self._warning = kind(text)
            _signal_main_thread()

    def on_signal(self) -> None:
        """The signal has arrived: raises the exception if it came from `stop` or `warn`."""
        warning, self._warning = self._warning, None
        if self._open and not self.stopped:
            if self.reason:
                self.stopped = True
                raise RunStopped(self.reason)
            if warning is not None:
                raise warning


def _signal_main_thread() -> None:
    if sys.platform == "win32":
        import _thread

        _thread.interrupt_main(signal.Signals(INTERRUPT_SIGNAL))
    else:
        assert _MAIN_THREAD is not None, "the main thread runs"
        signal.pthread_kill(_MAIN_THREAD, INTERRUPT_SIGNAL)


class ThreadInterruption(Interruption):
    """Of a run in any other thread. It takes effect between two steps of Python code: a call that
    blocks ends first."""

    __slots__ = ("_lock", "_thread_id")

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()
        self._thread_id = threading.get_ident()

    def stop(self, reason: str) -> None:
        """See `Interruption`."""
        with self._lock:
            if self._open and not self.stopped:
                self.stopped = True
                self.reason = reason
                _raise_in(self._thread_id, _with_text(RunStopped, reason))

    def warn(self, kind: type[Exception], text: str) -> None:
        """See `Interruption`."""
        with self._lock:
            if self._open and not self.stopped:
                _raise_in(self._thread_id, _with_text(kind, text))

    def close(self) -> None:
        """See `Interruption`. Takes back what was not raised yet."""
        with self._lock:
            self._open = False
            if self.stopped:
                _raise_in(self._thread_id, None)


def _with_text(kind: type[BaseException], text: str) -> type[BaseException]:
    """Python raises a class in another thread, without arguments: so this one knows its text."""
    return type(kind.__name__, (kind,), {"__module__": kind.__module__, "__str__": lambda _: text})


def _raise_in(thread_id: int, kind: type[BaseException] | None) -> None:
    raised = None if kind is None else ctypes.py_object(kind)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), raised)
