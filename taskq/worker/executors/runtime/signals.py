"""Installs a worker's signal handlers, replacing any that the app has installed."""

import asyncio
import contextlib
import logging
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from functools import cache
from types import FrameType

from taskq.warning import warn_once
from taskq.worker import supervision

# The signals that start a graceful shutdown. SIGHUP means that the terminal was closed.
STOP_SIGNALS = [
    getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, name)
]
# Whether `taskq up` or a reloader has started this worker. Such a worker may get the same SIGTERM
# twice: directly from a service manager, and forwarded by its parent. So the worker ignores a
# second SIGTERM, which would normally interrupt the running tasks.
is_supervised = False


def warn_of_handlers() -> None:
    """Warns about the app's handlers for stop signals. Call it before replacing them."""
    for number in STOP_SIGNALS:
        handler = signal.getsignal(number)
        handler = getattr(handler, "func", handler)  # unwraps a `functools.partial`
        module = getattr(handler, "__module__", None) or ""
        package = module.partition(".")[0]
        if callable(handler) and package not in ("taskq", "asyncio", "_signal"):
            name = getattr(handler, "__qualname__", type(handler).__name__)
            warn_once(
                logging.getLogger("taskq.worker"),
                f"The {number.name} handler {name} will not be called, because the worker handles"
                " that signal. Clean up in @app.on_process_stop; in a task, catch"
                " taskq.RunStopped, which is raised after --graceful-shutdown-timeout.",
            )


@contextlib.contextmanager
def handled(
    stop: Callable[[], None], retire: Callable[[], None], *, has_pool: bool
) -> Iterator[None]:
    """Makes the stop signals call `stop` on the running loop, during the `with` block.

    If `taskq up` has started the worker, SIGHUP announces a reload and calls `retire` instead.
    `has_pool` says whether the worker has pool processes. Outside the main thread, this function
    has no effect.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    warn_of_handlers()
    loop = asyncio.get_running_loop()
    is_reloadable = supervision.is_reloadable()
    numbers = []
    for number in STOP_SIGNALS:
        # Under `nohup`, SIGHUP stays ignored, unless `taskq up` needs it to announce reloads.
        is_nohup = number.name == "SIGHUP" and signal.getsignal(number) == signal.SIG_IGN
        if is_reloadable or not is_nohup:
            numbers.append(number)
    actions = dict.fromkeys(numbers, stop)
    if is_supervised:
        actions[signal.SIGTERM] = cache(stop)  # `cache` makes every later call do nothing.
    with contextlib.ExitStack() as undo:
        if sys.platform == "win32":
            for number in numbers:
                undo.callback(_restore, number, signal.getsignal(number))
                signal.signal(number, lambda caught, _: loop.call_soon_threadsafe(actions[caught]))
        else:
            replaced = [*numbers, signal.SIGPIPE]
            if has_pool:
                replaced.append(signal.SIGCHLD)
            for number in replaced:
                undo.callback(_restore, number, signal.getsignal(number))
            for number in numbers:
                loop.add_signal_handler(number, actions[number])
                undo.callback(loop.remove_signal_handler, number)
            if is_reloadable:
                loop.add_signal_handler(signal.SIGHUP, retire)
            # By default, writing to a closed pipe or connection would end the worker.
            signal.signal(signal.SIGPIPE, signal.SIG_IGN)
            if has_pool:
                # If the app's handler reaped a pool process, its exit status would be lost.
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
            undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield


@contextlib.contextmanager
def kept() -> Iterator[None]:
    """Restores the stop signals' handlers after the block. Use it for imports in a live worker."""
    before = {number: signal.getsignal(number) for number in STOP_SIGNALS}
    try:
        yield
    finally:
        for number, handler in before.items():
            if signal.getsignal(number) is not handler:
                warn_of_handlers()
                _restore(number, handler)


def _restore(number: int, handler: Callable[[int, FrameType | None], object] | int | None) -> None:
    """Reinstalls a handler. None means a handler written in C, which Python cannot reinstall."""
    signal.signal(number, signal.SIG_DFL if handler is None else handler)
