"""Keeps the threads of a `ThreadPoolExecutor` from inheriting the context of a task.

On free-threaded Python, and with `-X thread_inherit_context`, a new thread gets a copy of its
creator's context variables. A pool starts a thread when a call needs one, and keeps it. The calls
of later tasks would therefore see the first task as the current one, with its tenant and its trace.

The app's own pools have the same fault as the event loop's, and the worker never sees them. So the
fix applies to the class. It gives every build the behaviour of the usual one.
"""

import functools
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context


@functools.cache
def start_without_context() -> None:
    """Makes all pools of this process start their threads with an empty context."""
    if not getattr(sys.flags, "thread_inherit_context", False):
        return
    # Wrapping `submit` would not do, because subclasses and tracers copy the context there.
    start_thread = ThreadPoolExecutor._adjust_thread_count

    def start_in_empty_context(pool: ThreadPoolExecutor) -> None:
        Context().run(start_thread, pool)

    ThreadPoolExecutor._adjust_thread_count = start_in_empty_context  # type: ignore[method-assign, assignment]
