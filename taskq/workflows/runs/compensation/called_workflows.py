"""Calls a workflow's function from inside another workflow, so that both share the caller's steps.

`taskq.commit()` drops the undos declared so far. If the called workflow commits, its callers must
keep their undos. So this module keeps track of which undos belong to the callers.
"""

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run


# How many undos were declared before the current workflow was called.
undo_count_of_callers: ContextVar[int] = ContextVar("taskq_undo_count_of_callers", default=0)


def call_in_workflow[Result](run: Run, function: Callable[[], Result]) -> Result:
    """Calls the function of a nested workflow, and returns its result, which may be a coroutine."""
    count = run.undos.matcher.count
    if not count:
        return function()
    token = undo_count_of_callers.set(count)
    try:
        result: Any = function()
    finally:
        undo_count_of_callers.reset(token)
    if type(result) is CoroutineType:
        result = _await_called(result, count)
    return cast("Result", result)


async def _await_called(coroutine: Coroutine[Any, Any, Any], count: int) -> Any:
    """Awaits a nested async workflow while `undo_count_of_callers` is set to `count`."""
    outer = undo_count_of_callers.get()
    undo_count_of_callers.set(count)
    try:
        return await coroutine
    finally:
        undo_count_of_callers.set(outer)
