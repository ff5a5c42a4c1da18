"""Interrupts a running task function by raising an exception inside it.

Unlike killing the process, this lets the function's `finally` blocks run. The exception is one of:

- `RunStopped` tells the function that it must end. It is raised at most once.
- `SoftTimeout` tells the function that its soft timeout has passed. The function may catch it and
  continue. The worker enforces this timeout on its own, without the cluster.

A function may finish at the very moment at which it is stopped. Its caller therefore calls
`Interruption.close` before reporting the outcome. Once `close` has returned, `RunStopped` can no
longer be raised.
"""

import asyncio
import ctypes
import queue
import signal
import sys
import threading
import types
from collections.abc import Callable, Coroutine, Generator, Mapping
from typing import Any

from taskq.limits import DURATION_MS_MAX

# The messages of RunStopped for a task that is stopped through no fault of its own.
CANCELLED_REASON = "cancelled while it was running"
STOPPING_REASON = "its worker is shutting down"

# The signal that interrupts the main thread. It should be one that applications are unlikely to
# use. Linux gets a signal from the middle of its real-time range, and macOS and the BSDs get
# SIGEMT. Windows has neither, and falls back to SIGTERM.
INTERRUPT_SIGNAL: int = (
    signal.SIGRTMIN + 11
    if hasattr(signal, "SIGRTMIN")
    else getattr(signal, "SIGEMT", signal.SIGTERM)
)


class RunStopped(BaseException):
    """Raised inside a task's function when it must stop, after a timeout or a cancellation.

    It does not inherit from Exception, so `except Exception` does not catch it. `finally` blocks
    and context managers still run. Keep their cleanup short, because the process is killed soon
    afterwards.

    An async function receives `asyncio.CancelledError` instead.
    """

    __module__ = "taskq"  # Tracebacks show the public import path.


class Interruption:
    """A handle through which another thread can interrupt a running function."""

    __slots__ = ("_open", "reason", "stopped")

    def __init__(self) -> None:
        # Whether the function is still running.
        self._open = True
        self.reason = ""
        # Whether RunStopped has been raised.
        self.stopped = False

    def stop(self, reason: str) -> None:
        """Raises RunStopped in the function, with `reason` as its message."""
        raise NotImplementedError

    def warn(self, kind: type[Exception], text: str) -> None:
        """Raises `kind(text)` in the function, which may catch the exception and continue."""
        raise NotImplementedError

    def close(self) -> None:
        """Prevents further interruptions. Call it from the thread that ran the function."""
        self._open = False


class MainThreadInterruption(Interruption):
    """Interrupts functions in the main thread with a signal. Create it in the main thread.

    A signal also interrupts blocking calls such as `time.sleep`. The same instance serves one
    function after another.
    """

    __slots__ = ("_warning", "thread_id")

    def __init__(self) -> None:
        super().__init__()
        self._warning: Exception | None = None
        # Read the thread's id now, before the user's app is imported. The app may apply gevent's
        # patches, after which `get_ident` returns the id of a greenlet.
        self.thread_id = threading.get_ident()

    def reopen(self) -> None:
        """Resets the state before the next function starts."""
        self.reason = ""
        self.stopped = False
        self._warning = None
        self._open = True

    def stop(self, reason: str) -> None:
        """Sends the signal, so that `on_signal` raises RunStopped."""
        if self._open:
            self.reason = reason
            _signal_main_thread(self.thread_id)

    def warn(self, kind: type[Exception], text: str) -> None:
        """Sends the signal, so that `on_signal` raises `kind(text)`."""
        if self._open:
            self._warning = kind(text)
            _signal_main_thread(self.thread_id)

    def on_signal(self) -> None:
        """Handles the signal by raising the exception that `stop` or `warn` requested, if any."""
        warning = self._warning
        self._warning = None
        if self._open and not self.stopped:
            if self.reason:
                self.stopped = True
                raise RunStopped(self.reason)
            if warning is not None:
                raise warning


def _signal_main_thread(thread_id: int) -> None:
    if sys.platform == "win32":
        import _thread

        _thread.interrupt_main(signal.Signals(INTERRUPT_SIGNAL))
    else:
        signal.pthread_kill(thread_id, INTERRUPT_SIGNAL)


class ThreadInterruption(Interruption):
    """Interrupts a function in a thread other than the main thread. Create it in that thread.

    The exception is raised between two Python instructions, so a blocking call finishes first.
    """

    __slots__ = ("_lock", "_thread_id")

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()
        self._thread_id = threading.get_ident()

    def stop(self, reason: str) -> None:
        """Schedules RunStopped to be raised in the thread."""
        with self._lock:
            if self._open and not self.stopped:
                self.stopped = True
                self.reason = reason
                _raise_in(self._thread_id, _with_text(RunStopped, reason))

    def warn(self, kind: type[Exception], text: str) -> None:
        """Schedules an exception of the class `kind` to be raised in the thread."""
        with self._lock:
            if self._open and not self.stopped:
                _raise_in(self._thread_id, _with_text(kind, text))

    def close(self) -> None:
        """Prevents further interruptions, and cancels a RunStopped that is still pending."""
        with self._lock:
            self._open = False
            if self.stopped:
                _raise_in(self._thread_id, None)


def _with_text(kind: type[BaseException], text: str) -> type[BaseException]:
    """Returns a subclass of `kind` whose message is always `text`.

    Python's API for raising an exception in another thread takes a class, so it cannot pass a
    message.
    """
    return type(kind.__name__, (kind,), {"__module__": kind.__module__, "__str__": lambda _: text})


def _raise_in(thread_id: int, kind: type[BaseException] | None) -> None:
    """Schedules an exception in a thread. Pass None as `kind` to cancel a pending exception."""
    raised = None if kind is None else ctypes.py_object(kind)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), raised)


# This header overrides a task's soft timeout, in milliseconds. 0 disables the timeout. Older
# workers ignore the header.
SOFT_TIMEOUT_HEADER = "taskq-soft-timeout-ms"


def _ignore_call() -> Callable[[], None]:
    return lambda: None


# Called as a call with a soft timeout begins. It returns a function to run after the call, if the
# timeout has passed. A pool process replaces it, in order to kill the call's subprocesses.
limited_call_begins: Callable[[], Callable[[], None]] = _ignore_call


class SoftTimeout(Exception):
    """Raised once inside a task's function when its `soft_timeout` has passed.

    The function may catch it, save its work and return a result. Otherwise, the task fails as it
    would with any other exception. An async function receives it at its current `await`.
    """

    __module__ = "taskq"  # Tracebacks show the public import path.


class _Cancelling(SoftTimeout, asyncio.CancelledError):
    """The SoftTimeout that is raised in coroutines.

    It is also a CancelledError, because asyncio's locks and task groups clean up an interrupted
    wait correctly only if they see a CancelledError.
    """


def soft_limit_ms(headers: Mapping[str, str], default_ms: int) -> int:
    """Returns the soft timeout in a task's headers, or else `default_ms`. 0 means no timeout."""
    text = headers.get(SOFT_TIMEOUT_HEADER, "")
    return min(int(text), DURATION_MS_MAX) if text.isdecimal() else default_ms


def call_within[T](limit_ms: int, call: Callable[[], T], interruption: Interruption) -> T:
    """Calls a synchronous function, and raises SoftTimeout in it if it exceeds `limit_ms`."""
    # This queue tells the watcher thread when the call starts (first item) and ends (second item).
    # `threading.Timer` would not be safe, because SoftTimeout could be raised inside one of the
    # timer's methods while its lock is held.
    events: queue.SimpleQueue[None] = queue.SimpleQueue()
    after_timeout = limited_call_begins()
    has_expired = False

    def watch() -> None:
        nonlocal has_expired
        events.get()
        try:
            events.get(timeout=min(limit_ms / 1000, threading.TIMEOUT_MAX))
        except queue.Empty:
            has_expired = True
            interruption.warn(SoftTimeout, _timeout_message(limit_ms))

    watcher = threading.Thread(target=watch, name="taskq-soft-limit", daemon=True)
    watcher.start()
    try:
        events.put(None)
        return call()
    finally:
        events.put(None)
        watcher.join()
        if has_expired:
            after_timeout()


async def await_within[T](limit_ms: int, coroutine: Coroutine[Any, Any, T]) -> T:
    """Awaits a coroutine, and raises SoftTimeout in it if it exceeds `limit_ms`.

    A timer cancels the current asyncio task. The resulting CancelledError is replaced with a
    SoftTimeout before it reaches the coroutine.
    """
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    after_timeout = limited_call_begins()
    has_expired = False
    cancelled_by_timer = False

    def expire() -> None:
        nonlocal has_expired, cancelled_by_timer
        has_expired = True
        cancelled_by_timer = task.cancel()

    def replace(error: BaseException) -> BaseException:
        nonlocal cancelled_by_timer
        if not (cancelled_by_timer and isinstance(error, asyncio.CancelledError)):
            return error
        cancelled_by_timer = False
        # `uncancel` withdraws the timer's cancellation, and returns how many others remain. A
        # cancellation by other code takes precedence over the timeout.
        return error if task.uncancel() else _Cancelling(_timeout_message(limit_ms))

    timer = task.get_loop().call_later(limit_ms / 1000, expire)
    try:
        return await _replacing(coroutine, replace)
    except _Cancelling as error:
        # Raise a plain SoftTimeout, so that the caller does not mistake it for a cancellation.
        raise SoftTimeout(*error.args).with_traceback(error.__traceback__) from None
    finally:
        timer.cancel()
        if has_expired:
            after_timeout()


@types.coroutine
def _replacing[T](
    coroutine: Coroutine[Any, Any, T], replace: Callable[[BaseException], BaseException]
) -> Generator[Any, Any, T]:
    """Awaits a coroutine, applying `replace` to each exception that the loop throws into it."""
    thrown: BaseException | None = None
    while True:
        try:
            awaited = coroutine.send(None) if thrown is None else coroutine.throw(thrown)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            thrown = None
            yield awaited
        except BaseException as error:  # noqa: BLE001 - passed on to the coroutine
            thrown = replace(error)


def _timeout_message(limit_ms: int) -> str:
    return f"the soft time limit of {limit_ms / 1000:g} s was exceeded"
