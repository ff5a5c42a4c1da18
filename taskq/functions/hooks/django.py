"""Django's database connections in async runs, if the program uses Django. Never imports it.

Django makes the queries of all coroutines in one thread, over one connection. A run that closed it
would break the transaction or the cursor of another, and no hook can reach it to replace it. So
each run has a thread of its own for them, as each request has under ASGI. A later run takes over
that thread and its connection, so that `CONN_MAX_AGE` counts.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable
from typing import Any

# The `ThreadSensitiveContext`s that no run uses. asgiref keeps a thread for each that has had work.
_idle: list[Any] = []


def with_connections(run: Awaitable[Any]) -> Awaitable[Any]:
    """The run, with connections of its own."""
    return _in_own_thread(run) if _is_used() else run


def close_connections() -> None:
    """Closes those of a thread that is about to end."""
    if _is_used():
        sys.modules["django.db"].connections.close_all()


def _is_used() -> bool:
    return "django.db" in sys.modules and bool(sys.modules["django.conf"].settings.configured)


async def _in_own_thread(run: Awaitable[Any]) -> Any:
    asgiref, database = sys.modules["asgiref.sync"], sys.modules["django.db"]
    threads = asgiref.SyncToAsync.context_to_thread_executor
    context = _idle.pop() if _idle else asgiref.ThreadSensitiveContext()
    token = asgiref.SyncToAsync.thread_sensitive_context.set(context)
    if context in threads:
        threads[context].submit(_renew, database)  # the run's queries follow it
    try:
        return await run
    finally:
        asgiref.SyncToAsync.thread_sensitive_context.reset(token)
        if context in threads:
            # Not awaited: after a cancellation the thread may still be in a long query.
            done = threads[context].submit(_renew, database)
            done.add_done_callback(lambda _: _idle.append(context))
        else:
            _idle.append(context)


def _renew(database: Any) -> None:
    """As around a request: a connection that is broken or too old is closed."""
    database.reset_queries()
    database.close_old_connections()
