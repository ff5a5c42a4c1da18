"""Tells threads, and the calls in a `ThreadPoolExecutor`, that a workflow's code has started them.

Each replay repeats such a call, so it must not submit tasks. Threads do not inherit context
variables, and they belong to the app. So this module wraps `start` and `submit` in their classes.
"""

import functools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from taskq.client.runtime.current_run import (
    WorkflowRun,
    current_workflow,
    workflow_of_pool_call,
    workflow_of_thread,
)


@functools.cache
def mark_calls_of_workflows() -> None:
    """Makes this process set `workflow_of_pool_call` and `workflow_of_thread`."""
    start = threading.Thread.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @functools.wraps(submit)
    def submit_marked(
        pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        run = current_workflow.get(None)
        if run is None or run.is_direct or pickles_calls(pool):
            return submit(pool, function, *args, **kwargs)
        # The pool may start a thread now, which will serve other callers too.
        with current_workflow.set(None):
            return submit(pool, _call_marked, workflow_of_pool_call, run, function, *args, **kwargs)

    @functools.wraps(start)
    def start_marked(thread: threading.Thread) -> None:
        run = current_workflow.get(None)
        if run is not None and not run.is_direct:
            marked = functools.partial(_call_marked, workflow_of_thread, run, thread.run)
            thread.run = marked  # type: ignore[method-assign]
        start(thread)

    threading.Thread.start = start_marked  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_marked  # type: ignore[method-assign, assignment]


def pickles_calls(pool: ThreadPoolExecutor) -> bool:
    """Returns whether this is an `InterpreterPoolExecutor`, whose calls cannot be wrapped."""
    module = sys.modules.get("concurrent.futures.interpreter")  # Few programs load it.
    return isinstance(pool, getattr(module, "InterpreterPoolExecutor", ()))


def _call_marked(
    mark: ContextVar[WorkflowRun],
    run: WorkflowRun,
    function: Callable[..., Any],
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    with mark.set(run):
        return function(*args, **kwargs)
