"""Creates event loops and threads that also work after monkey patching by gevent or eventlet.

These libraries replace threads with greenlets, which share one operating system thread. taskq's
blocking clients run an event loop in a background thread, which then becomes a greenlet, too.

This module uses gevent or eventlet only if the program has imported it. The program may apply the
patch late, so names such as `threading.Thread` are looked up at each use, rather than at import.
"""

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

GEVENT = "gevent"
EVENTLET = "eventlet"
# What asyncio reports for a child process whose exit code is lost.
_UNKNOWN_EXIT_CODE = 255


def green_library() -> str:
    """Returns the name of the library that has replaced threads with greenlets, or ""."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        return GEVENT
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        return EVENTLET
    return ""


def has_green_sockets() -> bool:
    """Returns whether gevent or eventlet has patched sockets, `select` or threads.

    Importing the library does not count. Sentry, for example, imports it without patching.
    """
    if green_library():
        return True
    monkey = sys.modules.get("gevent.monkey")
    patcher = sys.modules.get("eventlet.patcher")
    for name in ("socket", "ssl", "select"):
        if monkey is not None and monkey.is_module_patched(name):
            return True
        if patcher is not None and patcher.is_monkey_patched(name):
            return True
    return False


def green_sleep() -> Callable[[float], object] | None:
    """Returns the `sleep` function of the library that has patched `time`, or None."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("time"):
        return cast("Callable[[float], object]", sys.modules[GEVENT].sleep)
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("time"):
        return cast("Callable[[float], object]", sys.modules[EVENTLET].sleep)
    return None


def start_thread(target: Callable[[], None], name: str) -> None:
    """Starts a daemon thread, which may be a greenlet. Raises RuntimeError if none can start."""
    if green_library() == GEVENT and not sys.modules["gevent"].get_hub().main_hub:
        # The caller is in gevent's thread pool. A greenlet would stop running as soon as this pool
        # thread became idle, so start a real thread.
        start_real_thread = sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")
        start_real_thread(target, ())
    else:
        threading.Thread(target=target, name=name, daemon=True).start()


def raise_in_main(check: Callable[[], None]) -> None:
    """Calls `check`, and raises any exception from it in the main greenlet.

    Signal handlers need this, because under gevent they may run in any greenlet.
    """
    gevent = sys.modules["gevent"] if green_library() == GEVENT else None
    if gevent is None or gevent.getcurrent().parent is None:  # The main greenlet has no parent.
        check()
        return
    hub = gevent.get_hub()  # The hub is gevent's scheduler. Its parent is the main greenlet.

    def in_hub() -> None:
        try:
            check()
        except BaseException as error:  # noqa: BLE001 - raised again
            hub.parent.throw(error)

    hub.loop.run_callback_threadsafe(in_hub)


def watch_children_cooperatively(loop: asyncio.AbstractEventLoop) -> None:
    """Keeps a loop's child processes from blocking all greenlets. Does nothing without greenlets.

    Where Python lacks `os.pidfd_open`, asyncio waits for each child in a thread that calls
    `os.waitid`. That thread is a greenlet, and both libraries patch only `os.waitpid`.
    """
    watcher: Any = getattr(loop, "_watcher", None)
    if not green_library() or not hasattr(watcher, "_do_waitpid"):
        return

    def wait(_loop: object, pid: int, callback: Callable[..., None], args: tuple[Any, ...]) -> None:
        try:
            exit_code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        except ChildProcessError:  # Other code has collected the child.
            exit_code = _UNKNOWN_EXIT_CODE
        watcher._threads.pop(pid, None)
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(callback, pid, exit_code, *args)

    watcher._do_waitpid = wait


class OtherLoop:
    """Hides the program's own event loop while the clients' loop runs in the same thread.

    asyncio allows only one running loop and one current task per operating system thread.
    """

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[Any] | None = None

    def suspend(self) -> None:
        """Saves the running loop and its current task, and tells asyncio that no loop runs."""
        loop = asyncio._get_running_loop()
        self._loop = loop
        self._task = None if loop is None else asyncio.current_task(loop)
        if loop is not None and self._task is not None:
            asyncio._leave_task(loop, self._task)
        asyncio._set_running_loop(None)

    def resume(self) -> None:
        """Restores the loop and task that `suspend` has saved."""
        loop = self._loop
        task = self._task
        self._loop = None
        self._task = None
        asyncio._set_running_loop(loop)
        if loop is not None and task is not None:
            asyncio._enter_task(loop, task)


def new_loop(other: OtherLoop) -> asyncio.AbstractEventLoop:
    """Creates an event loop for the calling thread. Call `other.suspend()` before running it."""
    library = green_library()
    if library:
        return _green_loop(library, other)
    if hasattr(selectors, "PollSelector"):
        # Avoid epoll. A forked child would share the parent's epoll object, and would unregister
        # the parent's sockets from it on exit.
        selector_class = _unpatched(selectors.PollSelector)
        return asyncio.SelectorEventLoop(selector_class())
    return asyncio.new_event_loop()


def _unpatched(poll_selector: type[selectors.BaseSelector]) -> type[selectors.BaseSelector]:
    """Returns a selector class that uses the original `select.poll`.

    gevent may have patched `poll` without patching threads. A daemon thread that waits in gevent's
    `poll` sometimes corrupts memory when Python shuts down.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None:
        return poll_selector
    poll = monkey.get_original("select", "poll")
    return type("PollSelector", (poll_selector,), {"_selector_cls": poll})


def _green_loop(library: str, other: OtherLoop) -> asyncio.AbstractEventLoop:
    """Creates an event loop that runs in a greenlet, and is invisible to other greenlets.

    If other greenlets saw a running loop, Django would refuse their database queries, and
    `asyncio.run` would fail.
    """
    if library == GEVENT:
        from gevent.selectors import DefaultSelector
    else:
        from eventlet.green.selectors import DefaultSelector
    pid = os.getpid()

    class Selector(DefaultSelector):  # type: ignore[misc]  # neither library is typed
        def select(self, timeout: float | None = None) -> Any:
            # Other greenlets run during `select`. Let them see the program's own loop, if any.
            other.resume()
            try:
                events = super().select(timeout)
                if os.getpid() != pid:
                    # This greenlet has survived a fork. Block it forever, so that it does not read
                    # the parent's replies.
                    self.close()
                    threading.Event().wait()
                return events
            finally:
                other.suspend()
                asyncio._set_running_loop(loop)

    loop = asyncio.SelectorEventLoop(Selector())
    return loop
