"""Renews Django's database connections around each task, as Django does around each request.

To "renew" a connection is to close it if it is broken or too old. Django reconnects on its next
use. This module does nothing unless the program uses Django, and never imports Django itself.

Connections belong to threads. One execution of a task, called a "run", can use two threads. The
first calls the task's function. The second is the "query thread", where Django executes the queries
of async code.

By default, a process has a single query thread. Closing its connection could break another run's
transaction or cursor. Each run therefore gets its own query thread, as each request does under
ASGI. Later runs reuse the thread and its connection, so `CONN_MAX_AGE` still applies.

Start hooks use the process's default query thread. If they leave a connection open there, runs take
that thread whenever it is free. `kept_connections.py` has the rules for such connections.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from importlib import import_module
from typing import Any

from taskq.functions.hooks import kept_connections

_log = logging.getLogger("taskq.worker")


# A default query thread that stays busy for this long belongs to background work of a start hook.
_BUSY_SECONDS = 1.0

_NOTHING = nullcontext()
_thread_state = threading.local()


class _QueryThreads:
    """Lends query threads to runs.

    Django's async library, asgiref, has one query thread for each `ThreadSensitiveContext`.
    """

    def __init__(self) -> None:
        self._idle_contexts: list[Any] = []
        # The context of the thread in which the start hooks have left a connection open, if any.
        self.start_context: Any = None
        self._has_warned = False

    def add_start_thread(self, thread: ThreadPoolExecutor) -> None:
        """Makes runs prefer the thread that has the connections of the start hooks."""
        self.forget_start_thread()
        self.start_context = _new_context()
        _sync_to_async().context_to_thread_executor[self.start_context] = thread
        self.give_back(self.start_context)

    def forget_start_thread(self) -> None:
        """Stops lending the thread of the start hooks."""
        with suppress(ValueError):
            self._idle_contexts.remove(self.start_context)
        self.start_context = None
        self._has_warned = False

    def take(self) -> Any:
        """Returns a context that no other run is using."""
        if self.start_context is not None:
            with suppress(ValueError):
                self._idle_contexts.remove(self.start_context)
                return self.start_context
            self._warn_of_other_connections()
        try:
            return self._idle_contexts.pop()
        except IndexError:
            return _new_context()

    def give_back(self, context: Any) -> None:
        """Makes a context available to later runs."""
        self._idle_contexts.append(context)

    def _warn_of_other_connections(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "An on_process_start hook has opened a database connection, but only one run at a"
                " time can use it. Concurrent runs use new connections. %s",
                kept_connections.ADVICE,
            )


_query_threads = _QueryThreads()


def keep_connections_of_hooks() -> None:
    """Keeps the connections that the start hooks have left open, here or in the query thread."""
    if not uses_django():
        return
    _keep_open_connections()
    default_thread = _sync_to_async().single_thread_executor
    keeping = default_thread.submit(_keep_open_connections)
    wait([keeping], _BUSY_SECONDS)
    if not keeping.cancel() and keeping.result():
        _query_threads.add_start_thread(default_thread)


def forget_connections_of_hooks() -> None:
    """Undoes `keep_connections_of_hooks`, for a process that continues without its worker."""
    kept_connections.forget_all()
    _query_threads.forget_start_thread()


def connections_of_run() -> AbstractContextManager[None]:
    """Returns a context manager that renews connections before and after a run or a hook.

    It covers the current thread and the query thread. A connection that is already in a
    transaction, such as a test's, is left alone.
    """
    return _around_run() if uses_django() else _NOTHING


def connections_of_step() -> AbstractContextManager[None]:
    """Returns a context manager for a workflow step that runs in the workflow's own thread.

    Connections that the step opens are renewed afterwards. Connections that were already open are
    closed only if they are broken, because the workflow may have a cursor on them.
    """
    return _around_step() if uses_django() else _NOTHING


@contextmanager
def sparing_open_connections() -> Iterator[None]:
    """Protects this thread's open, working connections from being renewed within the block.

    The test broker needs this, because it runs tasks in the test's thread, and the test may have an
    open cursor.
    """
    before = _spared()
    if uses_django():
        _close_broken()
        _thread_state.spared = _open_connections()
    try:
        yield
    finally:
        _thread_state.spared = before


def replace_broken_connections() -> None:
    """Closes the query thread's broken connections before a workflow step runs.

    Working connections stay open, because other steps may be using them.
    """
    if uses_django():
        context = _sync_to_async().thread_sensitive_context.get(None)
        _in_query_thread(context, _close_broken)


def close_connections() -> None:
    """Closes the connections of a thread that is about to end."""
    if uses_django():
        for connection in _connections():
            with _logged(connection):
                connection.close()
            kept_connections.warn_if_lost(connection)


class RenewingThreadPool(ThreadPoolExecutor):
    """The thread pool that serves `asyncio.to_thread` in tasks."""

    def submit[Result](
        self, function: Callable[..., Result], /, *args: Any, **kwargs: Any
    ) -> Future[Result]:
        """Schedules a call, and renews the thread's connections before and after it."""

        def call() -> Result:
            renewal = _around_call() if uses_django() else _NOTHING
            with renewal:
                return function(*args, **kwargs)

        return super().submit(call)


def uses_django() -> bool:
    """Returns whether the program has imported and configured Django's database layer."""
    # `django.db` may be loaded but still lack `connections`, if another thread is importing it.
    if not hasattr(sys.modules.get("django.db"), "connections"):
        return False
    return bool(import_module("django.conf").settings.configured)


@contextmanager
def _around_run() -> Iterator[None]:
    with _around_call(), _own_query_thread():
        yield


@contextmanager
def _around_call() -> Iterator[None]:
    in_transaction = [connection for connection in _connections() if connection.in_atomic_block]
    keep = in_transaction + _spared()
    _renew(keep)
    try:
        yield
    finally:
        _renew(keep)


@contextmanager
def _around_step() -> Iterator[None]:
    replace_broken_connections()
    _close_broken()
    in_use = _open_connections()
    try:
        yield
    finally:
        _renew(keep=in_use)


@contextmanager
def _own_query_thread() -> Iterator[None]:
    """Reserves a query thread for the block, and renews its connections before and after."""
    context = _query_threads.take()
    current_context = _sync_to_async().thread_sensitive_context
    token = current_context.set(context)
    _in_query_thread(context, _renew)
    # The next run must find the thread of the start hooks at once, unless a query may hang there.
    is_reused_at_once = context is _query_threads.start_context
    try:
        yield
    except asyncio.CancelledError:
        is_reused_at_once = False
        raise
    finally:
        current_context.reset(token)
        renewed = _in_query_thread(context, _renew)
        if renewed is None or is_reused_at_once:
            _query_threads.give_back(context)
        else:
            # The thread may still be busy, so reuse it only after the renewal has finished.
            renewed.add_done_callback(lambda _: _query_threads.give_back(context))


def _in_query_thread(context: Any, function: Callable[[], None]) -> Future[None] | None:
    """Schedules `function` in the context's query thread. Returns None if there is no thread yet.

    Callers must not wait for the result. After a cancellation, the thread may still be busy with a
    long query.
    """
    threads = _sync_to_async().context_to_thread_executor
    if context is None or context not in threads:
        return None
    queued: Future[None] = threads[context].submit(function)
    return queued


def _sync_to_async() -> Any:
    return import_module("asgiref.sync").SyncToAsync


def _new_context() -> Any:
    return import_module("asgiref.sync").ThreadSensitiveContext()


def _connections() -> list[Any]:
    """Returns the current thread's connection objects, whether or not they are connected."""
    return list(sys.modules["django.db"].connections.all(initialized_only=True))


def _open_connections() -> list[Any]:
    return [connection for connection in _connections() if connection.connection is not None]


def _spared() -> list[Any]:
    """Returns the connections that `sparing_open_connections` is protecting in this thread."""
    return getattr(_thread_state, "spared", [])


def _keep_open_connections() -> bool:
    """Keeps this thread's open connections, except for a test's. Returns whether there are any."""
    connections = [connection for connection in _open_connections() if connection not in _spared()]
    kept_connections.keep(connections)
    return bool(connections)


def _renew(keep: Collection[Any] = ()) -> None:
    """Closes the connections that are broken or too old, except for those in `keep`."""
    for connection in _connections():
        if connection in keep:
            continue
        with _logged(connection):
            if not connection.force_debug_cursor:  # This is set while a test counts queries.
                connection.queries_log.clear()
            if connection.in_atomic_block:
                _roll_back(connection)
            if not kept_connections.is_kept(connection):
                connection.close_if_unusable_or_obsolete()
            elif kept_connections.must_close(connection):
                connection.close()
        kept_connections.warn_if_lost(connection)


def _roll_back(connection: Any) -> None:
    """Rolls back any open `atomic` blocks. Django never reconnects while inside such a block."""
    _log.error(
        "A run left an atomic block open on the database %r, so its changes were rolled back.",
        connection.alias,
    )
    error = RuntimeError("the atomic block was left open")
    for block in reversed(connection.atomic_blocks.copy()):
        block.__exit__(RuntimeError, error, None)


def _close_broken() -> None:
    for connection in _connections():
        if connection.connection is None or connection.in_atomic_block:
            continue
        with _logged(connection):
            if not connection.is_usable():
                connection.close()
        kept_connections.warn_if_lost(connection)


@contextmanager
def _logged(connection: Any) -> Iterator[None]:
    """Logs and suppresses connection errors, so that they cannot change the task's outcome.

    For example, pytest-django raises an error if a test touches a connection without having
    requested database access.
    """
    try:
        yield
    except Exception:  # noqa: BLE001 - each driver has errors of its own
        _log.debug("Could not renew the connection %r.", connection.alias, exc_info=True)
