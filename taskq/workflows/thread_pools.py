"""Tells the calls in a `ThreadPoolExecutor` that a workflow's code has started them.

Each replay repeats such a call, so it must not submit tasks. A pool does not pass on context
variables, and the pools belong to the app. So this module wraps `submit` in their class.

A thread that is started directly is left alone. It may be a library's, and serve other callers.
"""

import concurrent.futures
import functools
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from taskq.client.runtime.current_run import WorkflowRun, current_workflow, workflow_of_pool_call


@functools.cache
def mark_calls_of_workflows() -> None:
    """Makes all pools of this process set `workflow_of_pool_call` in the calls of workflows."""
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit
    interpreter_pool = getattr(concurrent.futures, "InterpreterPoolExecutor", ())

    @functools.wraps(submit)
    def submit_marked(
        pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        run = current_workflow.get(None)
        # A pool of interpreters is a subclass, and could not pickle the run.
        if run is None or run.is_direct or isinstance(pool, interpreter_pool):
            return submit(pool, function, *args, **kwargs)
        return submit(pool, _call_marked, run, function, *args, **kwargs)

    ThreadPoolExecutor.submit = submit_marked  # type: ignore[method-assign, assignment]


def _call_marked(
    run: WorkflowRun, function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    with workflow_of_pool_call.set(run):
        return function(*args, **kwargs)
