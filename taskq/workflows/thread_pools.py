"""Tells the calls in a `ThreadPoolExecutor` that a workflow's code has started them.

Each replay repeats such a call, so it must not submit tasks. A pool does not pass on context
variables, and the pools belong to the app. So this module wraps `submit` in their class.

A thread that is started directly is left alone. It may be a library's, and serve other callers.
"""

import functools
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from taskq.client.runtime.current_run import WorkflowRun, current_workflow, workflow_of_pool_call


@functools.cache
def mark_calls_of_workflows() -> None:
    """Makes all pools of this process set `workflow_of_pool_call` in the calls of workflows."""
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @functools.wraps(submit)
    def submit_marked(
        pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        run = current_workflow.get(None)
        if run is None or run.is_direct or pickles_calls(pool):
            return submit(pool, function, *args, **kwargs)
        return submit(pool, _call_marked, run, function, *args, **kwargs)

    ThreadPoolExecutor.submit = submit_marked  # type: ignore[method-assign, assignment]


def pickles_calls(pool: ThreadPoolExecutor) -> bool:
    """Returns whether this is an `InterpreterPoolExecutor`, whose calls cannot be wrapped."""
    module = sys.modules.get("concurrent.futures.interpreter")  # Few programs load it.
    return isinstance(pool, getattr(module, "InterpreterPoolExecutor", ()))


def _call_marked(
    run: WorkflowRun, function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    with workflow_of_pool_call.set(run):
        return function(*args, **kwargs)
